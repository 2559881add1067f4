//! Requests of the Pinning Service API.
//!
//! Several requests for the same CID share a pin. Each request is a claim on it.

use std::{collections::BTreeMap, fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::{
    id::{Cid, MemberNo, PinSeq},
    time::Timestamp,
    time_text::Time,
};

/// Number of bits in an ID that identify the peer.
const PEER_BITS: u32 = 16;
/// Nanoseconds per peer in the creation time, so that the times of all peers fit into a
/// millisecond.
const NANOS_PER_PEER: u32 = 15;
/// Number of different creation times in a millisecond for pins without a request. They lie between
/// those of the peers.
const PIN_TIMES_PER_MS: u64 = 66_000 * (NANOS_PER_PEER as u64 - 1);

/// ID of a request: the creation time in milliseconds, followed by the number of the peer.
///
/// IDs are unique, because a peer uses each millisecond once. Their order is the order of the
/// creation times.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct PinRequestId(pub u64);

/// Error for an invalid request ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid request ID: expected 16 hex digits")]
pub struct InvalidRequestId;

impl PinRequestId {
    /// Creates the ID of a request that a member receives at this time.
    #[must_use]
    pub fn new(at: Timestamp, by: MemberNo) -> Self {
        let peer = u64::from(by.0) & ((1 << PEER_BITS) - 1);
        Self((at.0 << PEER_BITS) | peer)
    }

    /// Returns the creation time. The part below a millisecond identifies the peer, so each ID has
    /// a different time.
    #[must_use]
    pub fn created_at(self) -> Time {
        let peer = u32::from(u16::try_from(self.0 & 0xffff).unwrap_or(u16::MAX));
        Time::from(Timestamp(self.0 >> PEER_BITS)).with_nanos(peer * NANOS_PER_PEER)
    }

    /// Returns the creation time in a list for this pin.
    ///
    /// An ID without a member stands for a pin without a request. Thousands of pins can have the
    /// same submission time, but clients continue a list with the creation time of its last entry.
    /// The part below a millisecond therefore depends on the number of the pin. Equal times require
    /// pin numbers that differ by a multiple of 924,000.
    #[must_use]
    pub fn created_at_for(self, pin: PinSeq) -> Time {
        let time = self.created_at();
        if self.0.trailing_zeros() < PEER_BITS {
            return time;
        }
        let per_peer = u64::from(NANOS_PER_PEER);
        let slot = pin.0 % PIN_TIMES_PER_MS;
        let nanos = slot / (per_peer - 1) * per_peer + slot % (per_peer - 1) + 1;
        time.with_nanos(u32::try_from(nanos).unwrap_or(0))
    }

    /// Returns the next possible ID.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for PinRequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for PinRequestId {
    type Err = InvalidRequestId;

    fn from_str(text: &str) -> Result<Self, InvalidRequestId> {
        let digits = |b: u8| b.is_ascii_digit() || (b'a'..=b'f').contains(&b);
        if text.len() != 16 || !text.bytes().all(digits) {
            return Err(InvalidRequestId);
        }
        let id = u64::from_str_radix(text, 16).map_err(|_| InvalidRequestId)?;
        Ok(Self(id))
    }
}

/// Identifies the request in a client call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PinRequestKey {
    /// ID of a request.
    #[serde(rename = "r")]
    Id(PinRequestId),
    /// CID, as some clients send it. It identifies all requests for the pin, and a pin without
    /// requests.
    #[serde(rename = "c")]
    Cid(Cid),
}

/// Request of the Pinning Service API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PinRequest {
    /// Request ID.
    #[serde(rename = "d")]
    pub id: PinRequestId,
    /// Number of the requested pin.
    #[serde(rename = "q")]
    pub seq: PinSeq,
    /// Name in this request.
    #[serde(rename = "n", default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Multiaddrs of nodes that provide the content.
    #[serde(rename = "o", default, skip_serializing_if = "Vec::is_empty")]
    pub origins: Vec<String>,
    /// Metadata of the client.
    #[serde(rename = "x", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata: BTreeMap<String, String>,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn ids_round_trip_and_sort_by_time(
            a in 0u64..1 << 47, b in 0u64..1 << 47, x in any::<u16>(), y in any::<u16>()
        ) {
            // The API supports years with four digits.
            let at = |ms: u64| Timestamp(ms % 253_402_300_799_000);
            let a = PinRequestId::new(at(a), MemberNo(x.into()));
            let b = PinRequestId::new(at(b), MemberNo(y.into()));
            prop_assert_eq!(a.to_string().parse(), Ok(a));
            prop_assert_eq!(a.cmp(&b), a.created_at().cmp(&b.created_at()));
        }

        #[test]
        fn creation_times_within_a_millisecond_differ(
            ms in 0u64..1 << 40, pin in 0u64..1 << 40, distance in 1u64..900_000, peer in 1u32..1 << 16
        ) {
            let at = |member: u32, pin: u64| {
                PinRequestId::new(Timestamp(ms), MemberNo(member)).created_at_for(PinSeq(pin))
            };
            prop_assert_ne!(at(0, pin), at(0, pin + distance));
            prop_assert_ne!(at(0, pin), at(peer, pin));
            prop_assert_eq!(at(0, pin).timestamp(), Some(Timestamp(ms)));
        }

        #[test]
        fn parsed_id_prints_as_original_text(text in ".{0,20}") {
            if let Ok(id) = text.parse::<PinRequestId>() {
                prop_assert_eq!(id.to_string(), text);
            }
        }
    }
}
