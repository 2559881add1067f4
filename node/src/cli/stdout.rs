//! Replacements for the macros of `std`, which panic in the middle of a command if standard output fails.
//!
//! The command runs to its end. It then fails if its output was lost, unless the reader of a pipe has left.

use std::{
    io::{self, Write},
    sync::OnceLock,
};

use super::CommandError;

static FIRST_ERROR: OnceLock<io::Error> = OnceLock::new();

macro_rules! print {
    ($($text:tt)*) => { $crate::cli::stdout::write(format!($($text)*).as_bytes()) };
}

macro_rules! println {
    ($($text:tt)*) => { print!("{}\n", format_args!($($text)*)) };
}

/// Standard output for functions that take a writer.
pub(super) struct Stdout;

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        write(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) fn write(bytes: &[u8]) {
    let mut out = io::stdout().lock();
    record(out.write_all(bytes).and_then(|()| out.flush()));
}

/// Keeps the error of a write for [`check`].
pub(super) fn record(written: io::Result<()>) {
    if let Err(error) = written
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
