//! Puts the unpins of a CID into one request, wherever they are in the list.
//!
//! The peer decides about them together: a dry run then knows whether a name stays, and the trash gets all names.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
};

use ipfs_cluster_protocol::api::bulk::FailedLine;

use super::{
    batch::{Batch, Line, NumberedLine},
    report::SentBatch,
};

/// Line of the list.
struct Unpin {
    /// Position of the first line with the same CID.
    group: usize,
    /// Number of the line in the file, or 0.
    number: u64,
    json: Result<Box<[u8]>, Box<FailedLine>>,
}

/// All lines of a list.
#[derive(Default)]
pub(super) struct Unpins {
    lines: Vec<Unpin>,
    /// Groups by the hashes of their CIDs. Equal hashes only put two CIDs into one request.
    groups: HashMap<u64, usize>,
    hasher: RandomState,
}

impl Unpins {
    /// Adds the next lines of the list.
    pub(super) fn add(&mut self, encoded: SentBatch) {
        let objects = encoded.body.split(|byte| *byte == b'\n');
        let valid = encoded.lines.into_iter().zip(objects);
        let valid = valid.map(|((number, cid), json)| (number, cid, Ok(json.into())));
        let invalid = encoded.failed.into_iter();
        let invalid = invalid.map(|line| (line.line, None, Err(Box::new(line))));
        let mut lines = Vec::from_iter(invalid.chain(valid));
        lines.sort_by_key(|(number, ..)| *number);
        for (number, cid, json) in lines {
            let position = self.lines.len();
            let group = cid.map_or(position, |cid| {
                let hash = self.hasher.hash_one(cid);
                *self.groups.entry(hash).or_insert(position)
            });
            self.lines.push(Unpin {
                group,
                number,
                json,
            });
        }
    }

    /// Returns the requests, with the CIDs in the order of their first lines.
    pub(super) fn into_batches(mut self) -> impl Iterator<Item = Batch> {
        self.lines.sort_by_key(|line| line.group);
        let expected = self.lines.len() as u64;
        let (mut lines, mut group) = (self.lines.into_iter().peekable(), None);
        std::iter::from_fn(move || {
            let mut batch = Batch::default();
            batch.has_earlier_cid = group == Some(lines.peek()?.group);
            batch.expected = expected;
            while let Some(line) = lines.next_if(|line| {
                // A request has a limit, also for the lines of one CID.
                !batch.is_full(1 + usize::from(group == Some(line.group)))
            }) {
                if group.replace(line.group) != Some(line.group) {
                    batch.last_line = line.number;
                }
                match line.json {
                    Ok(json) => batch.push(NumberedLine {
                        number: line.number,
                        cid: None,
                        line: Line::Json(json.into()),
                    }),
                    Err(failed) => batch.failed.push(*failed),
                }
            }
            Some(batch)
        })
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_tests::stubs::cid;

    use super::{super::batch::BATCH_LINES_MAX, *};

    /// Returns the requests for a list with these CIDs.
    fn batches(cids: impl Iterator<Item = u32>) -> Vec<Batch> {
        let lines = Vec::from_iter((1..).zip(cids.map(|n| Some(cid(n)))));
        let mut unpins = Unpins::default();
        for lines in lines.chunks(BATCH_LINES_MAX) {
            unpins.add(SentBatch {
                body: b"{}\n".repeat(lines.len()),
                lines: lines.to_vec(),
                ..SentBatch::default()
            });
        }
        unpins.into_batches().collect()
    }

    #[test]
    fn distant_lines_of_a_cid_share_a_request() {
        let all = batches((1..=12_000).chain([4999, 1, 4999]));
        let numbers = Vec::from_iter(all[0].lines.iter().map(|line| line.number));
        assert_eq!(numbers[..3], [1, 12_002, 2]);
        assert_eq!(numbers[4999..], [4999, 12_001, 12_003]);
        let ends = Vec::from_iter(all.iter().map(|b| (b.last_line, b.has_earlier_cid)));
        assert_eq!(ends, [(4999, false), (9999, false), (12_000, false)]);
    }

    #[test]
    fn lines_of_a_cid_beyond_the_limit_wait_for_the_earlier_ones() {
        let all = batches(std::iter::repeat_n(1, 2 * BATCH_LINES_MAX + 1));
        let sizes = Vec::from_iter(all.iter().map(|b| (b.lines.len(), b.has_earlier_cid)));
        assert_eq!(sizes, [(2 * BATCH_LINES_MAX, false), (1, true)]);
    }
}
