//! Names and pins in a Kubo node that both a peer and an import rely on.

use crate::{
    content::{
        Block, DAG_PB, RAW,
        dag_pb::{DagPbLink, DagPbNode},
        hash::{HashFunction, IDENTITY, build_cid, inline_data, multihash_key},
    },
    id::{Cid, WideCid},
};

/// Start of the data of a ticket.
const TICKET_PREFIX: &str = "ipfs-cluster-";
/// Start of the data of a guard.
const GUARD_PREFIX: &str = "ipfs-cluster-guard-";
/// Length of the hash of a large guard. Its rarity lets a client find guards in a list of pins.
const GUARD_DIGEST_BYTES: usize = 27;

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

/// Request that a [`Ticket`] permits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Permit {
    Unpin,
    DirectPin,
}

/// Direct pin that permits one request for a CID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    /// Hash of that CID.
    pub key: u128,
    /// Random number of the request.
    pub nonce: u64,
    pub permit: Permit,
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
        let permit = match self.permit {
            Permit::Unpin => "unpin",
            Permit::DirectPin => "pin",
        };
        let data = format!("{TICKET_PREFIX}{permit}-{:x}-{:x}", self.key, self.nonce);
        let cid = build_cid(1, RAW, IDENTITY, data.len(), data.as_bytes());
        cid.unwrap_or(Cid(WideCid::default()))
    }

    /// Recognizes a pin.
    #[must_use]
    pub fn parse(pin: Cid) -> Option<Self> {
        let text = str::from_utf8(inline_data(&pin)?).ok()?;
        let mut numbers = text.strip_prefix(TICKET_PREFIX)?.split('-').skip(1);
        let key = u128::from_str_radix(numbers.next()?, 16).ok()?;
        let nonce = u64::from_str_radix(numbers.next()?, 16).ok()?;
        let tickets = [Permit::Unpin, Permit::DirectPin].map(|permit| Self { key, nonce, permit });
        tickets.into_iter().find(|ticket| ticket.cid() == pin)
    }
}

/// Returns the block of a guard: a recursive pin that fetches content before the content gets its own pin.
///
/// The block is inline if it fits.
#[must_use]
pub fn guard_block(links: &[Cid], nonce: u64) -> Option<Block> {
    let link = |cid: &Cid| DagPbLink {
        cid: *cid,
        name: Vec::new(),
        dag_size: 0,
    };
    let node = DagPbNode {
        links: links.iter().map(link).collect(),
        data: Some(format!("{GUARD_PREFIX}{nonce:x}").into()),
    };
    let data = node.encode();
    let cid = build_cid(1, DAG_PB, IDENTITY, data.len(), &data).or_else(|| {
        build_cid(
            1,
            DAG_PB,
            HashFunction::SHA2_256.code(),
            GUARD_DIGEST_BYTES,
            &data,
        )
    })?;
    Some(Block {
        cid,
        data: data.into(),
    })
}

/// Returns whether a CID has the form of a guard. Only the block tells for sure.
#[must_use]
pub fn may_be_guard(pin: Cid) -> bool {
    pin.0.codec() == DAG_PB
        && inline_data(&pin).map_or(
            pin.0.hash().digest().len() == GUARD_DIGEST_BYTES,
            has_guard_data,
        )
}

/// Returns whether a block is that of a guard.
#[must_use]
pub fn is_guard(pin: Cid, block: &[u8]) -> bool {
    may_be_guard(pin) && has_guard_data(block)
}

fn has_guard_data(block: &[u8]) -> bool {
    let data = DagPbNode::decode(block).ok().and_then(|node| node.data);
    data.is_some_and(|data| data.starts_with(GUARD_PREFIX.as_bytes()))
}

/// Returns whether a pin is a ticket or an inline guard, and thus no content.
#[must_use]
pub fn is_reserved(pin: Cid) -> bool {
    Ticket::parse(pin).is_some() || inline_data(&pin).is_some_and(|block| is_guard(pin, block))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tickets_and_guards_are_recognized() {
        let content = build_cid(1, DAG_PB, 0x12, GUARD_DIGEST_BYTES, b"").unwrap();
        assert!(!is_reserved(content) && !is_guard(content, b""));
        for (nonce, permit) in [(0, Permit::DirectPin), (u64::MAX, Permit::Unpin)] {
            let ticket = Ticket {
                key: u128::from(nonce) << 64,
                nonce,
                permit,
            };
            assert_eq!(Ticket::parse(ticket.cid()), Some(ticket));
            for links in [1, 100] {
                let Block { cid, data } = guard_block(&vec![content; links], nonce).unwrap();
                assert!(is_guard(cid, &data));
                assert_eq!(is_reserved(cid), links == 1);
            }
        }
    }
}
