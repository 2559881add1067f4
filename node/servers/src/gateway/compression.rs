//! Compresses the files of websites, once for each CID.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    io::{self, Write as _},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, header};
use ipfs_cluster_runtime::{
    env::{Executors, SerialExecutor},
    http::Body,
};
use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    time::timeout,
};

use super::{
    cache::Cache,
    pages::{declared_len, read_whole},
};
use crate::{
    error::ApiError,
    response::{Response, full_body},
};

/// Sizes in bytes of the files that are compressed.
const FILE_BYTES: std::ops::RangeInclusive<usize> = 256..=16 * 1024 * 1024;

/// Maximum size of all compressed files in bytes.
const CACHE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Number of files that are read for compression at a time. They share one thread.
const SLOTS: usize = 8;

/// Time for which a request waits for a slot, and then for the result. After that, it gets the plain file.
const WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Encoding {
    Brotli,
    Gzip,
}

impl Encoding {
    /// Returns the encoding that a client prefers. Among equal ones, Brotli is smaller.
    pub(super) fn accepted(request: &HeaderMap) -> Option<Self> {
        let (mut brotli, mut gzip, mut other) = (None, None, 0.0);
        let values = request.get_all(header::ACCEPT_ENCODING).iter();
        for entry in values
            .filter_map(|value| value.to_str().ok())
            .flat_map(|value| value.split(','))
        {
            let (name, quality) = entry.split_once(';').unwrap_or((entry, ""));
            let quality = quality
                .split_once('=')
                .map_or(1.0, |(_, q)| q.trim().parse::<f32>().unwrap_or(0.0));
            match name.trim() {
                "*" => other = quality,
                name if name.eq_ignore_ascii_case("br") => brotli = Some(quality),
                name if name.eq_ignore_ascii_case("gzip") => gzip = Some(quality),
                _ => {}
            }
        }
        let (brotli, gzip) = (brotli.unwrap_or(other), gzip.unwrap_or(other));
        match brotli > 0.0 && brotli >= gzip {
            true => Some(Self::Brotli),
            false => (gzip > 0.0).then_some(Self::Gzip),
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Brotli => "br",
            Self::Gzip => "gzip",
        }
    }

    /// Higher levels would save a few percent, and let the first visitor wait many times as long.
    fn compress(self, mut plain: &[u8]) -> io::Result<Vec<u8>> {
        let mut packed = Vec::new();
        match self {
            Self::Brotli => {
                let settings = brotli::enc::BrotliEncoderParams {
                    quality: 5,
                    size_hint: plain.len(),
                    ..Default::default()
                };
                brotli::BrotliCompress(&mut plain, &mut packed, &settings)?;
            }
            Self::Gzip => {
                let mut encoder =
                    flate2::write::GzEncoder::new(&mut packed, flate2::Compression::default());
                encoder.write_all(plain)?;
                encoder.finish()?;
            }
        }
        packed.shrink_to_fit();
        Ok(packed)
    }
}

/// Returns whether the content of a response gains from compression, and whether the website permits it.
pub(super) fn is_compressible(headers: &HeaderMap) -> bool {
    let text = |name| {
        headers
            .get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
    };
    let kind = text(header::CONTENT_TYPE)
        .split(';')
        .next()
        .unwrap_or_default()
        .trim();
    let ends = [
        "javascript",
        "json",
        "xml",
        "wasm",
        "yaml",
        "toml",
        "icon",
        "/ttf",
        "/otf",
        "font-sfnt",
        "fontobject",
        "/bmp",
    ];
    (kind.starts_with("text/") || ends.iter().any(|end| kind.ends_with(end)))
        && declared_len(headers).is_some_and(|len| FILE_BYTES.contains(&len))
        && !headers.contains_key(header::CONTENT_ENCODING)
        && !text(header::CACHE_CONTROL).contains("no-transform")
}

pub(super) struct Compressor {
    executor: SerialExecutor,
    /// Results by encoding and CID. `None` stands for a file that does not become smaller.
    results: Arc<Cache<Option<Bytes>>>,
    /// Requests for one file use one slot, so only the first one compresses it.
    slots: [Arc<Mutex<()>>; SLOTS],
}

/// Marks a plain response that a later request gets compressed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Postponed;

impl Compressor {
    pub(super) fn new(executors: &dyn Executors) -> Self {
        Self {
            executor: executors.serial_executor("compression"),
            results: Arc::new(Cache::new(CACHE_BYTES_MAX)),
            slots: Default::default(),
        }
    }

    /// Compresses a response with a whole file. `etag` is that of the file, which contains its CID.
    pub(super) async fn apply(
        &self,
        response: Response,
        etag: &HeaderValue,
        encoding: Encoding,
    ) -> Result<Response, ApiError> {
        let key = [encoding.name().as_bytes(), etag.as_bytes()].concat();
        let (mut head, mut body) = response.into_parts();
        if self.results.get(&key).is_none() {
            let mut hasher = DefaultHasher::new();
            key.hash(&mut hasher);
            let slot = self.slots[hasher.finish() as usize % SLOTS].clone();
            if let Ok(slot) = timeout(WAIT_MAX, slot.lock_owned()).await
                && self.results.get(&key).is_none()
            {
                let len = declared_len(&head.headers).unwrap_or_default();
                body = self
                    .compress((key.clone(), slot), body, len, encoding)
                    .await?;
            }
        }
        match self.results.get(&key) {
            None => drop(head.extensions.insert(Postponed)),
            Some(None) => {}
            Some(Some(packed)) => {
                let headers = &mut head.headers;
                headers.insert(
                    header::CONTENT_ENCODING,
                    HeaderValue::from_static(encoding.name()),
                );
                headers.insert(header::CONTENT_LENGTH, packed.len().into());
                // Ranges refer to the plain file, and a weak tag never resumes a download with them.
                headers.remove(header::ACCEPT_RANGES);
                if headers.contains_key(header::ETAG)
                    && let Ok(weak) = HeaderValue::try_from([b"W/", etag.as_bytes()].concat())
                {
                    headers.insert(header::ETAG, weak);
                }
                body = full_body(packed);
            }
        }
        Ok(Response::from_parts(head, body))
    }

    /// Stores the compressed form of a body, and returns the plain one. The job holds the slot, so clients
    /// that leave cannot fill the queue.
    async fn compress(
        &self,
        (key, slot): (Vec<u8>, OwnedMutexGuard<()>),
        body: Body,
        len: usize,
        encoding: Encoding,
    ) -> Result<Body, ApiError> {
        let plain = read_whole(body, len).await?;
        let (results, input) = (self.results.clone(), plain.clone());
        let job = self.executor.run(move || {
            let packed = encoding
                .compress(&input)
                .ok()
                .filter(|packed| packed.len() < len);
            let bytes = packed.as_ref().map_or(0, Vec::len);
            results.insert(key, packed.map(Bytes::from), bytes);
            drop(slot);
        });
        let _ = timeout(WAIT_MAX, job).await;
        Ok(full_body(plain))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn client_chooses_encoding() {
        for (value, name) in [
            ("gzip, deflate, br, zstd", "br"),
            ("GZIP", "gzip"),
            ("br;q=0.5, gzip", "gzip"),
            ("br; q=0, *", "gzip"),
            ("gzip;q=0", ""),
            ("identity", ""),
            ("br;q=x", ""),
        ] {
            let headers =
                HeaderMap::from_iter([(header::ACCEPT_ENCODING, HeaderValue::from_static(value))]);
            assert_eq!(
                Encoding::accepted(&headers).map_or("", Encoding::name),
                name,
                "{value}"
            );
        }
    }

    #[test]
    fn compressed_file_has_its_content() {
        let (plain, mut unpacked) = ("<p>text</p>".repeat(1000), String::new());
        let [br, gzip] =
            [Encoding::Brotli, Encoding::Gzip].map(|e| e.compress(plain.as_bytes()).unwrap());
        brotli::Decompressor::new(&br[..], 4096)
            .read_to_string(&mut unpacked)
            .unwrap();
        flate2::read::GzDecoder::new(&gzip[..])
            .read_to_string(&mut unpacked)
            .unwrap();
        assert_eq!(unpacked, plain.repeat(2));
    }
}
