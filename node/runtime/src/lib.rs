//! Basis of a peer and its clients: the operating system behind [`mod@env`], HTTP, streams between
//! peers, files of rows, metrics and traces.
//!
//! The programs pass the real [`env::Env`], and the simulator passes a simulated one.
//!
//! **Architecture invariant:** only `env` uses threads, files and sockets. The exception is
//! `http::tls`, which reads the root certificates of the machine.

#[doc(hidden)]
pub mod client_load;
pub mod command_line;
pub mod database;
pub mod env;
pub mod http;
pub mod member_watch;
pub mod metrics;
pub mod net;
pub mod saved_file;
#[doc(hidden)]
pub mod scratch;
pub mod spans;
pub mod stage;
#[doc(hidden)]
pub mod stderr;
pub mod turns;
pub mod worker;
