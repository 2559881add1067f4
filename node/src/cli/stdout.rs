//! Replacements for the macros of `std`, which panic in the middle of a command if standard output fails.
//!
//! The command runs to its end. It then fails if its output was lost, unless the reader of a pipe has left.

use std::{
    io::{self, Write},
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use super::CommandError;

static FIRST_ERROR: OnceLock<io::Error> = OnceLock::new();
static IS_JSON: AtomicBool = AtomicBool::new(false);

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

/// Keeps standard output for [`result`]. Reports and prompts then go to standard error.
pub(super) fn reserve_for_json() {
    IS_JSON.store(true, Relaxed);
}

/// Prints the result of a command as one line, if `--json` asks for it.
pub(super) fn result(object: &serde_json::Value) {
    if IS_JSON.load(Relaxed) {
        write_out(format!("{object}\n").as_bytes());
    }
}

pub(super) fn write(bytes: &[u8]) {
    match IS_JSON.load(Relaxed) {
        true => eprint!("{}", String::from_utf8_lossy(bytes)),
        false => write_out(bytes),
    }
}

fn write_out(bytes: &[u8]) {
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
