//! Small responses in memory.
//!
//! A cached response needs no disk, no other thread, no hash and no decoding of directories. Its key
//! starts with a CID, so a new version of a website never finds the pages of the old one.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, Method, Request, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use ipfs_cluster_runtime::http::Body;
use tokio::time::Instant;

use super::{CORS_HEADERS, cache::Cache, request::matches_etag};
use crate::{
    error::ApiError,
    response::{self, Response, empty_body, full_body},
};

/// Maximum size of a body in bytes: one chunk of the default size.
const PAGE_BYTES_MAX: usize = 256 * 1024;
/// Maximum estimated size of all pages in bytes.
const CACHE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Estimated memory of a page in bytes, without its key, header values and body.
const ENTRY_BYTES: usize = 4096;
/// Time after which a page is read again. Its blocks may belong to members that removed them.
const PAGE_LIFETIME: Duration = Duration::from_secs(60);

/// Returns all that determines the response to a request, or `None` if the request is unusual.
pub(super) fn page_key<B>(request: &Request<B>) -> Option<Vec<u8>> {
    let headers = request.headers();
    let cache = headers.get(header::CACHE_CONTROL);
    let is_usual = request.method() == Method::GET
        && !headers.contains_key(header::RANGE)
        && !headers.contains_key("service-worker")
        && cache.is_none_or(|value| value == "max-age=0");
    let target = request.uri().path_and_query().filter(|_| is_usual)?;
    let mut key = target.as_str().as_bytes().to_vec();
    for accept in headers.get_all(header::ACCEPT) {
        key.push(b'\n');
        key.extend_from_slice(accept.as_bytes());
    }
    Some(key)
}

/// Complete response with status 200, from verified blocks.
pub(super) struct Page {
    headers: HeaderMap,
    body: Bytes,
    expires: Instant,
    /// Number of blocks that the node had removed before the read. Content disappears with the
    /// garbage collection.
    removals: u64,
}

impl Page {
    /// Returns the response to a request with these headers.
    pub(super) fn response(&self, request: &HeaderMap) -> Response {
        let mut headers = self.headers.clone();
        let etag = headers.get(header::ETAG).and_then(|tag| tag.to_str().ok());
        let mut response = if etag.is_some_and(|etag| matches_etag(request, etag)) {
            headers.remove(header::CONTENT_LENGTH);
            headers.remove(header::CONTENT_TYPE);
            headers.remove(header::CONTENT_ENCODING);
            response::new(StatusCode::NOT_MODIFIED, empty_body())
        } else {
            response::new(StatusCode::OK, full_body(self.body.clone()))
        };
        *response.headers_mut() = headers;
        response
    }
}

/// Recently requested pages.
pub(super) struct PageCache(Cache<Arc<Page>>);

impl Default for PageCache {
    fn default() -> Self {
        Self(Cache::new(CACHE_BYTES_MAX))
    }
}

/// Returns the value of `Content-Length`.
pub(super) fn declared_len(headers: &HeaderMap) -> Option<usize> {
    headers
        .get(header::CONTENT_LENGTH)?
        .to_str()
        .ok()?
        .parse()
        .ok()
}

/// Reads a body that has a declared size.
pub(super) async fn read_whole(body: Body, len: usize) -> Result<Bytes, ApiError> {
    // The copy releases each block, which can be much larger than its part of the file.
    let (mut frames, mut body) = (Limited::new(body, len), Vec::with_capacity(len));
    while let Some(frame) = frames.frame().await {
        body.extend_from_slice(
            &frame
                .map_err(ApiError::internal)?
                .into_data()
                .unwrap_or_default(),
        );
    }
    match body.len() < len {
        true => Err(ApiError::internal("file is shorter than its declared size")),
        false => Ok(body.into()),
    }
}

impl PageCache {
    pub(super) fn get(&self, key: &[u8], removals: u64) -> Option<Arc<Page>> {
        let page = self.0.get(key);
        page.filter(|page| page.removals == removals && Instant::now() < page.expires)
    }

    /// Stores a response if it is small, and returns it.
    pub(super) async fn keep(&self, key: Vec<u8>, removals: u64, response: Response) -> Response {
        let Some(len) = declared_len(response.headers()).filter(|len| *len <= PAGE_BYTES_MAX)
        else {
            return response;
        };
        let (mut head, body) = response.into_parts();
        let body = match read_whole(body, len).await {
            Ok(body) => body,
            Err(error) => return error.gateway(),
        };
        head.headers.reserve(CORS_HEADERS.len());
        let header_bytes: usize = head.headers.values().map(|value| value.len()).sum();
        let page = Arc::new(Page {
            headers: head.headers,
            body,
            expires: Instant::now() + PAGE_LIFETIME,
            removals,
        });
        self.0
            .insert(key, page.clone(), ENTRY_BYTES + header_bytes + len);
        page.response(&HeaderMap::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(declared: usize, len: usize) -> Response {
        let mut page = response::new(StatusCode::OK, full_body(vec![7; len]));
        page.headers_mut()
            .insert(header::CONTENT_LENGTH, declared.into());
        page
    }

    #[tokio::test(start_paused = true)]
    async fn unused_removed_and_old_pages_leave_cache() {
        let cache = PageCache::default();
        for n in 0..100 {
            cache
                .keep(vec![n], 0, page(PAGE_BYTES_MAX, PAGE_BYTES_MAX))
                .await;
            assert!(cache.get(&[0], 0).is_some());
        }
        assert!(cache.get(&[1], 0).is_none());
        assert!(cache.get(&[0], 1).is_none());
        tokio::time::advance(PAGE_LIFETIME).await;
        assert!(cache.get(&[0], 0).is_none());
    }

    #[tokio::test]
    async fn large_and_incomplete_responses_are_not_kept() {
        let (cache, large) = (PageCache::default(), PAGE_BYTES_MAX + 1);
        for (declared, len, status) in [(large, large, 200), (9, 8, 500), (8, 9, 500)] {
            let response = cache.keep(vec![], 0, page(declared, len)).await;
            assert_eq!(response.status(), status);
            assert!(cache.get(&[], 0).is_none());
        }
    }
}
