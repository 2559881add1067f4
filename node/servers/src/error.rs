//! Errors of API requests. The servers have different formats for errors.

use http::{HeaderName, HeaderValue, StatusCode, header};
use ipfs_cluster_control::cluster::{ClusterError, RequestError};
use ipfs_cluster_ipfs::IpfsError;
use ipfs_cluster_protocol::{
    api::{
        error::ErrorBody,
        hint::{Reason, encode_hint},
        pinning_service::{ErrorReason, ErrorResponse},
    },
    tenant::Refusal,
};
use serde::Serialize;

use super::response::{self, Response};

/// Name of [`HINT_HEADER`](ipfs_cluster_protocol::api::hint::HINT_HEADER) in lower case.
const HINT: HeaderName = HeaderName::from_static("x-cluster-hint");

/// Reason for an error response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ApiError {
    /// Error of the cluster or its IPFS node.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// Error with its own status.
    #[error("{1}")]
    Status(StatusCode, Reason),
}

impl From<RequestError> for ApiError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Invalid(reason) => Self::Status(StatusCode::BAD_REQUEST, reason),
            RequestError::Conflict(reason) => Self::Status(StatusCode::CONFLICT, reason),
            RequestError::NotFound(reason) => Self::Status(StatusCode::NOT_FOUND, reason),
            RequestError::Cluster(error) => error.into(),
        }
    }
}

impl From<IpfsError> for ApiError {
    fn from(error: IpfsError) -> Self {
        Self::Cluster(error.into())
    }
}

/// Formats an error for the clients of a server.
pub(crate) type ErrorFormat = fn(&ApiError) -> Response;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct KuboError {
    message: String,
    code: u32,
    r#type: &'static str,
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, reason: impl Into<Reason>) -> Self {
        Self::Status(status, reason.into())
    }

    /// Returns the error for an invalid request.
    pub(crate) fn bad_request(message: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message.to_string())
    }

    /// Returns an error with status 500, which the IPFS API also uses for invalid requests.
    pub(crate) fn internal(message: impl ToString) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, message.to_string())
    }

    /// Gives a mistake of the client a status of 4xx, for which Go IPFS Cluster would use 500.
    pub(crate) fn with_client_status(self) -> Self {
        match self {
            Self::Cluster(ClusterError::Invalid(reason)) => {
                Self::new(StatusCode::BAD_REQUEST, reason)
            }
            Self::Cluster(ClusterError::Ipfs(IpfsError::NotFound(text))) => {
                Self::new(StatusCode::NOT_FOUND, text)
            }
            error => error,
        }
    }

    /// Returns the status in the REST API and the Pinning Service API.
    ///
    /// Clients of Go IPFS Cluster expect status 500 for most errors. Only errors that Go IPFS
    /// Cluster does not have use other statuses.
    pub(super) fn status(&self) -> StatusCode {
        match self {
            Self::Status(status, _) => *status,
            Self::Cluster(error) => match error {
                ClusterError::NotPinned => StatusCode::NOT_FOUND,
                ClusterError::Tenant(Refusal::Quota(_)) => StatusCode::CONFLICT,
                ClusterError::Tenant(Refusal::Pending(_) | Refusal::Busy(_)) => {
                    StatusCode::TOO_MANY_REQUESTS
                }
                ClusterError::Tenant(Refusal::Option(_)) => StatusCode::BAD_REQUEST,
                ClusterError::Tenant(_) => StatusCode::FORBIDDEN,
                ClusterError::Ipfs(IpfsError::Denied { .. }) => StatusCode::GONE,
                ClusterError::EpochMismatch { .. } | ClusterError::Claimed(_) => {
                    StatusCode::CONFLICT
                }
                ClusterError::Recovering { .. }
                | ClusterError::NotAppliedInTime(_)
                | ClusterError::Fenced(_) => StatusCode::SERVICE_UNAVAILABLE,
                ClusterError::Invalid(_)
                | ClusterError::NoLeader
                | ClusterError::Unknown(_)
                | ClusterError::Unavailable(_)
                | ClusterError::Ipfs(_)
                | ClusterError::Store(_) => StatusCode::INTERNAL_SERVER_ERROR,
            },
        }
    }

    /// Returns the next step of the user, if the error determines it.
    pub(crate) fn hint(&self) -> Option<String> {
        match self {
            Self::Cluster(error) => error.hint(),
            Self::Status(_, reason) => reason.hint.clone(),
        }
    }

    /// Formats the error for the REST API.
    pub(crate) fn rest(&self) -> Response {
        let status = self.status();
        if status.is_server_error() {
            tracing::debug!(%status, error = %self, "request failed");
        }
        let body = ErrorBody {
            code: status.as_u16(),
            message: self.to_string(),
        };
        let mut response = response::json(status, &body);
        add_hint(&mut response, self.hint());
        // A fenced peer stays fenced.
        let is_temporary = !matches!(self, Self::Cluster(ClusterError::Fenced(_)));
        if status == StatusCode::TOO_MANY_REQUESTS
            || status == StatusCode::SERVICE_UNAVAILABLE && is_temporary
        {
            let headers = response.headers_mut();
            headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }

    /// Formats the error for the Pinning Service API.
    pub(crate) fn pinning_service(&self) -> Response {
        let (reason, details) = match self {
            Self::Cluster(ClusterError::Tenant(Refusal::Quota(_))) => {
                ("INSUFFICIENT_FUNDS".to_owned(), self.to_string())
            }
            _ => (self.to_string(), String::new()),
        };
        let error = ErrorReason { reason, details };
        let mut response = response::json(self.status(), &ErrorResponse { error });
        add_hint(&mut response, self.hint());
        response
    }

    /// Formats the error for the IPFS API.
    pub(crate) fn kubo(&self) -> Response {
        let status = match self {
            Self::Cluster(ClusterError::Tenant(_)) => self.status(),
            // For status 404, `ipfs` prints "Command not found" instead of the message.
            Self::Cluster(_) | Self::Status(StatusCode::NOT_FOUND, _) => {
                StatusCode::INTERNAL_SERVER_ERROR
            }
            Self::Status(status, _) => *status,
        };
        let body = KuboError {
            message: self.to_string(),
            code: 0,
            r#type: "error",
        };
        response::kubo_json(status, &body)
    }

    /// Formats the error for the gateway.
    pub(crate) fn gateway(&self) -> Response {
        let status = match self {
            Self::Status(status, _) => *status,
            Self::Cluster(ClusterError::Ipfs(error)) => match error {
                IpfsError::Stalled(_) => StatusCode::GATEWAY_TIMEOUT,
                IpfsError::Unreachable(_) => StatusCode::BAD_GATEWAY,
                IpfsError::NotFound(_) => StatusCode::NOT_FOUND,
                IpfsError::Denied { .. } => StatusCode::GONE,
                IpfsError::Rejected(_) | IpfsError::NotPinned => StatusCode::INTERNAL_SERVER_ERROR,
            },
            Self::Cluster(ClusterError::Invalid(_)) => StatusCode::BAD_REQUEST,
            Self::Cluster(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        let mut response = response::text(status, format!("{self}\n"));
        if [StatusCode::BAD_GATEWAY, StatusCode::GATEWAY_TIMEOUT].contains(&status) {
            let headers = response.headers_mut();
            headers.insert(header::RETRY_AFTER, HeaderValue::from_static("30"));
        }
        // Browsers would keep this status after the removal of the rule.
        if status == StatusCode::GONE {
            let headers = response.headers_mut();
            headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        }
        response
    }
}

/// Adds the next step of the user to an error response.
pub(super) fn add_hint(response: &mut Response, hint: Option<String>) {
    let value = hint.and_then(|hint| HeaderValue::try_from(encode_hint(&hint)).ok());
    if let Some(value) = value {
        response.headers_mut().insert(HINT, value);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ipfs_cluster_protocol::api::hint::HINT_HEADER;

    use super::*;

    #[test]
    fn hint_is_in_a_header_and_not_in_the_message() {
        let message = Reason::new("cannot pin", "use é");
        let error = ApiError::from(ClusterError::Invalid(message.clone()));
        assert_eq!(error.to_string(), "cannot pin");
        assert_eq!(error.rest().headers()[HINT], "use %C3%A9");
        let error = ApiError::new(StatusCode::UNAUTHORIZED, message);
        assert_eq!(error.pinning_service().headers()[HINT], "use %C3%A9");
        let error = ApiError::bad_request("invalid");
        assert!(!error.rest().headers().contains_key(HINT));
        assert!(HINT.as_str().eq_ignore_ascii_case(HINT_HEADER));
    }

    #[test]
    fn only_temporary_errors_suggest_a_retry() {
        let recovering = ClusterError::Recovering {
            peer: "peer1".to_owned(),
            entries_left: 0,
        };
        let cases = [
            (recovering, 503, true),
            (ClusterError::NotAppliedInTime(Duration::ZERO), 503, true),
            (ClusterError::Fenced(String::new()), 503, false),
            (ClusterError::NotPinned, 404, false),
            (ClusterError::NoLeader, 500, false),
        ];
        for (error, status, retry) in cases {
            let response = ApiError::from(error).rest();
            let retry_after = response.headers().get(header::RETRY_AFTER);
            assert_eq!(response.status(), status);
            assert_eq!(retry_after.is_some(), retry);
        }
    }
}
