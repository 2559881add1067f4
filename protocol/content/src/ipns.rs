//! Signed records of IPNS, as in the specification `ipns-record` on `specs.ipfs.tech`.
//!
//! The module encodes and decodes records. Callers create and verify the signatures.

use std::time::Duration;

use ipfs_cluster_core::{
    id::{Cid, CidHash, LIBP2P_KEY, PeerId, WideCid},
    limits::IPNS_RECORD_BYTES_MAX,
    time_text::Time,
};
use multibase::Base;

use super::{
    DAG_CBOR,
    ipld::{self, Ipld},
    protobuf::{ProtobufReader, Value, put_bytes_field, put_varint_field},
};

/// Media type of a record.
pub const MEDIA_TYPE: &str = "application/vnd.ipfs.ipns-record";
/// Start of the signed bytes.
const SIGNATURE_PREFIX: &[u8] = b"ipns-signature:";
/// Time for which clients may cache a record without a TTL, as the specification suggests.
const DEFAULT_TTL: Duration = Duration::from_secs(300);

// Numbers of the fields. The fields up to `TTL` are unsigned copies for the first version of IPNS.
const VALUE: u64 = 1;
const SIGNATURE_V1: u64 = 2;
const VALIDITY_TYPE: u64 = 3;
const VALIDITY: u64 = 4;
const SEQUENCE: u64 = 5;
const TTL: u64 = 6;
const PUBLIC_KEY: u64 = 7;
const SIGNATURE: u64 = 8;
const DATA: u64 = 9;

/// Error of an invalid record.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid IPNS record: {0}")]
pub struct RecordError(pub String);

fn invalid(cause: impl ToString) -> RecordError {
    RecordError(cause.to_string())
}

/// Returns a name as a CID.
#[must_use]
pub fn name_cid(id: &PeerId) -> Cid {
    let hash = CidHash::from_bytes(id.as_bytes()).unwrap_or_default();
    Cid(WideCid::new_v1(LIBP2P_KEY, hash))
}

/// Returns the usual text of a name, `k51…`. It fits into a label of a host name.
#[must_use]
pub fn format_name(id: &PeerId) -> String {
    multibase::encode(Base::Base36Lower, name_cid(id).to_bytes())
}

/// Returns the key of the records of a name in the DHT.
#[must_use]
pub fn routing_key(id: &PeerId) -> Vec<u8> {
    [b"/ipns/", id.as_bytes()].concat()
}

/// Signed content of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordData {
    /// Path that the name stands for.
    pub target: String,
    /// Version of the target.
    pub sequence: u64,
    /// End of the validity.
    pub valid_until: Time,
    /// Time for which clients may cache the record.
    pub ttl: Duration,
}

/// Record whose signature is not verified yet.
#[derive(Debug)]
pub struct DecodedRecord<'a> {
    /// Content of the record.
    pub data: RecordData,
    /// Public key, unless the name contains it.
    pub public_key: Option<&'a [u8]>,
    /// Bytes that the signature covers.
    pub message: Vec<u8>,
    /// Signature of the message.
    pub signature: &'a [u8],
}

impl RecordData {
    /// Encodes a record with the signatures of both versions of IPNS. Returns `None` if `sign` does.
    pub fn encode(
        &self,
        public_key: Option<&[u8]>,
        sign: impl Fn(&[u8]) -> Option<Vec<u8>>,
    ) -> Option<Vec<u8>> {
        let (target, validity) = (self.target.as_bytes(), self.valid_until.to_string());
        let ttl = u64::try_from(self.ttl.as_nanos()).unwrap_or(u64::MAX);
        let ttl = ttl.min(i64::MAX.unsigned_abs());
        let fields = [
            ("TTL", Ipld::Integer(ttl.into())),
            ("Value", Ipld::Bytes(target.to_vec())),
            ("Sequence", Ipld::Integer(self.sequence.into())),
            ("Validity", Ipld::Bytes(validity.clone().into_bytes())),
            ("ValidityType", Ipld::Integer(0)),
        ];
        let fields = fields.map(|(key, value)| (key.to_owned(), value));
        let data = ipld::encode(DAG_CBOR, &Ipld::Map(fields.into())).ok()?;
        let mut out = Vec::new();
        put_bytes_field(&mut out, VALUE, target);
        let first_version = sign(&[target, validity.as_bytes(), b"EOL"].concat())?;
        put_bytes_field(&mut out, SIGNATURE_V1, &first_version);
        put_varint_field(&mut out, VALIDITY_TYPE, 0);
        put_bytes_field(&mut out, VALIDITY, validity.as_bytes());
        put_varint_field(&mut out, SEQUENCE, self.sequence);
        put_varint_field(&mut out, TTL, ttl);
        if let Some(key) = public_key {
            put_bytes_field(&mut out, PUBLIC_KEY, key);
        }
        let signature = sign(&[SIGNATURE_PREFIX, &data].concat())?;
        put_bytes_field(&mut out, SIGNATURE, &signature);
        put_bytes_field(&mut out, DATA, &data);
        Some(out)
    }
}

/// Last value of each field, by its number.
struct Fields<'a>([Option<Value<'a>>; DATA as usize + 1]);

impl<'a> Fields<'a> {
    fn read(record: &'a [u8]) -> Result<Self, RecordError> {
        let (mut fields, mut reader) = (Self(Default::default()), ProtobufReader(record));
        while let Some((number, value)) = reader.field().map_err(invalid)? {
            if number <= DATA {
                fields.0[number as usize] = Some(value);
            }
        }
        Ok(fields)
    }

    fn bytes(&self, number: u64) -> Option<&'a [u8]> {
        match self.0[number as usize] {
            Some(Value::Bytes(bytes)) if !bytes.is_empty() => Some(bytes),
            _ => None,
        }
    }

    fn number(&self, number: u64) -> u64 {
        match self.0[number as usize] {
            Some(Value::Number(value)) => value,
            _ => 0,
        }
    }
}

/// Decodes a record.
pub fn decode(record: &[u8]) -> Result<DecodedRecord<'_>, RecordError> {
    if record.len() > IPNS_RECORD_BYTES_MAX {
        return Err(invalid(format!("more than {IPNS_RECORD_BYTES_MAX} bytes")));
    }
    let fields = Fields::read(record)?;
    let (Some(signature), Some(signed)) = (fields.bytes(SIGNATURE), fields.bytes(DATA)) else {
        return Err(invalid("no signature of version 2"));
    };
    let data = ipld::decode(DAG_CBOR, signed).map_err(invalid)?;
    let missing = |key| invalid(format!("field {key} is missing or invalid"));
    let bytes = |key| match data.get(key) {
        Some(Ipld::Bytes(bytes)) => Ok(bytes.as_slice()),
        _ => Err(missing(key)),
    };
    // Go writes these unsigned numbers as signed ones, so those from 2^63 on are negative.
    let number = |key| match data.get(key) {
        Some(Ipld::Integer(value)) => u64::try_from(*value)
            .or_else(|_| i64::try_from(*value).map(i64::cast_unsigned))
            .map_err(|_| missing(key)),
        _ => Err(missing(key)),
    };
    let (value, validity, sequence) = (bytes("Value")?, bytes("Validity")?, number("Sequence")?);
    let ttl = match data.get("TTL") {
        None | Some(Ipld::Null) => None,
        Some(_) => Some(number("TTL")?),
    };
    if number("ValidityType")? != 0 {
        return Err(missing("ValidityType"));
    }
    let has_copies = fields.bytes(SIGNATURE_V1).or(fields.bytes(VALUE)).is_some();
    let copies = [VALUE, VALIDITY].map(|field| fields.bytes(field).unwrap_or_default());
    let numbers = [VALIDITY_TYPE, SEQUENCE, TTL].map(|field| fields.number(field));
    if has_copies && (copies, numbers) != ([value, validity], [0, sequence, ttl.unwrap_or(0)]) {
        return Err(invalid(
            "the fields of version 1 differ from the signed ones",
        ));
    }
    let validity = str::from_utf8(validity).map_err(|_| missing("Validity"))?;
    Ok(DecodedRecord {
        data: RecordData {
            target: target_of(value).ok_or_else(|| missing("Value"))?,
            sequence,
            valid_until: validity.parse().map_err(invalid)?,
            // A negative duration of Go forbids caching.
            ttl: ttl.map_or(DEFAULT_TTL, |nanos| {
                Duration::from_nanos(nanos.cast_signed().max(0).cast_unsigned())
            }),
        },
        public_key: fields.bytes(PUBLIC_KEY),
        message: [SIGNATURE_PREFIX, signed].concat(),
        signature,
    })
}

/// Returns the path for the value of a record. Early publishers wrote a binary CID.
fn target_of(value: &[u8]) -> Option<String> {
    match Cid::from_bytes(value) {
        Ok(cid) if cid.0.codec() == LIBP2P_KEY => {
            let name = multibase::encode(Base::Base36Lower, value);
            Some(format!("/ipns/{name}"))
        }
        Ok(cid) => Some(format!("/ipfs/{cid}")),
        Err(_) => str::from_utf8(value).ok().map(str::to_owned),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn data() -> RecordData {
        RecordData {
            target: "/ipfs/bafkqaaa".to_owned(),
            sequence: 7,
            valid_until: "2030-01-02T03:04:05.678Z".parse().unwrap(),
            ttl: Duration::from_secs(300),
        }
    }

    fn encoded() -> Vec<u8> {
        data().encode(Some(b"key"), |_| Some(vec![9])).unwrap()
    }

    #[test]
    fn record_decodes_to_signed_data() {
        let record = encoded();
        let decoded = decode(&record).unwrap();
        assert_eq!(decoded.data, data());
        assert_eq!(decoded.public_key, Some(&b"key"[..]));
        assert!(decoded.message.starts_with(b"ipns-signature:\xa5\x63TTL"));
    }

    #[test]
    fn unsigned_copy_must_match() {
        let mut record = encoded();
        put_varint_field(&mut record, SEQUENCE, 8);
        assert!(decode(&record).unwrap_err().0.contains("version 1"));
    }

    /// Returns a record of version 2 in which one signed field is replaced or missing.
    fn with_field(key: &str, value: Option<Ipld>) -> Vec<u8> {
        let original = encoded();
        let signed = Fields::read(&original).unwrap().bytes(DATA).unwrap();
        let Ok(Ipld::Map(mut fields)) = ipld::decode(DAG_CBOR, signed) else {
            panic!("the data is no map");
        };
        fields.retain(|(other, _)| other != key);
        fields.extend(value.map(|value| (key.to_owned(), value)));
        let (mut record, signed) = (Vec::new(), ipld::encode(DAG_CBOR, &Ipld::Map(fields)));
        put_bytes_field(&mut record, SIGNATURE, &[9]);
        put_bytes_field(&mut record, DATA, &signed.unwrap());
        record
    }

    fn add_copies(record: &mut Vec<u8>, value: &[u8]) {
        put_bytes_field(record, VALUE, value);
        put_bytes_field(record, VALIDITY, data().valid_until.to_string().as_bytes());
        put_varint_field(record, SEQUENCE, 7);
    }

    #[test]
    fn missing_ttl_has_default() {
        for ttl in [None, Some(Ipld::Null)] {
            let mut record = with_field("TTL", ttl);
            assert_eq!(decode(&record).unwrap().data.ttl, DEFAULT_TTL);
            add_copies(&mut record, b"/ipfs/bafkqaaa");
            assert_eq!(decode(&record).unwrap().data.ttl, DEFAULT_TTL);
            put_varint_field(&mut record, TTL, 1);
            assert!(decode(&record).unwrap_err().0.contains("version 1"));
        }
    }

    #[test]
    fn binary_cid_becomes_path() {
        for target in [
            "/ipfs/bafkqaaa",
            "/ipfs/QmWEekX7EZLUd9VXRNMRXW3LXe4F6x7mB8oPxY5XLptrBq",
            "/ipfs/bafkreih25dih6ug3xtj73vswccw423b56ilrwmnos4cbwhrceudopdp5sq",
            "/ipns/k51qzi5uqu5dlkw8pxuw9qmqayfdeh4kfebhmreauqdc6a7c3y7d5i9fi8mk9w",
        ] {
            let value = target[6..].parse::<Cid>().unwrap().to_bytes();
            let mut record = with_field("Value", Some(Ipld::Bytes(value.clone())));
            assert_eq!(decode(&record).unwrap().data.target, target);
            add_copies(&mut record, &value);
            put_varint_field(&mut record, TTL, 300_000_000_000);
            assert_eq!(decode(&record).unwrap().data.target, target);
        }
        assert!(decode(&with_field("Value", Some(Ipld::Bytes(vec![0xff])))).is_err());
    }

    #[test]
    fn negative_numbers_have_meaning_of_go() {
        let decoded = |key| decode(&with_field(key, Some(Ipld::Integer(-1)))).map(|r| r.data);
        assert_eq!(decoded("Sequence").unwrap().sequence, u64::MAX);
        assert_eq!(decoded("TTL").unwrap().ttl, Duration::ZERO);
        assert!(decoded("ValidityType").is_err());
    }

    #[test]
    fn other_fields_are_required_or_ignored() {
        for key in ["Value", "Validity", "ValidityType", "Sequence"] {
            assert!(decode(&with_field(key, None)).is_err(), "{key}");
        }
        let extended = with_field("_own", Some(Ipld::List(vec![Ipld::Bool(true)])));
        assert_eq!(decode(&extended).unwrap().data, data());
    }

    #[test]
    fn name_has_base36_form() {
        let name = "k51qzi5uqu5dlkw8pxuw9qmqayfdeh4kfebhmreauqdc6a7c3y7d5i9fi8mk9w";
        assert_eq!(format_name(&name.parse().unwrap()), name);
    }

    proptest! {
        #[test]
        fn damaged_record_never_panics(at in 0usize..200, byte: u8, len in 0usize..300) {
            let mut record = encoded();
            let at = at % record.len();
            record[at] = byte;
            record.truncate(len);
            let _ = decode(&record);
        }
    }
}
