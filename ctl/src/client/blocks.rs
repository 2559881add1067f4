//! API call that reads many blocks.

use bytes::BytesMut;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::{
    api::blocks::{BlockResult, take_frame},
    id::Cid,
};

use super::{error::Error, http::Client};

impl Client {
    /// Reads blocks from the IPFS nodes of the cluster. The stream has an item for each CID, in their
    /// order, or ends with an error. The caller verifies the blocks. Peers before version 0.4.0
    /// respond with status 404.
    pub async fn blocks(
        &self,
        cids: &[Cid],
    ) -> Result<impl Stream<Item = Result<BlockResult, Error>> + Send + use<>, Error> {
        let response = self.post_json("/ipfs/blocks", &cids).await?;
        let state = (response.into_chunks().boxed(), BytesMut::new(), cids.len());
        Ok(stream::try_unfold(
            state,
            async |(mut chunks, mut buffer, left)| loop {
                if left > 0
                    && let Some(block) = take_frame(&mut buffer).map_err(Error::Decode)?
                {
                    return Ok(Some((block, (chunks, buffer, left - 1))));
                }
                match (chunks.try_next().await?, left) {
                    (None, 0) => return Ok(None),
                    (Some(chunk), 1..) => buffer.extend_from_slice(&chunk),
                    _ => return Err(Error::Decode("wrong number of blocks".to_owned())),
                }
            },
        ))
    }
}
