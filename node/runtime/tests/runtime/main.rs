//! Tests of the public interface of the runtime.

#![allow(clippy::unwrap_used, reason = "a failing test should panic")]

mod http_client;
mod http_proxy;
mod http_url;
mod row_file;
