//! Messages of the DHT.

use std::io;

use futures::{AsyncReadExt as _, AsyncWriteExt as _};
use ipfs_cluster_protocol::{
    content::protobuf::{
        ProtobufReader, Value, put_bytes_field, put_varint, put_varint_field, varint_len,
    },
    id::PeerId,
};
use ipfs_cluster_runtime::net::streams::StreamProtocol;
use libp2p::{Multiaddr, Stream};

use crate::embedded::swarm::addresses::without_last_peer;

/// Maximum size of a response in bytes. Responses of 43 KiB occur. Kubo permits 4 MiB, but a node
/// waits for thousands of responses at a time.
const RESPONSE_BYTES_MAX: usize = 512 * 1024;
/// Maximum number of addresses of a listed peer that the node reads.
const LISTED_ADDRESSES_MAX: usize = 128;
/// Maximum length of an address in bytes.
const ADDRESS_BYTES_MAX: usize = 400;
/// Type of a message with a provider record. Servers do not respond.
pub(super) const ADD_PROVIDER: u64 = 2;
/// Type of a message that requests providers and the closest servers.
pub(super) const GET_PROVIDERS: u64 = 3;
/// Type of a message that requests the closest servers.
pub(super) const FIND_NODE: u64 = 4;
/// Field of a message with a server that is close to the key.
pub(super) const CLOSER_PEERS: u64 = 8;
/// Field of a message with a provider.
pub(super) const PROVIDERS: u64 = 9;

/// Protocol of a DHT.
#[derive(Debug, Clone, Copy)]
pub(in super::super) struct DhtProtocol(&'static str);

impl StreamProtocol for DhtProtocol {
    fn name(self) -> &'static str {
        self.0
    }
}

/// Returns the protocol of the public DHT, or of the DHT for local networks.
pub(in super::super) fn protocol(is_lan: bool) -> &'static [DhtProtocol; 1] {
    match is_lan {
        true => &[DhtProtocol("/ipfs/lan/kad/1.0.0")],
        false => &[DhtProtocol("/ipfs/kad/1.0.0")],
    }
}

/// Encodes the provider of a record. Returns `None` without addresses, which servers require.
pub(super) fn provider_field(provider: &PeerId, addresses: &[Multiaddr]) -> Option<Vec<u8>> {
    let (mut peer, mut field) = (Vec::new(), Vec::new());
    put_bytes_field(&mut peer, 1, provider.as_bytes());
    for address in addresses {
        put_bytes_field(&mut peer, 2, address.as_ref());
    }
    put_bytes_field(&mut field, PROVIDERS, &peer);
    (!addresses.is_empty()).then_some(field)
}

/// Appends a message and its length. `fields` contains the encoded fields after the key.
pub(super) fn put_message(out: &mut Vec<u8>, kind: u64, key: &[u8], fields: &[u8]) {
    let len = 2 + varint_len(kind) + varint_len(key.len() as u64) + key.len() + fields.len();
    put_varint(out, len as u64);
    put_varint_field(out, 1, kind);
    put_bytes_field(out, 2, key);
    out.extend_from_slice(fields);
}

/// Returns the fields of a message with this number, up to the first invalid field.
fn bytes_fields(message: &[u8], number: u64) -> impl Iterator<Item = &[u8]> {
    let mut reader = ProtobufReader(message);
    let fields = std::iter::from_fn(move || reader.field().ok()?).fuse();
    fields.filter_map(move |field| match field {
        (field, Value::Bytes(bytes)) if field == number => Some(bytes),
        _ => None,
    })
}

/// Returns the first field of a message with this number.
pub(super) fn bytes_field(message: &[u8], number: u64) -> Option<&[u8]> {
    bytes_fields(message, number).next()
}

/// Server or provider in a response.
pub(super) struct ListedPeer<'a> {
    pub(super) id: &'a [u8],
    entry: &'a [u8],
}

/// Returns the peers in the fields of a response with this number.
pub(super) fn peers(response: &[u8], number: u64) -> impl Iterator<Item = ListedPeer<'_>> {
    bytes_fields(response, number).filter_map(|entry| {
        let id = bytes_field(entry, 1)?;
        Some(ListedPeer { id, entry })
    })
}

impl ListedPeer<'_> {
    pub(super) fn peer_id(&self) -> Option<libp2p::PeerId> {
        libp2p::PeerId::from_bytes(self.id).ok()
    }

    /// Returns the valid addresses, without the ID of the peer.
    pub(super) fn addresses(&self) -> impl Iterator<Item = Multiaddr> {
        let fields = bytes_fields(self.entry, 2).take(LISTED_ADDRESSES_MAX);
        let fields = fields.filter(|bytes| bytes.len() <= ADDRESS_BYTES_MAX);
        let addresses = fields.filter_map(|bytes| Multiaddr::try_from(bytes.to_vec()).ok());
        addresses.map(without_last_peer)
    }
}

/// Sends messages and reads one response. The caller limits the time.
pub(super) async fn exchange(stream: &mut Stream, messages: &[u8]) -> io::Result<Vec<u8>> {
    stream.write_all(messages).await?;
    stream.flush().await?;
    let len = unsigned_varint::aio::read_usize(&mut *stream).await;
    let len = len.map_err(Into::<io::Error>::into)?;
    if len > RESPONSE_BYTES_MAX {
        return Err(io::Error::other(format!("response has {len} bytes")));
    }
    // Only received bytes take memory.
    let mut response = Vec::new();
    match stream.take(len as u64).read_to_end(&mut response).await? == len {
        true => Ok(response),
        false => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_runtime::net::KeyPair;

    use super::*;

    #[test]
    fn record_has_fields_of_dht_message() {
        let peer = KeyPair::generate().peer_id();
        let address: Multiaddr = "/ip4/1.2.3.4/tcp/4001".parse().unwrap();
        let (provider, mut record) = (provider_field(&peer, &[address]).unwrap(), Vec::new());
        put_message(&mut record, ADD_PROVIDER, b"key", &provider);
        let provider_len = 2 + peer.as_bytes().len() + 2 + 8;
        let mut expected = vec![8, 2, 0x12, 3];
        expected.extend(b"key");
        expected.extend([9 << 3 | 2, u8::try_from(provider_len).unwrap()]);
        expected.extend([0x0a, u8::try_from(peer.as_bytes().len()).unwrap()]);
        expected.extend(peer.as_bytes());
        expected.extend([0x12, 8, 4, 1, 2, 3, 4, 6, 0x0f, 0xa1]);
        assert_eq!(usize::from(record[0]), expected.len());
        assert_eq!(record[1..], expected);
    }
}
