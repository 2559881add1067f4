//! Adds the headers of a website to the ETags of its files.
//!
//! A cache keeps each stored header that a response with status 304 omits (RFC 9111, 3.2). With only the CID as the ETag,
//! no deployment could remove a header.

use http::{HeaderMap, HeaderValue, header};

/// End of the ETags of the responses with certain headers.
pub(super) struct Suffix(String);

impl Suffix {
    pub(super) fn new(fingerprint: &str) -> Self {
        Self(format!(".{fingerprint}\""))
    }

    /// Converts the conditions of a request for the path gateway. ETags with another end then match nothing.
    pub(super) fn remove(&self, request: &mut HeaderMap) {
        for name in [header::IF_NONE_MATCH, header::IF_RANGE] {
            let values = request
                .get_all(&name)
                .iter()
                .map(|value| value.to_str().unwrap_or_default());
            let tags = values.flat_map(|value| value.split(',')).map(|tag| {
                match tag.trim().strip_suffix(&self.0) {
                    Some(start) => format!("{start}\""),
                    None if tag.trim() == "*" => "*".to_owned(),
                    None => "\"\"".to_owned(),
                }
            });
            let tags = Vec::from_iter(tags).join(",");
            if let Some(tags) = HeaderValue::try_from(tags)
                .ok()
                .filter(|tags| !tags.is_empty())
            {
                request.insert(name, tags);
            }
        }
    }

    pub(super) fn add(&self, response: &mut HeaderMap) {
        let start = response
            .get(header::ETAG)
            .and_then(|tag| tag.as_bytes().strip_suffix(b"\""));
        if let Some(Ok(tag)) =
            start.map(|start| HeaderValue::try_from([start, self.0.as_bytes()].concat()))
        {
            response.insert(header::ETAG, tag);
        }
    }
}
