//! Replacements for the macros of `std`, which panic in the middle of a command if standard output fails.
//!
//! The command runs to its end. It then fails if its output was lost, unless the reader of a pipe has left.

use std::{
    fmt,
    io::{self, Write},
    sync::OnceLock,
};

use super::CommandError;

static FIRST_ERROR: OnceLock<io::Error> = OnceLock::new();

macro_rules! print {
    ($($text:tt)*) => { $crate::cli::stdout::write(format_args!($($text)*)) };
}

macro_rules! println {
    ($($text:tt)*) => { print!("{}\n", format_args!($($text)*)) };
}

pub(super) fn write(text: fmt::Arguments<'_>) {
    let mut out = io::stdout().lock();
    if let Err(error) = out.write_fmt(text).and_then(|()| out.flush())
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        let _ = FIRST_ERROR.set(error);
    }
}

/// Fails if output was lost.
pub(super) fn check() -> Result<(), CommandError> {
    match FIRST_ERROR.get() {
        Some(error) => Err(CommandError::new("writing the output", error)),
        None => Ok(()),
    }
}
