//! Provides the empty directory, which every new Kubo node has. Programs use it to test a node.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use ipfs_cluster_ipfs::{BlockSource, IpfsError};
use ipfs_cluster_protocol::{
    content::{DAG_PB, hash::verify, path::ContentPath},
    id::Cid,
};

const BLOCK: &[u8] = b"\x0a\x02\x08\x01";

/// Source that also has the empty directory.
#[derive(Debug)]
pub(super) struct WithEmptyDirectory(pub(super) Arc<dyn BlockSource>);

#[async_trait]
impl BlockSource for WithEmptyDirectory {
    async fn get(&self, cid: &Cid) -> Result<Bytes, IpfsError> {
        match cid.0.codec() == DAG_PB && verify(cid, BLOCK).is_ok() {
            true => Ok(Bytes::from_static(BLOCK)),
            false => self.0.get(cid).await,
        }
    }

    fn check_path(&self, path: &ContentPath) -> Result<(), IpfsError> {
        self.0.check_path(path)
    }

    async fn resolve(&self, path: &str) -> Result<Cid, IpfsError> {
        self.0.resolve(path).await
    }
}
