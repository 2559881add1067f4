//! Filter of the REST API and the Pinning Service API, made from a table of [`Route`]s.
//!
//! A request passes the checks for web pages, then CORS and redirects, the scope of its route, and
//! then its handler. `login` has checked the user before.

use std::{borrow::Cow, future::ready, sync::Arc};

use futures::future::BoxFuture;
use http::{HeaderName, HeaderValue, Method, Request, StatusCode, Uri, header};
use ipfs_cluster_control::cluster::{Cluster, Limits};
use ipfs_cluster_protocol::{
    api::{query::Query, trash::REMOVAL_HEADER, upload_link::LINK_PATH},
    token::TokenScope,
};
use ipfs_cluster_runtime::{http::server::ClientName, metrics::Metrics};
use warp::{
    Filter,
    filters::BoxedFilter,
    reject::{self, Reject},
};

use super::{
    error::{ApiError, ErrorFormat, add_hint},
    filters::{Matched, RequestBody, by_path, recovered, request},
    guard::{Cors, KnownHosts},
    login::{self, Login},
    openapi::Operation,
    request::ApiRequest,
    response::{self, JSON, Response, empty_body, escape_html},
    users::{Caller, Users, check_scope},
};
use crate::{arrays, tenants};

/// Function that responds to a request.
pub(crate) type Handler = fn(ApiRequest) -> BoxFuture<'static, Result<Response, ApiError>>;

/// Endpoint of an API.
pub(crate) struct Route {
    pub(crate) method: &'static str,
    /// Path with the parameters of [`by_path`].
    pub(crate) path: &'static str,
    /// Scope that a token needs. A handler can require more for some parameters.
    pub(crate) scope: TokenScope,
    /// Whether the statuses of errors are those of Go IPFS Cluster.
    pub(crate) is_like_go: bool,
    /// Whether tenants may call the route. Its handler then gets a [limited](Cluster::limited) cluster.
    pub(crate) is_for_tenants: bool,
    /// Whether tokens for one website may call the route.
    pub(crate) is_for_sites: bool,
    pub(crate) handler: Handler,
    /// Description for the OpenAPI document.
    pub(crate) operation: Operation,
}

impl Route {
    /// Checks the limits and then the scope of a caller.
    fn check(&self, caller: &Caller) -> Result<(), ApiError> {
        let is_open = match &caller.limits {
            Limits { site: Some(_), .. } => self.is_for_sites,
            Limits {
                tenant: Some(_), ..
            } => self.is_for_tenants,
            _ => true,
        };
        if !is_open {
            return Err(tenants::closed(
                caller,
                format_args!("{} {}", self.method, self.path),
            ));
        }
        check_scope(caller.name.as_deref(), caller.scope, self.scope)
    }
}

/// Defines a table of [`Route`]s.
///
/// A row contains the method, the path, the scope and the handler. `like_go` marks the endpoints of
/// Go IPFS Cluster, `tenants` those for tenants, and `sites` those for the tokens of one website.
/// A second part describes the operation for the OpenAPI document: ID, summary, and
/// further methods of `Route` with their arguments.
macro_rules! routes {
    (|$request:ident| $(
        $method:ident $path:literal $scope:ident $(, $mark:ident)* => $handler:expr;
        $($id:literal, $summary:literal $(, $option:ident $(::<$type:ty>)? ($($value:expr)?))*;)?
    )*) => {
        &[$($crate::service::Route::new(
            stringify!($method),
            $path,
            ipfs_cluster_protocol::token::TokenScope::$scope,
            |$request| futures::FutureExt::boxed(async move {
                let _ = &$request; // not all handlers need it
                $handler
            }),
        )
        $(.$mark())*
        $(.describe($id, $summary)$(.$option$(::<$type>)?($($value)?))*)?),*]
    };
}
pub(crate) use routes;

/// Rejection of a request with the wrong method.
#[derive(Debug)]
struct WrongMethod;

impl Reject for WrongMethod {}

/// Accepts requests with the method of a route.
///
/// As in Go IPFS Cluster, the status for another method is 404 instead of 405 if a later route has
/// this method.
fn with_method(route: &'static Route, later: &'static [Route]) -> BoxedFilter<(&'static Route,)> {
    let check = move |method: Method| {
        let is_same = |route: &Route| route.method == method.as_str();
        ready(match is_same(route) {
            true => Ok(route),
            false if later.iter().any(is_same) => Err(reject::not_found()),
            false => Err(reject::custom(WrongMethod)),
        })
    };
    warp::method().and_then(check).boxed()
}

/// Finds the route of a request.
fn route(routes: &'static [Route]) -> BoxedFilter<(Matched<&'static Route>,)> {
    let rows = routes.iter().enumerate();
    let rows = rows.map(|(at, route)| (route.path, with_method(route, &routes[at + 1..])));
    by_path(rows.collect())
}

/// API of the cluster.
pub(crate) struct ApiService {
    pub(crate) cluster: Cluster,
    pub(crate) metrics: Metrics,
    pub(crate) routes: &'static [Route],
    pub(crate) error_format: ErrorFormat,
    pub(crate) users: Users,
    pub(crate) login: Login,
    pub(crate) hosts: KnownHosts,
    pub(crate) has_tls: bool,
    pub(crate) cors: Cors,
    /// Further headers of the responses. A name may occur several times.
    pub(crate) headers: Vec<(HeaderName, HeaderValue)>,
}

impl ApiService {
    /// Returns the filter that responds to all requests.
    pub(crate) fn filter(self) -> BoxedFilter<(Response,)> {
        let service = Arc::new(self);
        let error_format = service.error_format;
        let route = recovered(route(service.routes), move |rejection| {
            if rejection.find::<WrongMethod>().is_some() {
                return response::new(StatusCode::METHOD_NOT_ALLOWED, empty_body());
            }
            let error = ApiError::new(StatusCode::NOT_FOUND, "not found");
            error_format(&error)
        });
        request()
            .and(warp::ext::get())
            .and(warp::ext::optional())
            .and(route)
            .then(move |request, caller, client, route| {
                service.clone().respond(request, caller, client, route)
            })
            .boxed()
    }

    async fn respond(
        self: Arc<Self>,
        request: Request<RequestBody>,
        caller: Caller,
        client: Option<ClientName>,
        route: Result<Matched<&'static Route>, Response>,
    ) -> Response {
        let (method, headers) = (request.method().clone(), request.headers());
        let checked = self.hosts.check(headers);
        let for_links = (request.uri().path() == LINK_PATH).then(Cors::for_links);
        let (cors, origin) = (
            for_links.as_ref().unwrap_or(&self.cors),
            headers.get(header::ORIGIN).cloned(),
        );
        let checked =
            checked.and_then(|()| cors.check_write(&method, headers, caller.token.is_some()));
        if let Err(rejected) = checked {
            let mut response = (self.error_format)(&rejected.error());
            cors.apply(&method, origin.as_ref(), response.headers_mut());
            return response;
        }
        match cors.preflight(&method, headers) {
            Some(preflight) => preflight,
            None => {
                let redirect = match &route {
                    // The path of a directory can end with a slash.
                    Ok(route) if route.ends_with_slash() => None,
                    _ => redirect(&method, request.uri()),
                };
                let mut response = match (redirect, route) {
                    (Some(redirect), _) => redirect,
                    (None, Ok(route)) => self.run_handler(route, request, caller, client).await,
                    (None, Err(rejected)) => rejected,
                };
                let headers = response.headers_mut();
                cors.apply(&method, origin.as_ref(), headers);
                // Like Go IPFS Cluster, add the headers only to responses in JSON.
                if headers.get(header::CONTENT_TYPE) == Some(&JSON) {
                    login::append(headers, &self.headers);
                }
                response
            }
        }
    }

    async fn run_handler(
        &self,
        route: Matched<&'static Route>,
        request: Request<RequestBody>,
        caller: Caller,
        client: Option<ClientName>,
    ) -> Response {
        if let Err(error) = route.endpoint.check(&caller) {
            self.login.log_refusal(client.as_ref(), &error);
            return (self.error_format)(&error);
        }
        let (head, body) = request.into_parts();
        let removal = head.headers.get(REMOVAL_HEADER);
        let removal = removal.map(|id| id.to_str().unwrap_or_default().parse());
        let removal = match removal.transpose() {
            Ok(removal) => removal,
            Err(cause) => return (self.error_format)(&ApiError::bad_request(cause)),
        };
        let mut request = ApiRequest {
            cluster: self
                .cluster
                .limited(&caller.limits)
                .used_by(caller.name.as_deref())
                .removing_as(removal),
            metrics: self.metrics.clone(),
            users: self.users.clone(),
            user: caller.name,
            scope: caller.scope,
            token: caller.token,
            has_tls: self.has_tls,
            path: route.parameters,
            query: Query::parse(head.uri.query().unwrap_or_default()),
            headers: head.headers,
            body,
        };
        let wants_array = arrays::prepare(&route.endpoint.operation, &mut request);
        match (route.endpoint.handler)(request).await {
            Ok(response) if wants_array => arrays::of_lines(response),
            Ok(response) => response,
            Err(error) => {
                let error = match route.endpoint.is_like_go {
                    true => error,
                    false => error.with_client_status(),
                };
                let mut response = (self.error_format)(&error);
                if let ApiError::Cluster(error) = &error {
                    add_hint(&mut response, self.cluster.hint(error).await);
                }
                response
            }
        }
    }
}

/// Returns the redirect for a path that is not clean, or that ends with a slash.
fn redirect(method: &Method, uri: &Uri) -> Option<Response> {
    if let Some(redirect) = redirect_to_clean_path(uri) {
        return Some(redirect);
    }
    let trimmed = uri.path().strip_suffix('/').filter(|p| !p.is_empty())?;
    let target = with_query(trimmed, uri);
    let mut response = response::redirect(StatusCode::TEMPORARY_REDIRECT, &target);
    if method == Method::GET {
        let link = escape_html(&target);
        let page = format!("<a href=\"{link}\">Temporary Redirect</a>.\n\n");
        *response.body_mut() = response::full_body(page);
        let html = HeaderValue::from_static("text/html; charset=utf-8");
        response.headers_mut().insert(header::CONTENT_TYPE, html);
    }
    Some(response)
}

/// Removes empty, `.` and `..` segments from the path of a write. Clients that follow a redirect can
/// turn the write into a read, or lack the body for a second request.
pub(crate) fn clean_write_path<B>(request: &mut Request<B>) {
    let uri = request.uri();
    if request.method().is_safe() || !uri.path().starts_with('/') {
        return;
    }
    if let Cow::Owned(path) = clean_path(uri.path())
        && let Ok(uri) = with_query(&path, uri).parse()
    {
        *request.uri_mut() = uri;
    }
}

/// Returns the redirect for a path with empty, `.` or `..` segments.
pub(crate) fn redirect_to_clean_path(uri: &Uri) -> Option<Response> {
    let path = uri.path();
    let clean = clean_path(path);
    let target = (clean != path).then(|| with_query(&clean, uri))?;
    Some(response::redirect(StatusCode::MOVED_PERMANENTLY, &target))
}

fn with_query(path: &str, uri: &Uri) -> String {
    match uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path.to_owned(),
    }
}

/// Removes empty, `.` and `..` segments. A final slash remains.
fn clean_path(path: &str) -> Cow<'_, str> {
    let inner = path.strip_prefix('/').unwrap_or(path);
    let inner = inner.strip_suffix('/').unwrap_or(inner);
    let is_unclean = |s: &str| s.is_empty() || s == "." || s == "..";
    if path == "/" || (path.starts_with('/') && !inner.split('/').any(is_unclean)) {
        return Cow::Borrowed(path);
    }
    let mut kept: Vec<&str> = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => {
                kept.pop();
            }
            segment => kept.push(segment),
        }
    }
    let slash = match path.ends_with('/') && !kept.is_empty() {
        true => "/",
        false => "",
    };
    Cow::Owned(format!("/{}{slash}", kept.join("/")))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use ipfs_cluster_tests::corrupt;

    use super::*;
    use crate::rest::ROUTES;

    /// Returns the parameters of a request, or the status of a request without a route.
    fn parameters(method: &str, path: &str) -> Result<Vec<String>, u16> {
        let request = warp::test::request().method(method).path(path);
        let found = request.filter(&route(ROUTES)).now_or_never().unwrap();
        found.map(|found| found.parameters).map_err(|rejection| {
            let is_wrong_method = rejection.find::<WrongMethod>().is_some();
            if is_wrong_method { 405 } else { 404 }
        })
    }

    fn location(response: &Response) -> &str {
        response.headers()[header::LOCATION].to_str().unwrap()
    }

    #[test]
    fn wrong_method_and_unknown_path_are_distinguished() {
        for (method, path, status) in [
            ("GET", "/nonexistent", 404),
            ("PUT", "/id", 405),
            ("HEAD", "/id", 405),
            ("OPTIONS", "/id", 405),
            ("POST", "/version", 404),
            ("DELETE", "/pins", 404),
            ("DELETE", "/ipfs/gc", 405),
            ("GET", "/ipfs/gc", 404),
            ("POST", "/health", 405),
            ("GET", "/add", 404),
            ("GET", "/pins/ipfs/x", 404),
            ("POST", "/pins/foo/x", 404),
            ("GET", "/", 404),
        ] {
            assert_eq!(parameters(method, path), Err(status), "{method} {path}");
        }
    }

    #[test]
    fn path_parameters_are_decoded() {
        let values = |method: &str, path: &str| parameters(method, path).ok();
        assert_eq!(values("GET", "/pins/a%2Fb"), Some(vec!["a/b".to_owned()]));
        assert_eq!(values("GET", "/pins/%zz"), None);
        assert_eq!(values("POST", "/pins/recover"), Some(vec![]));
        assert_eq!(
            values("POST", "/pins/ipfs/recover"),
            Some(vec!["ipfs".to_owned()])
        );
        let path = ["ipns", "a b/%"].map(str::to_owned).to_vec();
        assert_eq!(values("DELETE", "/pins/ipns/a%20b/%25"), Some(path));
        assert_eq!(values("DELETE", "/pins/other/a"), None);
    }

    #[test]
    fn unclean_paths_are_redirected() {
        let to = |method: Method, uri: &str| {
            let response = redirect(&method, &uri.parse().unwrap())?;
            Some((response.status().as_u16(), location(&response).to_owned()))
        };
        let found = |status, location: &str| Some((status, location.to_owned()));
        assert_eq!(to(Method::GET, "/peers/"), found(307, "/peers"));
        assert_eq!(
            to(Method::POST, "/pins/x/?name=x"),
            found(307, "/pins/x?name=x")
        );
        assert_eq!(to(Method::GET, "//id"), found(301, "/id"));
        assert_eq!(to(Method::GET, "/a/../id?x=1"), found(301, "/id?x=1"));
        assert_eq!(to(Method::GET, "/id"), None);
        assert_eq!(to(Method::GET, "/"), None);
    }

    #[test]
    fn writes_have_clean_paths() {
        let path = |method: &str, uri: &str| {
            let mut request = Request::builder().method(method).uri(uri).body(()).unwrap();
            clean_write_path(&mut request);
            request.uri().to_string()
        };
        assert_eq!(path("POST", "//pins?name=a//b"), "/pins?name=a//b");
        assert_eq!(path("DELETE", "/a/..//pins/x/"), "/pins/x/");
        assert_eq!(path("POST", "/pins/x"), "/pins/x");
        assert_eq!(path("GET", "//pins"), "//pins");
        assert_eq!(path("POST", "*"), "*");
    }

    #[test]
    fn changed_paths_never_panic_and_redirects_are_clean() {
        corrupt::fuzz(&corrupt::recorded_inputs(), |_, text| {
            let Ok(uri) = format!("/{text}").parse::<Uri>() else {
                return;
            };
            let _ = parameters("GET", uri.path());
            if let Some(response) = redirect(&Method::GET, &uri) {
                let to = response.headers()[header::LOCATION].as_bytes();
                let to = String::from_utf8_lossy(to);
                let (path, _) = to.split_once('?').unwrap_or((&to, ""));
                assert_eq!(clean_path(path), path, "{text:?}");
            }
        });
    }

    proptest::proptest! {
        #[test]
        fn redirect_target_is_clean_path(path in "/[a-c./]{0,12}") {
            if let Ok(uri) = path.parse::<Uri>()
                && let Some(response) = redirect(&Method::GET, &uri)
            {
                let to = location(&response);
                proptest::prop_assert_eq!(&*clean_path(to), to);
            }
        }
    }
}
