//! Stores and reads values in the DHT, such as the records of IPNS names.
//!
//! A lookup finds the closest servers, and each of them receives one request. The messages contain
//! only key and value.

use std::{io, time::Duration};

use futures::{AsyncWriteExt as _, future::join_all};
use ipfs_cluster_protocol::content::protobuf::put_bytes_field;
use libp2p::kad::PeerInfo;
use tokio::time::{Instant, timeout_at};

use super::messages;
use crate::{
    IpfsError,
    embedded::{
        Embedded,
        swarm::{IpfsSwarm, manager::Purpose},
    },
};

/// Maximum size of a value in bytes. Records of IPNS names have at most 10 KiB.
const VALUE_BYTES_MAX: usize = 16 * 1024;
/// Time limit for the lookup, including the wait for other lookups.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(90);
/// Time limit for the requests after the lookup.
const REQUESTS_TIMEOUT: Duration = Duration::from_secs(15);
/// Type of a message that stores a value.
const PUT_VALUE: u64 = 0;
/// Type of a message that requests a value.
const GET_VALUE: u64 = 1;
/// Field of a message with a record.
const RECORD: u64 = 3;

impl Embedded {
    /// Stores a value at the 20 DHT servers that are closest to its key. Returns the number of
    /// servers that confirmed it, at least 1. Takes at most 105 seconds.
    ///
    /// # Errors
    /// Returns [`IpfsError::Rejected`] if the DHT is disabled or the value exceeds 16 KiB. Returns
    /// [`IpfsError::Unreachable`] if no server confirms. Servers refuse invalid and outdated values.
    pub async fn dht_put(&self, key: Vec<u8>, value: Vec<u8>) -> Result<usize, IpfsError> {
        self.swarm.put_value(key, value).await
    }

    /// Returns the different values that the 20 closest DHT servers have for a key. The values are
    /// untrusted and have at most 16 KiB. Takes at most 105 seconds.
    pub async fn dht_get(&self, key: Vec<u8>) -> Vec<Vec<u8>> {
        self.swarm.get_values(key).await
    }
}

impl IpfsSwarm {
    async fn put_value(&self, key: Vec<u8>, value: Vec<u8>) -> Result<usize, IpfsError> {
        if !self.uses_dht {
            return Err(IpfsError::rejected("the DHT is disabled"));
        }
        if value.len() > VALUE_BYTES_MAX {
            return Err(IpfsError::Rejected(format!(
                "value has more than {VALUE_BYTES_MAX} bytes"
            )));
        }
        let mut record = Vec::new();
        put_bytes_field(&mut record, 1, &key);
        put_bytes_field(&mut record, 2, &value);
        let mut fields = Vec::new();
        put_bytes_field(&mut fields, RECORD, &record);
        let responses = self.ask_closest(PUT_VALUE, &key, &fields).await;
        // A server confirms by repeating the record.
        let stored = responses.iter().flatten().filter(|v| **v == value).count();
        match (stored, responses.len()) {
            (0, 0) => Err(IpfsError::Unreachable("not connected to the DHT".into())),
            (0, asked) => Err(IpfsError::Unreachable(format!(
                "none of {asked} DHT servers stored the value"
            ))),
            _ => Ok(stored),
        }
    }

    async fn get_values(&self, key: Vec<u8>) -> Vec<Vec<u8>> {
        let responses = self.ask_closest(GET_VALUE, &key, &[]).await;
        let mut values: Vec<_> = responses.into_iter().flatten().collect();
        values.sort_unstable();
        values.dedup();
        values
    }

    /// Sends a request to the closest servers. Returns the value in the response of each server.
    async fn ask_closest(&self, kind: u64, key: &[u8], fields: &[u8]) -> Vec<Option<Vec<u8>>> {
        if !self.uses_dht {
            return Vec::new();
        }
        let lookup = async {
            let _permit = self.lookups.values.acquire().await;
            self.closest_servers(key).await
        };
        let servers = timeout_at(Instant::now() + LOOKUP_TIMEOUT, lookup).await;
        let mut request = Vec::new();
        messages::put_message(&mut request, kind, key, fields);
        let (request, deadline) = (&request, Instant::now() + REQUESTS_TIMEOUT);
        let ask = |server: PeerInfo| async move {
            let peer = server.peer_id;
            let response = timeout_at(deadline, self.ask(server, request)).await;
            match response.map_err(io::Error::from).flatten() {
                Ok(response) => value_in(&response, key).map(<[u8]>::to_vec),
                Err(error) => {
                    tracing::debug!(%peer, %error, "failed to query DHT server");
                    None
                }
            }
        };
        join_all(servers.unwrap_or_default().servers.into_iter().map(ask)).await
    }

    async fn ask(&self, server: PeerInfo, request: &[u8]) -> io::Result<Vec<u8>> {
        let hold = self.manager.hold(server.peer_id, Purpose::Dht).await;
        let opened = self.open_dht(server, false, hold.clone()).await;
        let mut stream = opened.map_err(io::Error::other)?;
        let response = messages::exchange(&mut stream, request).await?;
        let _ = stream.close().await;
        Ok(response)
    }
}

/// Returns the value in a message, if the record has this key and an allowed size.
fn value_in<'a>(message: &'a [u8], key: &[u8]) -> Option<&'a [u8]> {
    let record = messages::bytes_field(message, RECORD)?;
    let value = messages::bytes_field(record, 2)?;
    let is_valid = messages::bytes_field(record, 1)? == key && value.len() <= VALUE_BYTES_MAX;
    is_valid.then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(key: &[u8], value: &[u8]) -> Vec<u8> {
        let (mut record, mut message) = (Vec::new(), Vec::new());
        put_bytes_field(&mut record, 1, key);
        put_bytes_field(&mut record, 2, value);
        put_bytes_field(&mut message, RECORD, &record);
        message
    }

    #[test]
    fn foreign_large_and_truncated_records_are_ignored() {
        let valid = response(b"key", b"value");
        assert_eq!(value_in(&valid, b"key"), Some(&b"value"[..]));
        assert_eq!(value_in(&valid, b"other"), None);
        let large = response(b"key", &[0; VALUE_BYTES_MAX + 1]);
        assert_eq!(value_in(&large, b"key"), None);
        assert!((0..valid.len()).all(|len| value_in(&valid[..len], b"key").is_none()));
    }
}
