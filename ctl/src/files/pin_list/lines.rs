//! Splits the pins of a backup into lines, and checks that all have arrived.

use ipfs_cluster_protocol::limits::JSON_BODY_BYTES_MAX;
use serde::Deserialize;

use crate::client::Error;

#[derive(Debug, PartialEq, Deserialize)]
struct Line {
    cid: String,
}

/// Receiver of the chunks of a backup.
#[derive(Debug, Default)]
pub(super) struct PinLines {
    rest: Vec<u8>,
    last: Option<Line>,
    pins: u64,
}

impl PinLines {
    /// Returns the lines that a chunk completes.
    pub(super) fn push(&mut self, chunk: &[u8]) -> Result<Vec<u8>, Error> {
        let end = chunk.iter().rposition(|byte| *byte == b'\n');
        let end = end.map_or(0, |at| self.rest.len() + at + 1);
        self.rest.extend_from_slice(chunk);
        let lines = Vec::from_iter(self.rest.drain(..end));
        if self.rest.len() > JSON_BODY_BYTES_MAX * 64 {
            return Err(Error::Decode("pin too large".to_owned()));
        }
        for line in lines.split_inclusive(|byte| *byte == b'\n') {
            // A pin with many tenants has several lines in a row.
            let line = serde_json::from_slice(line).ok();
            self.pins += u64::from(line.is_none() || line != self.last);
            self.last = line;
        }
        Ok(lines)
    }

    /// Fails unless the lines are whole, and have the announced number of pins.
    pub(super) fn finish(self, announced: Option<u64>) -> Result<(), Error> {
        Err(Error::Decode(
            match announced.filter(|count| *count != self.pins) {
                Some(count) => format!("the peer has sent {} of {count} pins", self.pins),
                None if self.rest.is_empty() => return Ok(()),
                None => "the last pin is incomplete".to_owned(),
            },
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn further_lines_hide_no_missing_pin() {
        let text = b"{\"cid\":\"a\"}\n{\"cid\":\"a\"}\n{\"cid\":\"b\"}\n";
        let receive = |text: &[u8], count| {
            let mut lines = PinLines::default();
            let whole = Vec::from_iter(text.chunks(5).flat_map(|chunk| lines.push(chunk).unwrap()));
            lines.finish(Some(count)).ok().map(|()| whole)
        };
        assert_eq!(receive(text, 2), Some(text.to_vec()));
        assert_eq!(receive(text, 3), None);
        assert_eq!(receive(&text[..20], 1), None);
    }
}
