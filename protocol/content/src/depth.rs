//! Defines the blocks of a pin. Content is lost if a fetch and a collection disagree about them.

use ipfs_cluster_core::pin::PinMode;

/// Blocks of a DAG that belong to a pin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PinDepth {
    Root,
    /// The root and the blocks that it links to.
    Links,
    All,
}

impl PinDepth {
    pub fn new(mode: PinMode, links_only: bool) -> Self {
        match mode {
            PinMode::Direct => Self::Root,
            PinMode::Recursive if links_only => Self::Links,
            PinMode::Recursive => Self::All,
        }
    }

    /// Returns the depth for the links of a block, or `None` if they do not belong to the pin.
    #[must_use]
    pub fn below(self) -> Option<Self> {
        match self {
            Self::Root => None,
            Self::Links => Some(Self::Root),
            Self::All => Some(Self::All),
        }
    }
}
