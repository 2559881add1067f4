//! Messages of the DHT, for the requests that the node sends on its own streams.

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

use super::dht::RESPONSE_BYTES_MAX;

/// Type of a message with a provider record. Servers do not respond.
pub(super) const ADD_PROVIDER: u64 = 2;
/// Type of a message that requests the closest servers.
pub(super) const FIND_NODE: u64 = 4;

/// Protocol of a DHT.
#[derive(Debug, Clone, Copy)]
pub(super) struct DhtProtocol(&'static str);

impl StreamProtocol for DhtProtocol {
    fn name(self) -> &'static str {
        self.0
    }
}

/// Returns the protocol of the public DHT, or of the DHT for local networks.
pub(super) fn protocol(is_lan: bool) -> &'static [DhtProtocol; 1] {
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
    put_bytes_field(&mut field, 9, &peer);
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

/// Returns the first field of a message with this number.
pub(super) fn bytes_field(message: &[u8], number: u64) -> Option<&[u8]> {
    let mut reader = ProtobufReader(message);
    loop {
        match reader.field().ok()?? {
            (field, Value::Bytes(bytes)) if field == number => return Some(bytes),
            _ => {}
        }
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
    let mut response = vec![0; len];
    stream.read_exact(&mut response).await?;
    Ok(response)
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
