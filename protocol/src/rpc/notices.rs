//! Messages with which the members send each notification once.

use serde::{Deserialize, Serialize};

use crate::{api::overview::Problem, id::PeerId, time::Timestamp};

/// Message about the start or the end of a problem.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    pub problem: Problem,
    pub has_ended: bool,
    /// Later than in the previous notice about the problem, also with wrong clocks.
    pub at: Timestamp,
}

/// Knowledge of a member that lets another one send.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notices {
    pub from: PeerId,
    /// Fingerprints of the URLs for messages and for the heartbeat.
    pub urls: (String, String),
    pub problems: Vec<Problem>,
    /// Last sent notice about each problem.
    pub sent: Vec<Notice>,
}
