//! Names and pins in a Kubo node that both a peer and an import rely on.

use crate::{
    content::{
        Block, DAG_PB, RAW,
        dag_pb::{DagPbLink, DagPbNode},
        hash::{HashFunction, IDENTITY, build_cid, inline_data, multihash_key},
        unixfs::{UnixFs, UnixFsType},
    },
    id::{Cid, WideCid},
    pin::PinMode,
};

/// Start of the data of a ticket.
const TICKET_PREFIX: &str = "ipfs-cluster-unpin-";
/// Start of the name of the link of a guard.
const GUARD_PREFIX: &str = "ipfs-cluster-guard-";

/// Label of the key that is the identity of the node.
pub const OWN_KEY: &str = "self";

/// Entry of the mutable files during a collection. It links to incomplete content, so nothing may copy a root with it.
pub const SPARED_PATH: &str = "/.ipfs-cluster-gc";

/// Returns the problem and the next step if the mutable files have that entry.
#[must_use]
pub fn spared_entry() -> (String, String) {
    let next = format!(
        "wait for the end of that collection, or after an interruption run `ipfs files rm -r {SPARED_PATH}`"
    );
    (
        "the mutable files have the entry of an `ipfs gc`".to_owned(),
        next,
    )
}

/// Returns a directory that links to the roots of pins. Its names begin with a prefix.
#[must_use]
pub fn directory_of(pins: &[(Cid, PinMode)], prefix: &str) -> Block {
    let links = pins.iter().enumerate().map(|(n, (cid, mode))| DagPbLink {
        cid: match mode {
            PinMode::Recursive => *cid,
            // A raw block has no links.
            PinMode::Direct => Cid(WideCid::new_v1(RAW, *cid.0.hash())),
        },
        name: format!("{prefix}{n:05}").into(),
        dag_size: 0,
    });
    let node = DagPbNode {
        links: links.collect(),
        data: Some(UnixFs::new(UnixFsType::Directory).encode()),
    };
    let data = node.encode();
    let cid = Cid(WideCid::new_v1(
        DAG_PB,
        HashFunction::SHA2_256.digest(&data),
    ));
    let data = data.into();
    Block { cid, data }
}

/// Direct pin that permits one request to unpin a CID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    /// Hash of that CID.
    pub key: u128,
    /// Random number of the request.
    pub nonce: u64,
}

impl Ticket {
    /// Returns the key of the tickets of a CID.
    #[must_use]
    pub fn key_of(cid: Cid) -> u128 {
        u128::from_be_bytes(multihash_key(&cid.to_bytes()))
    }

    /// Returns its inline CID. The data always fits.
    #[must_use]
    pub fn cid(self) -> Cid {
        let data = format!("{TICKET_PREFIX}{:x}-{:x}", self.key, self.nonce);
        let cid = build_cid(1, RAW, IDENTITY, data.len(), data.as_bytes());
        cid.unwrap_or(Cid(WideCid::default()))
    }

    /// Recognizes a pin.
    #[must_use]
    pub fn parse(pin: Cid) -> Option<Self> {
        let text = str::from_utf8(inline_data(&pin)?).ok()?;
        let (key, nonce) = text.strip_prefix(TICKET_PREFIX)?.split_once('-')?;
        let ticket = Self {
            key: u128::from_str_radix(key, 16).ok()?,
            nonce: u64::from_str_radix(nonce, 16).ok()?,
        };
        (ticket.cid() == pin).then_some(ticket)
    }
}

/// Recursive pin of a directory with one link. It keeps content during one request to pin that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Guard {
    /// Target of the link.
    pub content: Cid,
    /// Random number of the request.
    pub nonce: u64,
}

impl Guard {
    /// Returns the directory. For a CID of more than 75 bytes, it may not be inline, and then passes for an ordinary pin.
    #[must_use]
    pub fn block(self) -> Block {
        let prefix = format!("{GUARD_PREFIX}{:x}-", self.nonce);
        let Block { cid, data } = directory_of(&[(self.content, PinMode::Recursive)], &prefix);
        let cid = build_cid(1, DAG_PB, IDENTITY, data.len(), &data).unwrap_or(cid);
        Block { cid, data }
    }

    /// Returns the CID of the directory.
    #[must_use]
    pub fn cid(self) -> Cid {
        self.block().cid
    }

    /// Recognizes a pin.
    #[must_use]
    pub fn parse(pin: Cid) -> Option<Self> {
        let link = DagPbNode::decode(inline_data(&pin)?).ok()?.links.pop()?;
        let name = str::from_utf8(&link.name).ok()?;
        let (nonce, _) = name.strip_prefix(GUARD_PREFIX)?.split_once('-')?;
        let guard = Self {
            content: link.cid,
            nonce: u64::from_str_radix(nonce, 16).ok()?,
        };
        (guard.cid() == pin).then_some(guard)
    }
}

/// Returns the CID for which a pin of Kubo counts: none for a ticket, and the content for a guard.
#[must_use]
pub fn content_of(pin: Cid) -> Option<Cid> {
    let content = Guard::parse(pin).map_or(pin, |guard| guard.content);
    Ticket::parse(pin).is_none().then_some(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tickets_and_guards_are_recognized() {
        let inline = |len| build_cid(1, RAW, IDENTITY, len, &vec![1; len]).unwrap();
        for nonce in [0, u64::MAX] {
            let key = u128::from(nonce) << 64;
            assert_eq!(content_of(Ticket { key, nonce }.cid()), None);
            for content in [directory_of(&[], "").cid, inline(0), inline(71)] {
                assert_eq!(content_of(Guard { content, nonce }.cid()), Some(content));
                assert_eq!(content_of(content), Some(content));
            }
            let content = inline(128);
            let hashed = Guard { content, nonce }.cid();
            assert_eq!(content_of(hashed), Some(hashed));
        }
    }
}
