//! Decodes responses with an explicit end, see [`ipfs_cluster_protocol::api::frames`].

use bytes::{Bytes, BytesMut};
use ipfs_cluster_protocol::api::frames::{FRAME_LINE_BYTES_MAX, FrameLine};

use super::Error;

/// Decoder of the frames of one response.
#[derive(Debug, Default)]
pub(super) struct FrameDecoder {
    /// Received bytes that are not decoded yet.
    input: Bytes,
    /// Start of an incomplete line.
    line: BytesMut,
    /// Remaining bytes of the current data frame.
    data_left: usize,
    has_ended: bool,
}

impl FrameDecoder {
    /// Adds a chunk of the body, after [`Self::next_data`] has returned `None`.
    pub(super) fn push(&mut self, chunk: Bytes) {
        self.input = chunk;
    }

    /// Returns whether the server has confirmed that the response is complete.
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Returns the next data, or `None` if the decoder needs a further chunk.
    pub(super) fn next_data(&mut self) -> Result<Option<Bytes>, Error> {
        while !self.input.is_empty() && !self.has_ended {
            if self.data_left > 0 {
                let data = self.input.split_to(self.data_left.min(self.input.len()));
                self.data_left -= data.len();
                return Ok(Some(data));
            }
            let newline = self.input.iter().position(|b| *b == b'\n');
            let piece = self
                .input
                .split_to(newline.map_or(self.input.len(), |at| at + 1));
            self.line.extend_from_slice(&piece);
            if newline.is_none() && self.line.len() <= FRAME_LINE_BYTES_MAX {
                break;
            }
            let line = self.line.split();
            match line.strip_suffix(b"\n").and_then(FrameLine::parse) {
                Some(FrameLine::Data(bytes)) => self.data_left = bytes,
                Some(FrameLine::End) => self.has_ended = true,
                Some(FrameLine::Error(message)) => return Err(stream_error(message)),
                _ => return Err(Error::Decode("malformed frame".to_owned())),
            }
        }
        Ok(None)
    }
}

/// Returns the error that the server reported after the headers.
pub(super) fn stream_error(message: String) -> Error {
    Error::Api {
        code: 500,
        message,
        hint: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the data, and whether the response is complete or its error.
    fn decode(body: &str, step: usize) -> (Vec<u8>, Result<bool, String>) {
        let (mut decoder, mut all) = (FrameDecoder::default(), Vec::new());
        for chunk in body.as_bytes().chunks(step) {
            decoder.push(Bytes::copy_from_slice(chunk));
            loop {
                match decoder.next_data() {
                    Ok(Some(data)) => all.extend(data),
                    Ok(None) => break,
                    Err(error) => return (all, Err(error.to_string())),
                }
            }
        }
        (all, Ok(decoder.has_ended()))
    }

    #[test]
    fn frames_in_any_pieces_are_decoded() {
        let malformed = Err("invalid response: malformed frame".to_owned());
        for (last, result) in [
            ("end\n", Ok(true)),
            ("end", Ok(false)),
            ("error disk full\n", Err("disk full".to_owned())),
            ("data x\n", malformed),
        ] {
            let body = format!("data 4\nend\ndata 0\ndata 1\n!{last}");
            for step in 1..=body.len() {
                assert_eq!(decode(&body, step), (b"end\n!".to_vec(), result.clone()));
            }
        }
    }
}
