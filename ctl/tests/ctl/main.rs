//! Tests of the client and the program against servers with scripted responses.

#![allow(clippy::unwrap_used, reason = "a failing test should panic")]

mod client;
mod commands;
mod common;
mod import;
mod proxy;
mod tls;
