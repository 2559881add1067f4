//! Requests that make and end claims on shared CIDs, and their outcomes.
//!
//! The requests come in rounds. Each round has its own few CIDs, sites and name. So the end of a run
//! shows the results of many short histories, and an unknown outcome blurs only one of them.

use ipfs_cluster_protocol::pin::Replication;

use crate::world::{HostId, Micros};

/// Replication factors that compare as numbers. The default asks for nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Factors(u32, u32);

impl Factors {
    /// Converts the factors of a request, in which -1 is the highest.
    pub(crate) fn requested((min, max): (i32, i32)) -> Self {
        let number = |factor| u32::try_from(factor).unwrap_or(u32::MAX);
        Self(number(min), number(max))
    }

    pub(crate) fn of(replication: Replication) -> Self {
        match replication {
            Replication::Everywhere => Self(u32::MAX, u32::MAX),
            Replication::Factor { min, max } => Self(min, max),
        }
    }

    /// Returns the highest factors that both fulfill.
    pub(crate) fn common(self, other: Self) -> Self {
        Self(self.0.min(other.0), self.1.min(other.1))
    }

    pub(crate) fn fulfill(self, need: Self) -> bool {
        self.common(need) == need
    }
}

/// Request of a client. Numbers stand for content, and `site` is one of the sites of the round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// Pins or uploads for the operator.
    Pin {
        file: u64,
        factors: (i32, i32),
        expires_at: Option<Micros>,
        is_upload: bool,
    },
    Unpin {
        file: u64,
    },
    /// `ipfs pin update` through the proxy.
    Update {
        from: u64,
        to: u64,
    },
    /// Adds a request of the Pinning Service API. It may replace that of an earlier operation.
    Request {
        file: u64,
        replaces: Option<usize>,
    },
    /// Deletes the request of an earlier operation.
    Withdraw {
        request: usize,
    },
    /// Changes the target of a site. With `upload`, the client first uploads with these factors.
    Deploy {
        site: u64,
        file: u64,
        upload: Option<(i32, i32)>,
        keep: Option<u64>,
    },
    RollBack {
        site: u64,
        version: u64,
    },
    /// Uploads a preview that ends after some seconds.
    Preview {
        site: u64,
        file: u64,
        seconds: u64,
    },
    EndPreview {
        site: u64,
    },
    RemoveSite {
        site: u64,
        unpin: bool,
    },
    /// Publishes the name of the round. Creates its key if necessary.
    Publish {
        file: u64,
    },
    RemoveKey,
    /// Restores an expired pin with a new origin. This changes only the origins of an existing pin.
    AddOrigin {
        file: u64,
    },
    CollectGarbage,
    /// Removes all extra pins of the peer.
    UnpinExtra,
    /// Request of one of the tenants of the round.
    OfTenant {
        tenant: u64,
        action: TenantAction,
    },
}

/// Request of a tenant. Each has one site.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TenantAction {
    Pin(u64),
    Upload(u64),
    /// Adds a request of the Pinning Service API.
    Request(u64),
    Update {
        from: u64,
        to: u64,
    },
    Unpin(u64),
    Deploy(u64),
    /// Removes the site with its content.
    RemoveSite,
    /// The operator removes the tenant with its content. The next request creates it again.
    Purge,
}

impl TenantAction {
    /// Returns the content that the action claims.
    pub(crate) fn claimed(self) -> Option<u64> {
        match self {
            Self::Pin(file)
            | Self::Upload(file)
            | Self::Request(file)
            | Self::Update { to: file, .. }
            | Self::Deploy(file) => Some(file),
            Self::Unpin(_) | Self::RemoveSite | Self::Purge => None,
        }
    }
}

impl Action {
    /// Returns the content that the action claims.
    pub(crate) fn claimed(self) -> Option<u64> {
        match self {
            Self::Pin { file, .. }
            | Self::Update { to: file, .. }
            | Self::Request { file, .. }
            | Self::Deploy { file, .. }
            | Self::Preview { file, .. }
            | Self::Publish { file } => Some(file),
            Self::OfTenant { action, .. } => action.claimed(),
            _ => None,
        }
    }
}

/// Effect of a request according to its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Acknowledged,
    /// The state did not permit the request. An earlier attempt of the peer may have taken effect.
    Refused,
    /// The request had no effect, except for temporary claims.
    Rejected,
    /// The request may take effect later, or never.
    Unknown,
}

/// Returns whether the uploads of a round replace the options of a pin. The other ones only raise them.
pub(crate) fn uploads_replace(round: u64) -> bool {
    round % 3 == 2
}

/// Request with its outcome.
#[derive(Debug, Clone)]
pub(crate) struct Operation {
    pub(crate) round: u64,
    pub(crate) peer: HostId,
    pub(crate) action: Action,
    /// Time of the request.
    pub(crate) from: Micros,
    /// Time of the response or the timeout. `None` while the client waits.
    pub(crate) end: Option<(Micros, Outcome)>,
    /// ID in the response of the Pinning Service API.
    pub(crate) request_id: Option<String>,
}

impl Operation {
    /// Returns whether the request is an upload that cannot weaken the claim of the operator.
    pub(crate) fn only_raises(&self) -> bool {
        matches!(
            self.action,
            Action::Pin {
                is_upload: true,
                ..
            }
        ) && !uploads_replace(self.round)
    }

    pub(crate) fn outcome(&self) -> Outcome {
        self.end.map_or(Outcome::Unknown, |(_, outcome)| outcome)
    }

    pub(crate) fn is_acknowledged(&self) -> bool {
        self.outcome() == Outcome::Acknowledged
    }

    /// Returns whether this request may take effect before the other one.
    pub(crate) fn may_precede(&self, other: &Self) -> bool {
        match other.end {
            None | Some((_, Outcome::Unknown)) => true,
            Some((to, _)) => self.from <= to,
        }
    }
}
