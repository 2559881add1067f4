//! URLs of servers.

use std::{sync::Arc, time::Duration};

use http::{HeaderMap, Request, Response, StatusCode, Uri, header};

use super::{
    client::{HttpClient, ResponseBody},
    empty_body,
    tls::TlsConnect,
};
use crate::env::{Addr, Connect};

/// Maximum number of requests for one resource, including redirects.
const REQUESTS_MAX: usize = 10;

/// Parsed `http` or `https` URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpUrl {
    is_https: bool,
    host: String,
    port: Option<u16>,
    path: String,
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
        Ok(Self {
            is_https,
            host: host.trim_matches(['[', ']']).to_owned(),
            port: uri.port_u16(),
            path: uri.path_and_query().map_or("/", |p| p.as_str()).to_owned(),
        })
    }

    /// Resolves the location of a redirect: a URL, or a path on the same host.
    pub fn redirect(&self, next: &str) -> Result<Self, String> {
        let resolved = match next.strip_prefix('/') {
            Some(_) => Self {
                path: next.to_owned(),
                ..self.clone()
            },
            None => Self::parse(next).map_err(|e| format!("redirected to {next:?}: {e}"))?,
        };
        if self.is_https && !resolved.is_https {
            return Err(format!("redirected from https to {next:?}"));
        }
        Ok(resolved)
    }

    pub fn is_https(&self) -> bool {
        self.is_https
    }

    /// Returns the path and the query.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns the value of the header `Host`.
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

    /// Returns the address of the server.
    pub fn addr(&self) -> Addr {
        let port = self.port.unwrap_or(if self.is_https { 443 } else { 80 });
        Addr::Tcp(self.host.clone(), port)
    }

    /// Creates a client for the server, which trusts the certificate authorities of this machine.
    pub fn client(&self, connect: &Arc<dyn Connect>) -> Result<HttpClient, String> {
        let connect = if self.is_https {
            Arc::new(TlsConnect::with_system_roots(connect.clone())?)
        } else {
            connect.clone()
        };
        Ok(HttpClient::new(connect, self.addr()))
    }

    /// Sends a GET request and follows redirects. The timeout applies to the headers of each
    /// response.
    pub async fn get(
        &self,
        connect: &Arc<dyn Connect>,
        headers: &HeaderMap,
        timeout: Duration,
    ) -> Result<Response<ResponseBody>, String> {
        let mut url = self.clone();
        for _ in 0..REQUESTS_MAX {
            let request = Request::get(url.path()).header(header::HOST, url.authority());
            let mut request = request.body(empty_body()).map_err(|e| e.to_string())?;
            request.headers_mut().extend(headers.clone());
            let response = url.client(connect)?.request(request, timeout).await;
            let response = response.map_err(|e| e.to_string())?;
            let status = response.status();
            if !status.is_redirection() || status == StatusCode::NOT_MODIFIED {
                return Ok(response);
            }
            let location = response.headers().get(header::LOCATION);
            let location = location.and_then(|value| value.to_str().ok());
            let missing = || format!("response {status} has no location");
            url = url.redirect(location.ok_or_else(missing)?)?;
        }
        Err("too many redirects".to_owned())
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
