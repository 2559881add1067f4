//! Signs and verifies the records of IPNS names.

use ipfs_cluster_protocol::{
    content::ipns::{self, RecordData, RecordError},
    id::PeerId,
    name::NameRecord,
    time::{Timestamp, millis},
};
use ipfs_cluster_runtime::net::{KeyPair, verify_signature};

/// Signs a record that is valid from `now` on.
pub fn sign(key: &KeyPair, data: &RecordData, now: Timestamp) -> Result<NameRecord, RecordError> {
    let record = data.encode(key.separate_public_key().as_deref(), |text| key.sign(text));
    let record = record.ok_or_else(|| RecordError("the key cannot sign".to_owned()))?;
    verify(&key.peer_id(), record, now)
}

/// Verifies that the owner of a name signed a record, which arrived at `now`. The record can have
/// expired.
pub fn verify(id: &PeerId, bytes: Vec<u8>, now: Timestamp) -> Result<NameRecord, RecordError> {
    let record = ipns::decode(&bytes)?;
    verify_signature(id, record.public_key, &record.message, record.signature)
        .map_err(RecordError)?;
    let data = record.data;
    Ok(NameRecord {
        target: data.target,
        sequence: data.sequence,
        ttl_ms: millis(data.ttl),
        valid_from: now,
        valid_until: data.valid_until.timestamp().unwrap_or_default(),
        bytes,
    })
}

/// Returns the newest of those records that are valid at `now`.
#[must_use]
pub fn newest(id: &PeerId, records: Vec<Vec<u8>>, now: Timestamp) -> Option<NameRecord> {
    let verified = records.into_iter().flat_map(|bytes| verify(id, bytes, now));
    let valid = verified.filter(|record| record.valid_until > now);
    valid.max_by_key(|record| (record.sequence, record.valid_until))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn record(key: &KeyPair, sequence: u64, valid_until: u64) -> Vec<u8> {
        let data = RecordData {
            target: "/ipfs/bafkqaaa".to_owned(),
            sequence,
            valid_until: Timestamp(valid_until).into(),
            ttl: Duration::ZERO,
        };
        sign(key, &data, Timestamp(1)).unwrap().bytes
    }

    #[test]
    fn expired_foreign_and_forged_records_are_ignored() {
        let (key, other) = (KeyPair::generate(), KeyPair::generate());
        let mut forged = record(&key, 7, 900);
        forged
            .iter_mut()
            .filter(|b| **b == b'q')
            .for_each(|b| *b = b'r');
        let mut with_other_key = record(&other, 8, 900);
        let public_key = other.keypair().public().encode_protobuf();
        ipfs_cluster_protocol::content::protobuf::put_bytes_field(
            &mut with_other_key,
            7,
            &public_key,
        );
        let records = vec![
            record(&key, 1, 900),
            record(&key, 2, 700),
            record(&key, 2, 600),
            record(&key, 5, 400),
            record(&other, 6, 900),
            forged,
            with_other_key,
            vec![],
        ];
        let found = newest(&key.peer_id(), records, Timestamp(500)).unwrap();
        assert_eq!((found.sequence, found.valid_until), (2, Timestamp(700)));
    }
}
