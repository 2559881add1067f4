//! Paths in a tree of mutable files.

use std::{fmt, str::FromStr};

use ipfs_cluster_core::{id::Cid, limits::PATH_DEPTH_MAX};
use serde::{Deserialize, Serialize};

use super::EditError;

/// Maximum length of a name in bytes. A node of a sharded directory with such names still fits into a block.
const NAME_BYTES_MAX: usize = 1024;

/// Absolute path without `.` and `..`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreePath {
    pub(super) names: Vec<String>,
    ends_with_slash: bool,
}

impl TreePath {
    /// Returns the place of an imported tree in one that has entries.
    #[must_use]
    pub fn of_import(root: &Cid) -> Self {
        let text = root.to_string();
        let end = &text[text.len().saturating_sub(8)..];
        Self {
            names: vec![format!("imported-{end}")],
            ends_with_slash: false,
        }
    }

    #[must_use]
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// Returns the path of the directory above. The root is its own parent.
    #[must_use]
    pub fn parent(&self) -> Self {
        Self {
            names: self.names[..self.names.len().saturating_sub(1)].to_vec(),
            ends_with_slash: false,
        }
    }

    /// Returns whether the path names the directory for an entry, and not the entry.
    #[must_use]
    pub fn is_directory(&self) -> bool {
        self.ends_with_slash || self.names.is_empty()
    }

    /// Returns the path of an entry with this destination.
    #[must_use]
    pub fn named(&self, name: &str) -> Self {
        let mut names = self.names.clone();
        names.extend((self.is_directory() && !name.is_empty()).then(|| name.to_owned()));
        Self {
            names,
            ends_with_slash: false,
        }
    }
}

impl FromStr for TreePath {
    type Err = EditError;

    fn from_str(text: &str) -> Result<Self, EditError> {
        let invalid = |text: String| Err(EditError::Other(text));
        if text.is_empty() {
            return invalid("paths must not be empty".to_owned());
        }
        if !text.starts_with('/') {
            return invalid("paths must start with a leading slash".to_owned());
        }
        let mut names = Vec::new();
        for name in text.split('/') {
            match name {
                "" | "." => {}
                ".." => drop(names.pop()),
                _ if name.len() > NAME_BYTES_MAX => {
                    return invalid(format!("names have at most {NAME_BYTES_MAX} bytes"));
                }
                _ if names.len() == PATH_DEPTH_MAX => {
                    return invalid(format!("paths have at most {PATH_DEPTH_MAX} names"));
                }
                name => names.push(name.to_owned()),
            }
        }
        Ok(Self {
            names,
            ends_with_slash: text.ends_with('/'),
        })
    }
}

impl fmt::Display for TreePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let end = if self.ends_with_slash && !self.names.is_empty() {
            "/"
        } else {
            ""
        };
        write!(f, "/{}{end}", self.names.join("/"))
    }
}
