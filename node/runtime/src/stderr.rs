//! Replacements for the macros of `std`, which panic in the middle of a command if nothing reads standard error.
//!
//! A program takes them with `#[macro_use] extern crate ipfs_cluster_runtime;`.

use std::{
    fmt,
    io::{self, Write},
    sync::atomic::{AtomicBool, Ordering},
};

static HAS_FAILED: AtomicBool = AtomicBool::new(false);

pub fn write(text: fmt::Arguments<'_>) {
    let written = io::stderr().write_fmt(text);
    if written.is_err_and(|error| error.kind() != io::ErrorKind::BrokenPipe) {
        HAS_FAILED.store(true, Ordering::Relaxed);
    }
}

/// Returns whether a text was lost, unless the reader of a pipe has left.
#[must_use]
pub fn has_failed() -> bool {
    HAS_FAILED.load(Ordering::Relaxed)
}

#[doc(hidden)]
#[macro_export]
macro_rules! eprint {
    ($($text:tt)*) => { $crate::stderr::write(format_args!($($text)*)) };
}

#[doc(hidden)]
#[macro_export]
macro_rules! eprintln {
    ($($text:tt)*) => { $crate::eprint!("{}\n", format_args!($($text)*)) };
}
