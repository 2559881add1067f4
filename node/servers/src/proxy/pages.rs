//! Applies the CORS settings of the REST API to its commands of the IPFS API.

use http::{HeaderMap, HeaderValue, Method, Request, header};
use ipfs_cluster_protocol::token::TokenScope;

use crate::{
    guard::{self, Cors},
    ipfs_commands::{request_scope, uses_files},
    response::Response,
};

/// Page of another site that may call a command.
pub(super) struct PermittedPage<'a> {
    cors: &'a Cors,
    origin: HeaderValue,
}

impl<'a> PermittedPage<'a> {
    /// Returns the page that sent a request, if the settings permit the page.
    ///
    /// The origin `*` does not permit the commands of administrators and of mutable files. They would give all websites the
    /// keys, the files and the configuration of a Kubo node.
    pub(super) fn of<B>(cors: &'a Cors, request: &Request<B>, has_token: bool) -> Option<Self> {
        let origin = request.headers().get(header::ORIGIN)?.clone();
        let has_token = has_token || guard::announces_token(request.method(), request.headers());
        cors.allowed_origin(&origin, Method::POST.as_str(), has_token)?;
        let is_permitted = cors.is_listed(&origin)
            || request_scope(request.uri()) != TokenScope::Admin && !uses_files(request.uri());
        (is_permitted && guard::is_foreign(request.headers())).then_some(Self { cors, origin })
    }

    /// Returns the response to a preflight, or `None` for other requests.
    pub(super) fn preflight<B>(&self, request: &Request<B>) -> Option<Response> {
        self.cors.preflight(request.method(), request.headers())
    }

    /// Lets the page read a response.
    pub(super) fn allow(&self, response: &mut HeaderMap) {
        self.cors.apply(&Method::POST, Some(&self.origin), response);
    }
}

/// Removes the headers for which the IPFS node would refuse the request of a permitted page.
pub(super) fn remove_browser_headers(request: &mut HeaderMap) {
    for name in ["origin", "referer", "sec-fetch-site", "user-agent"] {
        request.remove(name);
    }
}
