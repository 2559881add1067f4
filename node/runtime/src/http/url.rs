//! URLs of outside services, and requests for them.
//!
//! **Invariants:** credentials go only to the origin for which they were given, and a redirect never
//! leads from HTTPS to HTTP.

use std::{sync::Arc, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use http::{HeaderMap, HeaderValue, Request, Response, Uri, header};
use percent_encoding::percent_decode_str;
use tokio::time::sleep;
use url::{Position, Url};

use super::{
    client::{HTTP_CONNECTIONS_MAX, HttpClient, ResponseBody, Route},
    empty_body,
    proxy::Proxy,
    response::{is_redirect, requested_delay},
    tls::TlsConnect,
};
use crate::env::{Addr, Connect};

/// Maximum number of requests for one resource, including redirects.
const REQUESTS_MAX: usize = 10;
/// Maximum number of repeated requests to a busy server.
const RETRIES_MAX: usize = 2;

/// Returns a URL without its user and password. The URL can be invalid.
#[must_use]
pub fn without_login(url: &str) -> String {
    let (start, rest) = url.split_at(url.find("//").map_or(0, |at| at + 2));
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let host_at = authority.rfind('@').map_or(0, |at| at + 1);
    format!("{start}{}", &rest[host_at..])
}

/// Returns a location for a message. The query of a redirect often contains a signature.
pub(super) fn without_secrets(location: &str) -> String {
    without_login(location.split('?').next().unwrap_or_default())
}

/// Converts the percent-encoded `USER:PASSWORD` of a URL to a header value, which debug output hides.
pub(super) fn basic_login(userinfo: &str) -> Option<HeaderValue> {
    if userinfo.is_empty() {
        return None;
    }
    let (user, password) = userinfo.split_once(':').unwrap_or((userinfo, ""));
    let login: Vec<u8> = percent_decode_str(&format!("{user}:{password}")).collect();
    let mut value = HeaderValue::try_from(format!("Basic {}", STANDARD.encode(login))).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// Parsed `http` or `https` URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpUrl {
    is_https: bool,
    host: String,
    port: Option<u16>,
    path: String,
    /// Value of the header `Authorization`.
    login: Option<HeaderValue>,
}

impl HttpUrl {
    pub fn parse(url: &str) -> Result<Self, String> {
        let remedy = "use a URL that starts with http:// or https://";
        let uri: Uri = url.parse().map_err(|e| format!("{e}; {remedy}"))?;
        let is_https = match uri.scheme_str() {
            Some("https") => true,
            Some("http") => false,
            _ => return Err(remedy.to_owned()),
        };
        let host = uri.host().unwrap_or_default();
        if host.is_empty() {
            return Err(format!("missing host; {remedy}"));
        }
        let authority = uri.authority().map_or("", |authority| authority.as_str());
        let (userinfo, address) = authority.rsplit_once('@').unwrap_or(("", authority));
        if uri.port_u16().is_none() && address.trim_end_matches(':') != host {
            return Err("invalid port; use a number up to 65535".to_owned());
        }
        Ok(Self {
            is_https,
            host: host.trim_matches(['[', ']']).to_owned(),
            port: uri.port_u16(),
            path: match uri.query() {
                Some(query) => format!("{}?{query}", uri.path()),
                None => uri.path().to_owned(),
            },
            login: basic_login(userinfo),
        })
    }

    /// Resolves the location of a redirect, which can be relative. Only a location with the same
    /// origin keeps the login.
    pub fn redirect(&self, next: &str) -> Result<Self, String> {
        let scheme = if self.is_https { "https" } else { "http" };
        let base = Url::parse(&format!("{scheme}://{}{}", self.authority(), self.path));
        let joined = base.and_then(|base| base.join(next));
        let shown = without_secrets(next);
        let resolved = joined
            .map_err(|e| e.to_string())
            .and_then(|url| Self::parse(&url[..Position::AfterQuery]))
            .map_err(|e| format!("redirected to {shown:?}: {e}"))?;
        if self.is_https && !resolved.is_https {
            return Err(format!("redirected from https to {shown:?}"));
        }
        Ok(match self.has_origin_of(&resolved) {
            true => Self {
                path: resolved.path,
                ..self.clone()
            },
            false => Self {
                login: None,
                ..resolved
            },
        })
    }

    /// Returns whether both URLs have the same scheme, host and port.
    #[must_use]
    pub fn has_origin_of(&self, other: &Self) -> bool {
        (self.is_https, self.port()) == (other.is_https, other.port())
            && self.host.eq_ignore_ascii_case(&other.host)
    }

    pub fn is_https(&self) -> bool {
        self.is_https
    }

    /// Returns the path and the query.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns the host, and the port if the URL names one.
    pub fn authority(&self) -> String {
        let host = match self.host.contains(':') {
            true => format!("[{}]", self.host),
            false => self.host.clone(),
        };
        match self.port {
            Some(port) => format!("{host}:{port}"),
            None => host,
        }
    }

    fn default_port(&self) -> u16 {
        if self.is_https { 443 } else { 80 }
    }

    fn port(&self) -> u16 {
        self.port.unwrap_or(self.default_port())
    }

    /// Returns the value of the header `Host`. It omits the default port, with which some servers
    /// do not find the site.
    #[must_use]
    pub fn host_header(&self) -> String {
        let port = self.port.filter(|port| *port != self.default_port());
        let short = Self {
            port,
            ..self.clone()
        };
        short.authority()
    }

    /// Returns the address of the server.
    pub fn addr(&self) -> Addr {
        Addr::Tcp(self.host.clone(), self.port())
    }

    /// Creates a client for the server, which trusts the certificate authorities of this machine.
    /// The client uses the [`Proxy`] for the server, and sends the login of the URL.
    pub fn client(&self, connect: &Arc<dyn Connect>) -> Result<HttpClient, String> {
        let addr = self.addr();
        let route = match self.is_https {
            true => Route::Stream(Arc::new(TlsConnect::with_system_roots(connect.clone())?)),
            false => Proxy::for_http(connect, &addr)
                .map_or_else(|| Route::Stream(connect.clone()), Route::Forwarded),
        };
        let host = HeaderValue::try_from(self.host_header()).map_err(|e| e.to_string())?;
        let mut headers = HeaderMap::from_iter([(header::HOST, host)]);
        let login = self.login.clone();
        headers.extend(login.map(|login| (header::AUTHORIZATION, login)));
        let max = HTTP_CONNECTIONS_MAX;
        Ok(HttpClient::with_route(route, addr, max, headers))
    }

    /// Sends a GET request and follows redirects. The timeout applies to the headers of each
    /// response. A busy server gets up to two further requests, if its `Retry-After` is within the
    /// timeout.
    pub async fn get(
        &self,
        connect: &Arc<dyn Connect>,
        headers: &HeaderMap,
        timeout: Duration,
    ) -> Result<Response<ResponseBody>, String> {
        let (mut url, mut headers) = (self.clone(), headers.clone());
        let mut client = url.client(connect)?;
        for _ in 0..REQUESTS_MAX {
            let response = url.get_patiently(&client, &headers, timeout).await?;
            let status = response.status();
            if !is_redirect(status) {
                return Ok(response);
            }
            let location = response.headers().get(header::LOCATION);
            let location = location.ok_or_else(|| format!("response {status} has no location"))?;
            let next = url.redirect(&String::from_utf8_lossy(location.as_bytes()))?;
            if !next.has_origin_of(&url) {
                for name in [header::AUTHORIZATION, header::COOKIE, header::HOST] {
                    headers.remove(name);
                }
                client = next.client(connect)?;
            }
            url = next;
        }
        Err("too many redirects".to_owned())
    }

    /// Sends a GET request, and repeats it after a short `Retry-After`.
    async fn get_patiently(
        &self,
        client: &HttpClient,
        headers: &HeaderMap,
        timeout: Duration,
    ) -> Result<Response<ResponseBody>, String> {
        let mut retries = 0;
        loop {
            let request = Request::get(self.path()).body(empty_body());
            let mut request = request.map_err(|e| e.to_string())?;
            *request.headers_mut() = headers.clone();
            let response = client.request(request, timeout).await;
            let response = response.map_err(|e| e.to_string())?;
            match requested_delay(&response) {
                Some(delay) if delay <= timeout && retries < RETRIES_MAX => sleep(delay).await,
                _ => return Ok(response),
            }
            retries += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn urls_are_parsed_and_redirects_resolved() {
        let url = HttpUrl::parse("https://a.example/x/service.json?y=1").unwrap();
        assert_eq!(url.authority(), "a.example");
        assert_eq!(url.path, "/x/service.json?y=1");
        assert_eq!(url.redirect("/z").unwrap().path, "/z");
        let other = url.redirect("https://[::1]:8443").unwrap();
        assert_eq!(
            (other.authority().as_str(), other.path.as_str()),
            ("[::1]:8443", "/")
        );
        assert!(url.redirect("http://a.example/").is_err());
        for url in ["", "a.example/x", "ftp://a/x", "http://", "/x"] {
            let error = HttpUrl::parse(url).unwrap_err();
            assert!(
                error.contains("http:// or https://") || error.contains("empty"),
                "{error}"
            );
        }
    }

    #[test]
    fn only_login_is_removed_from_url() {
        for (url, shown) in [
            ("https://u:p@ss@a.example/x@y?z", "https://a.example/x@y?z"),
            ("u:p@a.example", "a.example"),
            ("/x@y", "/x@y"),
        ] {
            assert_eq!(without_login(url), shown);
        }
    }

    proptest! {
        #[test]
        fn arbitrary_urls_never_panic(url in ".{0,60}", next in ".{0,60}") {
            if let Ok(url) = HttpUrl::parse(&url) {
                let _ = (url.authority(), url.redirect(&next));
            }
            let _ = HttpUrl::parse(&format!("http://{url}"));
        }
    }
}
