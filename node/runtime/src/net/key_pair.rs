//! Key pair of a peer, and conversions between the peer IDs of `protocol` and libp2p.

use std::fmt;

use ipfs_cluster_protocol::{
    api::input::decode_file,
    content::protobuf::{put_bytes_field, put_varint_field},
    id::PeerId,
};
use libp2p::identity::{KeyType, Keypair, PublicKey};
use tokio_rustls::rustls::pki_types::{PrivatePkcs8KeyDer, pem::PemObject};

/// Object identifier of Ed25519 keys.
const ED25519: [u64; 4] = [1, 3, 101, 112];

/// Error of decoding a private key.
#[derive(Debug, Clone, thiserror::Error)]
#[error("not a private key in libp2p's protobuf format: {reason}")]
pub struct InvalidKey {
    /// Cause, without the key.
    pub reason: String,
}

/// Private key of a peer with its public key. `Debug` prints only the peer ID.
#[derive(Clone)]
pub struct KeyPair(Keypair);

impl fmt::Debug for KeyPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("KeyPair").field(&self.peer_id()).finish()
    }
}

impl KeyPair {
    /// Generates an Ed25519 key.
    #[must_use]
    pub fn generate() -> Self {
        Self(Keypair::generate_ed25519())
    }

    /// Decodes an Ed25519 or RSA key in libp2p's protobuf format.
    pub fn from_protobuf(private_key: &[u8]) -> Result<Self, InvalidKey> {
        let decoded = Keypair::from_protobuf_encoding(private_key);
        let reason = match decoded {
            Ok(key) if matches!(key.key_type(), KeyType::Ed25519 | KeyType::RSA) => {
                return Ok(Self(key));
            }
            // Members of earlier versions could not use such a key.
            Ok(key) => format!("keys of the type {} are not supported", key.key_type()),
            Err(e) => e.to_string(),
        };
        Err(InvalidKey { reason })
    }

    /// Encodes an Ed25519 key in libp2p's protobuf format. Returns `None` for other keys.
    #[must_use]
    pub fn to_protobuf(&self) -> Option<Vec<u8>> {
        self.0.to_protobuf_encoding().ok()
    }

    /// Returns the peer ID of this key.
    #[must_use]
    pub fn peer_id(&self) -> PeerId {
        from_libp2p_id(&self.0.public().to_peer_id()).expect("the ID of a key is valid")
    }

    /// Signs a message.
    #[must_use]
    pub fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        self.0.sign(message).ok()
    }

    /// Returns the encoded public key, unless the peer ID contains it.
    #[must_use]
    pub fn separate_public_key(&self) -> Option<Vec<u8>> {
        let is_separate = inline_public_key(&self.peer_id()).is_none();
        is_separate.then(|| self.0.public().encode_protobuf())
    }

    pub fn keypair(&self) -> &Keypair {
        &self.0
    }
}

fn inline_public_key(id: &PeerId) -> Option<&[u8]> {
    id.as_bytes().strip_prefix(&[0])?.get(1..)
}

/// Checks that the key of an ID has signed a message. RSA and ECDSA need the public key.
pub fn verify_signature(
    id: &PeerId,
    public_key: Option<&[u8]>,
    message: &[u8],
    signature: &[u8],
) -> Result<(), String> {
    let key = public_key.or(inline_public_key(id));
    let key = PublicKey::try_decode_protobuf(key.ok_or("the public key is missing")?);
    let key = key.map_err(|_| "the public key is invalid")?;
    match key.to_peer_id() == to_libp2p_id(id) && key.verify(message, signature) {
        true => Ok(()),
        false => Err("the signature does not belong to the name".to_owned()),
    }
}

/// Converts a private key in libp2p's protobuf format or in PEM with PKCS #8 to the first format.
pub fn private_key_from_file(file: &[u8]) -> Result<Vec<u8>, String> {
    let key = match PrivatePkcs8KeyDer::from_pem_slice(&decode_file(file)) {
        Ok(der) => from_pkcs8(der.secret_pkcs8_der()),
        Err(_) => Some(file.to_vec()),
    };
    let valid = key.filter(|key| KeyPair::from_protobuf(key).is_ok());
    valid.ok_or_else(|| {
        "invalid key: use an unchanged file of `ipfs key export`, or an unencrypted PEM file with \
         Ed25519 or RSA"
            .to_owned()
    })
}

fn from_pkcs8(der: &[u8]) -> Option<Vec<u8>> {
    let parts = yasna::parse_der(der, |reader| {
        reader.read_sequence(|fields| {
            fields.next().read_u8()?;
            let algorithm = fields.next().read_sequence(|algorithm| {
                let id = algorithm.next().read_oid()?;
                algorithm.read_optional(|parameters| parameters.read_der())?;
                Ok(id)
            })?;
            let key = fields.next().read_bytes()?;
            while fields.read_optional(|field| field.read_der())?.is_some() {}
            Ok((algorithm, key))
        })
    });
    let (algorithm, key) = parts.ok()?;
    if *algorithm.components() == ED25519 {
        let seed = yasna::parse_der(&key, |reader| reader.read_bytes()).ok()?;
        return KeyPair(Keypair::ed25519_from_bytes(seed).ok()?).to_protobuf();
    }
    // The type 0 stands for RSA. The caller rejects other keys.
    let mut encoded = Vec::new();
    put_varint_field(&mut encoded, 1, 0);
    put_bytes_field(&mut encoded, 2, &key);
    Some(encoded)
}

/// Returns `None` for IDs that no key has. libp2p accepts such IDs in messages.
pub fn from_libp2p_id(peer: &libp2p::PeerId) -> Option<PeerId> {
    PeerId::from_bytes(&peer.to_bytes()).ok()
}

pub fn to_libp2p_id(peer: &PeerId) -> libp2p::PeerId {
    libp2p::PeerId::from_bytes(peer.as_bytes()).expect("PeerId is always valid")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signatures_of_all_key_types_are_verified() {
        for key in [Keypair::generate_secp256k1(), Keypair::generate_ecdsa()] {
            let (encoded, key) = (key.to_protobuf_encoding().unwrap(), KeyPair(key));
            let (public, signature) = (key.separate_public_key(), key.sign(b"text").unwrap());
            verify_signature(&key.peer_id(), public.as_deref(), b"text", &signature).unwrap();
            assert!(KeyPair::from_protobuf(&encoded).is_err());
        }
    }

    #[test]
    fn key_pair_survives_protobuf_round_trip() {
        let key_pair = KeyPair::generate();
        let peer = key_pair.peer_id();
        let again = KeyPair::from_protobuf(&key_pair.to_protobuf().unwrap()).unwrap();
        assert_eq!(again.peer_id(), peer);
        assert_eq!(from_libp2p_id(&to_libp2p_id(&peer)), Some(peer));
    }

    #[test]
    fn invalid_key_is_refused_and_debug_hides_secret() {
        assert!(KeyPair::from_protobuf(&[1, 2, 3]).is_err());
        let key_pair = KeyPair::generate();
        let expected = format!("KeyPair({:?})", key_pair.peer_id());
        assert_eq!(format!("{key_pair:?}"), expected);
    }
}
