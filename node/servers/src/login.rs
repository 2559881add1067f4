//! Login of all servers with users.
//!
//! `middleware` checks the credentials of a request, and the scope of a command of the IPFS API,
//! before the server sees the request. The server finds the [`Caller`](super::users::Caller) in the
//! extensions of the request. `service` checks the scope of a route.

use std::{fmt::Display, sync::Arc};

use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, header};
use ipfs_cluster_control::cluster::{Cluster, RequestPlace};
use ipfs_cluster_protocol::{api::hint::Reason, token::TokenScope};
use ipfs_cluster_runtime::{
    env::{Addr, wall_clock},
    http::{access_log::User, server::ClientName, tls::TlsServer},
};

use super::{
    error::{ApiError, ErrorFormat},
    guard::{Cors, KnownHosts},
    ipfs_commands::{COMMANDS_PATH, request_scope},
    refusal_log::RefusalLog,
    response::Response,
    users::{PUBLISH_PATH, Unauthorized, Users},
};
use crate::{
    tenants,
    users::{Caller, is_open_request},
};

/// Login and certificate of a server for IPFS clients. By default, each client that reaches the
/// server has access.
#[derive(Debug, Clone, Default)]
pub struct Access {
    /// Certificate. Without a certificate, the server does not use TLS.
    pub tls: Option<TlsServer>,
    /// Login. `None` if requests need no login.
    pub login: Option<Login>,
}

impl Access {
    /// Makes the RPC of the embedded node refuse limited tokens also without a login.
    #[doc(hidden)]
    #[must_use]
    pub fn without_tenants(mut self, cluster: &Cluster) -> Self {
        self.login
            .get_or_insert_with(|| Login::new(cluster, &Users::default(), ServerKind::Ipfs));
        self
    }

    /// Returns the host names under which browsers may call the server.
    pub(crate) fn known_hosts(&self, listen: &[Addr], allowed: &[String]) -> KnownHosts {
        // The certificate or the login already prevents DNS rebinding.
        let has_tls = self
            .tls
            .as_ref()
            .is_some_and(|tls| listen.iter().all(|addr| tls.secures(addr)));
        match !has_tls
            && self
                .login
                .as_ref()
                .is_none_or(|login| login.users.is_empty())
        {
            true => KnownHosts::new(listen, allowed),
            false => KnownHosts::default(),
        }
    }
}

/// Login of a server. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Login {
    /// Contains the tokens.
    cluster: Cluster,
    users: Users,
    kind: ServerKind,
    refusals: Arc<RefusalLog>,
}

#[derive(Debug, Clone)]
enum ServerKind {
    /// REST API or Pinning Service API.
    Cluster {
        error_format: ErrorFormat,
        /// Further headers of the error responses.
        headers: Vec<(HeaderName, HeaderValue)>,
        /// Pages that may read the error responses.
        cors: Arc<Cors>,
    },
    /// RPC of the embedded node. Its pins belong to the node, so it refuses tenants.
    Ipfs,
    /// IPFS proxy.
    Proxy,
}

impl Login {
    /// Creates the login of a server for IPFS clients, or returns `None` without users.
    #[must_use]
    pub fn for_ipfs(cluster: &Cluster, users: &Users) -> Option<Self> {
        (!users.is_empty()).then(|| Self::new(cluster, users, ServerKind::Ipfs))
    }

    /// Creates the login of the IPFS proxy. Without users, it only recognizes limited tokens.
    pub(crate) fn for_proxy(cluster: &Cluster, login: Option<Self>) -> Self {
        Self::new(
            cluster,
            &login.map(|login| login.users).unwrap_or_default(),
            ServerKind::Proxy,
        )
    }

    /// Creates the login of an API of the cluster. The users may be empty.
    pub(crate) fn for_cluster(
        cluster: &Cluster,
        users: &Users,
        error_format: ErrorFormat,
        headers: Vec<(HeaderName, HeaderValue)>,
        cors: &Cors,
    ) -> Self {
        let kind = ServerKind::Cluster {
            error_format,
            headers,
            cors: Arc::new(cors.clone()),
        };
        Self::new(cluster, users, kind)
    }

    fn new(cluster: &Cluster, users: &Users, kind: ServerKind) -> Self {
        Self {
            cluster: cluster.clone(),
            users: users.clone(),
            kind,
            refusals: Arc::default(),
        }
    }

    /// Checks a request. Returns the name for the access log and the place among the requests of a tenant, or
    /// the response to a refused request.
    pub(crate) fn check<B>(
        &self,
        request: &mut Request<B>,
    ) -> Result<(Option<User>, Option<RequestPlace>), Response> {
        let (method, path, headers) = (request.method(), request.uri().path(), request.headers());
        let now = wall_clock().0 / 1000;
        let log = |reason: &dyn Display| self.log_refusal(request.extensions().get(), reason);
        // Kubo could serve these paths, too.
        let open_path = match self.kind {
            ServerKind::Cluster { .. } => path,
            ServerKind::Ipfs | ServerKind::Proxy => "",
        };
        let is_open = is_open_request(method, open_path);
        if !is_open {
            let known = tenants::check_token_is_known(&self.cluster, headers);
            known.map_err(|error| self.refusal(&error.into(), request))?;
        }
        let tokens = self.cluster.access_tokens();
        let limited = match is_open {
            true => Ok(None),
            false => tenants::limited_caller(&self.cluster, headers, !self.users.is_empty(), now),
        };
        let caller = limited.transpose().unwrap_or_else(|| {
            self.users
                .authorize(method, open_path, headers, &tokens, now)
        });
        let mut caller = caller.map_err(|rejected| {
            if headers.contains_key(header::AUTHORIZATION) {
                log(&rejected.message);
            }
            self.unauthorized(&rejected, request)
        })?;
        let checked = match is_open {
            true => Ok(None),
            false => tenants::admit(&self.cluster, &mut caller, headers),
        };
        let checked =
            checked.and_then(|place| self.check_path(&caller, request.uri()).map(|()| place));
        let user = caller.name.clone().map(|name| match &caller.limits.tenant {
            Some(tenant) if caller.token.is_some() => User(format!("{tenant}/{name}")),
            _ => User(name),
        });
        let place = checked.map_err(|error| {
            log(&error);
            let mut response = self.refusal(&error, request);
            if let Some(user) = user.clone() {
                response.extensions_mut().insert(user);
            }
            response
        })?;
        if !self.users.is_empty() || caller.is_limited() {
            // The IPFS node behind the proxy has another login, if any.
            request.headers_mut().remove(header::AUTHORIZATION);
        }
        request.extensions_mut().insert(caller);
        Ok((user, place))
    }

    /// Checks the limits and then the scope of a caller, as far as they do not depend on a route.
    fn check_path(&self, caller: &Caller, uri: &http::Uri) -> Result<(), ApiError> {
        let path = uri.path();
        match self.kind {
            ServerKind::Ipfs if caller.is_limited() => {
                return Err(tenants::closed(
                    caller,
                    format_args!("the IPFS node; use the IPFS proxy"),
                ));
            }
            ServerKind::Cluster { .. } if !path.starts_with(COMMANDS_PATH) => {}
            _ => tenants::check_command(caller, path)?,
        }
        caller.check_access(path, self.required_scope(uri))
    }

    /// Logs why a request of a client was refused.
    pub(crate) fn log_refusal(&self, client: Option<&ClientName>, reason: &dyn Display) {
        self.refusals
            .log(client.map_or("", |client| &client.0), reason);
    }

    fn required_scope(&self, uri: &http::Uri) -> TokenScope {
        match self.kind {
            // Each route has its own scope.
            ServerKind::Cluster { .. } if !uri.path().starts_with(COMMANDS_PATH) => {
                TokenScope::Read
            }
            // The proxy checks whether the publication needs more.
            _ if uri.path() == PUBLISH_PATH => TokenScope::Pin,
            _ => request_scope(uri),
        }
    }

    fn unauthorized<B>(&self, rejected: &Unauthorized, request: &Request<B>) -> Response {
        let message = match &rejected.hint {
            Some(hint) => Reason::new(rejected.message, hint),
            None => rejected.message.into(),
        };
        let error = ApiError::new(StatusCode::UNAUTHORIZED, message);
        let mut response = self.refusal(&error, request);
        for challenge in &rejected.challenges {
            let headers = response.headers_mut();
            headers.append(header::WWW_AUTHENTICATE, challenge.clone());
        }
        response
    }

    fn refusal<B>(&self, error: &ApiError, request: &Request<B>) -> Response {
        let ServerKind::Cluster {
            error_format,
            headers,
            cors,
        } = &self.kind
        else {
            return error.kubo();
        };
        let mut response = match request.uri().path().starts_with(COMMANDS_PATH) {
            true => error.kubo(),
            false => error_format(error),
        };
        append(response.headers_mut(), headers);
        if let Some(origin) = request.headers().get(header::ORIGIN) {
            cors.apply(request.method(), Some(origin), response.headers_mut());
        }
        response
    }
}

/// Adds configured headers to a response.
pub(crate) fn append(to: &mut HeaderMap, headers: &[(HeaderName, HeaderValue)]) {
    for (name, value) in headers {
        to.append(name, value.clone());
    }
}
