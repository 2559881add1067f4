//! Requests to other services: Pinning Service APIs and the RPC of Kubo.

use std::time::Duration;

use http::{Method, header::LOCATION};
use ipfs_cluster_protocol::api::pinning_service::ErrorResponse;
use ipfs_cluster_runtime::http::{empty_body, response::retry_after};
use serde::{Deserialize, de::DeserializeOwned};

use super::{
    error::Error,
    http::Client,
    response::{ApiResponse, ItemStream},
};

/// Client for the API of another service. All endpoints are below one path.
#[derive(Debug, Clone)]
pub struct ServiceClient {
    client: Client,
    path: String,
}

/// Failed request to another service.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{error}")]
pub struct ServiceError {
    /// Cause of the failure.
    pub error: Error,
    /// Time after which the service permits another request.
    pub retry_after: Option<Duration>,
}

impl From<Error> for ServiceError {
    fn from(error: Error) -> Self {
        Self {
            error,
            retry_after: None,
        }
    }
}

impl ServiceError {
    /// Returns whether another attempt can succeed.
    #[must_use]
    pub fn is_temporary(&self) -> bool {
        match &self.error {
            Error::Api { code, .. } => matches!(code, 408 | 425 | 429 | 500 | 502 | 503 | 504),
            Error::Connect { .. } | Error::Http { .. } | Error::Timeout(_) => true,
            _ => false,
        }
    }
}

impl ServiceClient {
    /// Creates a client for the endpoints below a path of a server.
    #[must_use]
    pub fn new(client: Client, path: &str) -> Self {
        Self {
            client,
            path: path.trim_end_matches('/').to_owned(),
        }
    }

    /// Returns an object. `endpoint` starts with `/` and can contain a query.
    pub async fn get<T: DeserializeOwned>(&self, endpoint: &str) -> Result<T, ServiceError> {
        let response = self.send(Method::GET, endpoint).await?;
        Ok(response.json().await?)
    }

    /// Returns the objects that an endpoint streams.
    pub async fn get_stream<T: DeserializeOwned>(
        &self,
        endpoint: &str,
    ) -> Result<ItemStream<T>, ServiceError> {
        Ok(ItemStream::new(self.send(Method::GET, endpoint).await?))
    }

    /// Returns the object of a command in the RPC of Kubo.
    pub async fn post<T: DeserializeOwned>(&self, endpoint: &str) -> Result<T, ServiceError> {
        let response = self.send(Method::POST, endpoint).await?;
        Ok(response.json().await?)
    }

    /// Returns the objects that a command in the RPC of Kubo streams.
    pub async fn post_stream<T: DeserializeOwned>(
        &self,
        endpoint: &str,
    ) -> Result<ItemStream<T>, ServiceError> {
        let response = self.send(Method::POST, endpoint).await?;
        Ok(ItemStream::new(response))
    }

    /// Returns the body of a command in the RPC of Kubo, up to `most` bytes.
    #[doc(hidden)]
    pub async fn post_bytes(&self, endpoint: &str, most: usize) -> Result<Vec<u8>, ServiceError> {
        let response = self.send(Method::POST, endpoint).await?;
        Ok(response.read_all(most).await?)
    }

    /// Returns the header `Server` of the response to a command in the RPC of Kubo, whatever its status.
    pub async fn server_name(&self, endpoint: &str) -> Result<Option<String>, ServiceError> {
        let path = format!("{}{endpoint}", self.path);
        let response = self
            .client
            .exchange(Method::POST, &path, None, empty_body());
        Ok(response.await?.header("server").map(str::to_owned))
    }

    async fn send(&self, method: Method, endpoint: &str) -> Result<ApiResponse, ServiceError> {
        let path = format!("{}{endpoint}", self.path);
        let response = self.client.exchange(method, &path, None, empty_body());
        let response = response.await?;
        if response.status().is_redirection() {
            let location = response.header(LOCATION.as_str()).unwrap_or("another URL");
            let error = Error::Api {
                code: response.status().as_u16(),
                message: format!("the service redirects to {location}"),
                hint: None,
            };
            return Err(error.into());
        }
        let retry_after = retry_after(response.headers());
        response.checked().await.map_err(|error| ServiceError {
            error: with_reason(error),
            retry_after,
        })
    }
}

/// Replaces the body of an error response by the message that it contains.
fn with_reason(error: Error) -> Error {
    #[derive(Deserialize)]
    struct KuboError {
        #[serde(rename = "Message")]
        message: String,
    }
    let Error::Api {
        code,
        message,
        hint,
    } = error
    else {
        return error;
    };
    let reason = match serde_json::from_str::<ErrorResponse>(&message) {
        Ok(ErrorResponse { error }) if error.details.is_empty() => Some(error.reason),
        Ok(ErrorResponse { error }) => Some(format!("{}: {}", error.reason, error.details)),
        Err(_) => serde_json::from_str::<KuboError>(&message)
            .ok()
            .map(|error| error.message),
    };
    // Proxies respond with pages in HTML.
    let is_page = message.is_empty() || message.starts_with('<');
    let status = || format!("the service responded with status {code}");
    Error::Api {
        code,
        message: match reason {
            Some(reason) => reason,
            None if is_page => status(),
            None => message,
        },
        hint,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_services_have_their_reason() {
        let reason = |body: &str| {
            let error = Error::Api {
                code: 502,
                message: body.to_owned(),
                hint: None,
            };
            with_reason(error).to_string()
        };
        for (body, expected) in [
            (
                r#"{"error":{"reason":"BUSY","details":"later"}}"#,
                "BUSY: later",
            ),
            (r#"{"error":{"reason":"BUSY"}}"#, "BUSY"),
            (r#"{"Message":"no pin","Code":0,"Type":"error"}"#, "no pin"),
            ("<html>", "the service responded with status 502"),
            ("", "the service responded with status 502"),
            ("text", "text"),
        ] {
            assert_eq!(reason(body), expected);
        }
    }
}
