//! Prints results as text or as lines of JSON.

use std::fmt::Display;

use clap::Args;
use serde_json::Value;

/// Selects the form of the results.
#[derive(Debug, Clone, Copy, Args)]
pub(super) struct Format {
    /// Print each result as one line of JSON.
    #[arg(long, global = true)]
    pub(super) json: bool,
}

impl Format {
    /// Prints a line, unless the results are JSON.
    pub(super) fn text(self, line: impl Display) {
        if !self.json {
            println!("{line}");
        }
    }

    /// Prints one of the two forms of a result.
    pub(super) fn result(self, text: impl Display, json: &Value) {
        match self.json {
            true => println!("{json}"),
            false => println!("{text}"),
        }
    }
}
