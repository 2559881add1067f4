//! Reads CAR archives from uploads.
//!
//! [`CarArchive`] verifies each block against its CID. The callers store the blocks unchanged. Only
//! the blocks of the next batch are in memory, so an archive can have any size.

use std::mem;

use ipfs_cluster_protocol::{
    content::{
        Block,
        car::{CarError, CarItem, CarReader},
        hash::verify,
        list::{EntryKind, entry_info},
    },
    id::Cid,
    limits::BLOCK_BYTES_MAX,
};

use super::{
    UploadParts,
    import::AddError,
    is_full_batch,
    multipart::{MultipartError, MultipartEvent},
};

/// Size of a section in bytes above which the length is invalid, as in Kubo.
const SECTION_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// Archive in the current part of an upload.
#[derive(Default)]
pub(super) struct CarArchive {
    reader: CarReader,
    is_complete: bool,
    pub(super) roots: Vec<Cid>,
    /// Number of the blocks.
    pub(super) blocks: u64,
    /// Size of the blocks.
    pub(super) bytes: u64,
    /// Size of the file that the root describes. 0 for other content.
    pub(super) file_size: u64,
    /// Latest block, for error messages.
    pub(super) last: Option<Cid>,
}

impl CarArchive {
    /// Reads the next blocks. Returns `None` at the end of the archive.
    pub(super) async fn next_batch(
        &mut self,
        parts: &mut UploadParts,
    ) -> Result<Option<Vec<Block>>, AddError> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while !self.is_complete && !is_full_batch(batch.len(), bytes) {
            match self.reader.next_item().map_err(section_error)? {
                Some(CarItem::Roots(roots)) => self.roots = roots,
                Some(CarItem::Block(block)) => {
                    self.check_block(&block)?;
                    bytes += block.data.len();
                    batch.push(block);
                }
                None => match parts.next().await? {
                    MultipartEvent::Data(bytes) => self.reader.push(&bytes),
                    MultipartEvent::PartEnd => {
                        mem::take(&mut self.reader).finish()?;
                        self.is_complete = true;
                    }
                    MultipartEvent::Part(_) | MultipartEvent::End => {
                        return Err(MultipartError::Truncated.into());
                    }
                },
            }
        }
        Ok(Some(batch).filter(|batch| !batch.is_empty()))
    }

    fn check_block(&mut self, block: &Block) -> Result<(), AddError> {
        if block.data.len() > BLOCK_BYTES_MAX {
            return Err(AddError::BigBlock);
        }
        self.last = Some(block.cid);
        verify(&block.cid, &block.data)?;
        self.blocks += 1;
        self.bytes += block.data.len() as u64;
        if self.roots.first() == Some(&block.cid)
            && let Ok(root) = entry_info(&block.cid, &block.data)
            && root.kind == EntryKind::File
        {
            self.file_size = root.size;
        }
        Ok(())
    }
}

fn section_error(error: CarError) -> AddError {
    match error {
        CarError::Section(bytes)
            if bytes > BLOCK_BYTES_MAX as u64 && bytes <= SECTION_BYTES_MAX =>
        {
            AddError::BigBlock
        }
        error => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::{StreamExt, stream};
    use http::{HeaderMap, header};
    use ipfs_cluster_protocol::content::{RAW, car, hash::build_cid};

    use super::{super::BATCH_BYTES, *};

    async fn batch_sizes(blocks: &[Vec<u8>]) -> Vec<usize> {
        let mut body = b"--xx\r\n\r\n".to_vec();
        body.extend(car::encode_header(&[]));
        for data in blocks {
            let cid = build_cid(1, RAW, 0x12, 32, data).unwrap();
            body.extend(car::section(&cid, data));
        }
        body.extend(b"\r\n--xx--");
        let content_type = "multipart/form-data; boundary=xx".parse().unwrap();
        let headers = HeaderMap::from_iter([(header::CONTENT_TYPE, content_type)]);
        let body = stream::iter([Ok(Bytes::from(body))]).boxed();
        let mut parts = UploadParts::from_stream(&headers, body).unwrap();
        assert!(matches!(parts.next().await, Ok(MultipartEvent::Part(_))));
        let (mut archive, mut sizes) = (CarArchive::default(), Vec::new());
        while let Some(batch) = archive.next_batch(&mut parts).await.unwrap() {
            sizes.push(batch.len());
        }
        assert_eq!(archive.blocks, blocks.len() as u64);
        sizes
    }

    #[tokio::test]
    async fn batches_are_limited_by_bytes_and_count() {
        let large = vec![7; BATCH_BYTES / 2];
        assert_eq!(batch_sizes(&vec![large; 5]).await, [2, 2, 1]);
        let many = vec![vec![7]; 8193];
        assert_eq!(batch_sizes(&many).await, [8192, 1]);
        assert!(batch_sizes(&[]).await.is_empty());
    }

    #[test]
    fn only_plausible_sections_count_as_big_blocks() {
        let over = BLOCK_BYTES_MAX as u64 + 1;
        for (bytes, is_block) in [(over, true), (SECTION_BYTES_MAX + 1, false), (0, false)] {
            let error = section_error(CarError::Section(bytes));
            assert_eq!(matches!(error, AddError::BigBlock), is_block, "{bytes}");
        }
    }
}
