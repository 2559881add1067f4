//! Finds the tenant or the website to which a request is limited, and the commands that it may call.
//!
//! **Invariant:** a route or a command refuses limited callers unless its row names them.

use base64::{Engine, engine::general_purpose::STANDARD};
use http::{HeaderMap, StatusCode, header};
use ipfs_cluster_control::cluster::{Cluster, ClusterError, Limits, RequestError, RequestPlace};
use ipfs_cluster_protocol::{
    api::{hint::Reason, tenant::TENANT_HEADER, token::TOKEN_PREFIX},
    tenant::{self, Refusal, Tenant},
    token::TokenScope,
};

use crate::{
    error::ApiError,
    ipfs_commands,
    users::{Caller, Unauthorized, check_scope, split_scheme},
};

/// Returns the token of the cluster in a request. Go's `ipfs-cluster-ctl` can only send it as a password.
fn cluster_token(headers: &HeaderMap) -> Option<Vec<u8>> {
    let (scheme, value) = split_scheme(headers.get(header::AUTHORIZATION)?.as_bytes());
    let mut token = value.trim_ascii().to_vec();
    if scheme.eq_ignore_ascii_case(b"basic") {
        let credentials = STANDARD.decode(token).ok()?;
        token = credentials.splitn(2, |byte| *byte == b':').last()?.to_vec();
    } else if !scheme.eq_ignore_ascii_case(b"bearer") {
        return None;
    }
    token.starts_with(TOKEN_PREFIX.as_bytes()).then_some(token)
}

/// Fails if a recovering peer lacks the token of a request. It would refuse a valid one, or without users let a tenant
/// act as the operator.
pub(crate) fn check_token_is_known(
    cluster: &Cluster,
    headers: &HeaderMap,
) -> Result<(), ClusterError> {
    let is_unknown = |secret: Vec<u8>| {
        cluster.find_limited_token(&secret).is_none()
            && cluster.access_tokens().find(&secret).is_none()
    };
    match cluster.check_recovered() {
        Err(recovering) if cluster_token(headers).is_some_and(is_unknown) => Err(recovering),
        _ => Ok(()),
    }
}

/// Returns the sender of a request with a limited token. `now` is in seconds since the Unix epoch.
pub(crate) fn limited_caller(
    cluster: &Cluster,
    headers: &HeaderMap,
    has_users: bool,
    now: u64,
) -> Result<Option<Caller>, Unauthorized> {
    let Some(secret) = cluster_token(headers) else {
        return Ok(None);
    };
    if let Some(found) = cluster.find_limited_token(&secret) {
        return Ok(Some(Caller {
            limits: Limits::from(&found),
            ..Caller::with_token(&found.token, now)?
        }));
    }
    // On an API without users, the revoked token of a tenant would act as the operator.
    let has_tenants = !cluster.records::<Tenant>().borrow().is_empty();
    match !has_users && has_tenants && cluster.access_tokens().find(&secret).is_none() {
        true => Err(Unauthorized::invalid_token()),
        false => Ok(None),
    }
}

/// Checks the tenant of a caller, or gives an administrator the tenant in the header. Counts the
/// requests of a tenant's tokens.
pub(crate) fn admit(
    cluster: &Cluster,
    caller: &mut Caller,
    headers: &HeaderMap,
) -> Result<Option<RequestPlace>, ApiError> {
    let named = headers
        .get(TENANT_HEADER)
        .map(|name| String::from_utf8_lossy(name.as_bytes()).into_owned());
    if let Some(name) = named.filter(|name| caller.limits.tenant.as_ref() != Some(name)) {
        if caller.is_limited() {
            return Err(denied("this token cannot act as another tenant".to_owned()));
        }
        check_scope(caller.name.as_deref(), caller.scope, TokenScope::Admin)?;
        let recovered = cluster.check_recovered();
        if cluster.find_tenant(&name).is_none() {
            recovered?;
            return Err(RequestError::from(tenant::unknown(&name)).into());
        }
        caller.limits.tenant = Some(name);
        return Ok(None);
    }
    let Some(name) = &caller.limits.tenant else {
        return Ok(None);
    };
    let tenant = cluster
        .find_tenant(name)
        .ok_or_else(|| denied(format!("tenant {name:?} does not exist")))?;
    tenant.check_active().map_err(ClusterError::from)?;
    cluster.start_request(name).map(Some).ok_or_else(|| {
        let reason = Reason::new(
            format!("too many concurrent requests of tenant {name:?}"),
            "send fewer at a time",
        );
        ApiError::new(StatusCode::TOO_MANY_REQUESTS, reason)
    })
}

fn denied(text: String) -> ApiError {
    ClusterError::Tenant(Refusal::Denied(text)).into()
}

/// Returns the refusal of an endpoint that is closed to a limited caller.
pub(crate) fn closed(caller: &Caller, endpoint: std::fmt::Arguments<'_>) -> ApiError {
    let who = if caller.limits.site.is_some() {
        "tokens for one site"
    } else {
        "tenants"
    };
    denied(format!("{who} cannot call {endpoint}"))
}

/// Checks that a caller may send a path of the IPFS API to the proxy.
pub(crate) fn check_command(caller: &Caller, path: &str) -> Result<(), ApiError> {
    let is_open = ipfs_commands::by_path(path).is_some_and(|row| row.tenants);
    match !caller.is_limited() || is_open && caller.limits.site.is_none() {
        true => Ok(()),
        false => Err(closed(caller, format_args!("{path}"))),
    }
}
