//! Paths and methods that version 0.3.0 offered for the features.

pub use crate::features::{denylists, https, names, sites};
