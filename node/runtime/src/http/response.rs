//! Interprets the status and the headers of a response for the clients (RFC 9110).

use std::time::{Duration, SystemTime};

use http::{HeaderMap, HeaderName, Response, StatusCode, header};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{proxy::Proxy, url::without_secrets};

/// Maximum result of [`retry_after`], with which clocks cannot overflow.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// Content codings that change the bytes of a body. Some servers put other words into the header,
/// such as a character set.
const COMPRESSIONS: [&str; 6] = ["br", "compress", "deflate", "gzip", "x-gzip", "zstd"];

fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    Some(headers.get(name)?.to_str().ok()?.trim())
}

/// Returns whether `Content-Type` names a media type, in any case and with any parameters.
#[must_use]
pub fn has_media_type(headers: &HeaderMap, media_type: &str) -> bool {
    let named = text(headers, header::CONTENT_TYPE).and_then(|value| value.split(';').next());
    named.is_some_and(|named| named.trim_end().eq_ignore_ascii_case(media_type))
}

/// Returns the compression in `Content-Encoding`.
pub(super) fn compression(headers: &HeaderMap) -> Option<&'static str> {
    let values = headers.get_all(header::CONTENT_ENCODING).iter();
    let mut codings = values.flat_map(|value| value.to_str().unwrap_or_default().split(','));
    codings.find_map(|coding| {
        let mut known = COMPRESSIONS.into_iter();
        known.find(|name| coding.trim().eq_ignore_ascii_case(name))
    })
}

/// Returns the delay in `Retry-After`, at most one year.
///
/// A date is relative to the header `Date` if present, because the clock of the server may differ.
/// A past date counts as no header.
#[must_use]
pub fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let value = text(headers, header::RETRY_AFTER).filter(|value| !value.is_empty())?;
    let delay = if value.bytes().all(|byte| byte.is_ascii_digit()) {
        value.parse().map_or(Duration::MAX, Duration::from_secs)
    } else {
        let date = |name| httpdate::parse_http_date(text(headers, name)?).ok();
        let now = date(header::DATE).unwrap_or_else(SystemTime::now);
        date(header::RETRY_AFTER)?.duration_since(now).ok()?
    };
    Some(delay.min(RETRY_AFTER_MAX))
}

/// Returns the delay that a busy server requests with status 429 or 503.
pub(super) fn requested_delay<B>(response: &Response<B>) -> Option<Duration> {
    match response.status() {
        StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => {
            retry_after(response.headers())
        }
        _ => None,
    }
}

/// Returns whether a client may repeat its request at the `Location` of a response.
#[must_use]
pub fn is_redirect(status: StatusCode) -> bool {
    matches!(status.as_u16(), 301 | 302 | 303 | 307 | 308)
}

/// Describes an unexpected response by its status, its location and its proxy.
#[must_use]
pub fn describe<B>(response: &Response<B>) -> String {
    let mut description = format!("response {}", response.status());
    if let Some(location) = text(response.headers(), header::LOCATION) {
        description += &format!(" with location {:?}", without_secrets(location));
    }
    if let Some(proxy) = response.extensions().get::<Proxy>() {
        description += &format!(" through {proxy}");
    }
    description
}

/// Time for which a busy server accepts no requests.
#[derive(Debug)]
#[non_exhaustive]
pub struct Pause {
    max: Duration,
    /// End of the pause, and the description of the response that requested the pause.
    until: Mutex<Option<(Instant, String)>>,
}

impl Pause {
    /// Limits each pause to `max`, so that one response cannot disable the client.
    #[must_use]
    pub fn new(max: Duration) -> Self {
        let until = Mutex::default();
        Self { max, until }
    }

    /// Starts a pause if the response has status 429 or 503 and the header `Retry-After`.
    pub fn observe<B>(&self, response: &Response<B>) {
        if let Some(delay) = requested_delay(response) {
            let end = (Instant::now() + delay.min(self.max), describe(response));
            let mut until = self.until.lock();
            *until = until.take().max(Some(end));
        }
    }

    /// Fails during a pause, with the description of the response that requested it.
    pub fn check(&self) -> Result<(), String> {
        match &*self.until.lock() {
            Some((end, cause)) if Instant::now() < *end => Err(cause.clone()),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(status: u16, headers: &[(&str, &str)]) -> Response<()> {
        let start = Response::builder().status(status);
        let built = headers.iter().fold(start, |r, (k, v)| r.header(*k, *v));
        built.body(()).unwrap()
    }

    #[test]
    fn retry_after_has_seconds_or_date() {
        let date = ("date", "Sun, 06 Nov 1994 08:49:37 GMT");
        for (value, seconds) in [
            (" 90 ", Some(90)),
            ("99999999999999999999999", Some(RETRY_AFTER_MAX.as_secs())),
            ("Sun, 06 Nov 1994 08:50:37 GMT", Some(60)),
            ("Sunday, 06-Nov-94 08:51:37 GMT", Some(120)),
            ("Sun Nov  6 08:52:37 1994", Some(180)),
            ("Sun, 06 Nov 1994 08:00:00 GMT", None),
            ("-1", None),
            ("", None),
        ] {
            let response = response(429, &[date, ("retry-after", value)]);
            let delay = retry_after(response.headers());
            assert_eq!(delay, seconds.map(Duration::from_secs), "{value}");
        }
        let undated = response(429, &[("retry-after", "Fri, 31 Dec 9999 23:59:59 GMT")]);
        assert_eq!(retry_after(undated.headers()), Some(RETRY_AFTER_MAX));
    }

    #[test]
    fn media_type_ignores_case_and_parameters() {
        for (value, is_json) in [
            ("Application/JSON ; charset=utf-8", true),
            ("application/json-seq", false),
        ] {
            let response = response(200, &[("content-type", value)]);
            let found = has_media_type(response.headers(), "application/json");
            assert_eq!(found, is_json, "{value}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn pause_is_bounded_and_never_shortened() {
        let pause = Pause::new(Duration::from_secs(60));
        pause.observe(&response(200, &[("retry-after", "10")]));
        assert_eq!(pause.check(), Ok(()));
        pause.observe(&response(429, &[("retry-after", "3600")]));
        pause.observe(&response(503, &[("retry-after", "1")]));
        tokio::time::advance(Duration::from_secs(59)).await;
        assert_eq!(pause.check().unwrap_err(), "response 429 Too Many Requests");
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(pause.check(), Ok(()));
    }
}
