//! Passes the results of an upload to the response.

use bytes::Bytes;
use ipfs_cluster_control::cluster::add::SingleCopy;
use ipfs_cluster_protocol::api::add::AddedOutput;
use tokio::sync::mpsc;

use super::{PENDING_OUTPUTS_MAX, UploadApi, import::AddError};

/// Maximum size in bytes of the lines that wait for the end of an upload.
pub(super) const HELD_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Destination of the results.
pub(super) enum OutputTarget<'a> {
    /// Lines that the client receives during the upload.
    Stream(mpsc::Sender<Result<Bytes, String>>),
    /// Lines that the client receives after the upload, without the progress.
    Lines(&'a mut Vec<Bytes>),
    /// Items of an array.
    Array(&'a mut Vec<AddedOutput>),
}

/// Receiver of the results. Keeps the latest result, because the last one carries the warning.
pub(super) struct OutputSink<'a> {
    target: OutputTarget<'a>,
    api: UploadApi,
    latest: Option<AddedOutput>,
    held_bytes: usize,
}

impl<'a> OutputSink<'a> {
    pub(super) fn new(target: OutputTarget<'a>, api: UploadApi) -> Self {
        Self {
            target,
            api,
            latest: None,
            held_bytes: 0,
        }
    }

    pub(super) async fn put(&mut self, output: AddedOutput) -> Result<(), AddError> {
        self.flush().await?;
        if output.cid.is_none() {
            return self.send(output).await;
        }
        self.latest = Some(output);
        Ok(())
    }

    /// Adds a warning to those of the latest result.
    pub(super) fn warn(&mut self, text: &str) {
        if let Some(AddedOutput { warning, .. }) = &mut self.latest {
            if !warning.is_empty() {
                warning.push_str("; ");
            }
            warning.push_str(text);
        }
    }

    /// Makes the latest result name the only peer with the content.
    pub(super) fn warn_of_single_copy(&mut self, single_copy: &SingleCopy) {
        self.warn(&single_copy.to_string());
        if let Some(latest) = self.latest.as_mut().filter(|o| !o.allocations.is_empty()) {
            latest.allocations = vec![single_copy.peer.clone()];
        }
    }

    /// Passes on the latest result.
    pub(super) async fn flush(&mut self) -> Result<(), AddError> {
        match self.latest.take() {
            Some(output) => self.send(output).await,
            None => Ok(()),
        }
    }

    async fn send(&mut self, output: AddedOutput) -> Result<(), AddError> {
        let api = self.api;
        let line = |output| api.line(output).map_err(AddError::Serialize);
        match &mut self.target {
            OutputTarget::Stream(lines) => {
                let sent = lines.send(Ok(line(&output)?.into())).await;
                sent.map_err(|_| AddError::ClientGone)?;
            }
            OutputTarget::Lines(_) if output.cid.is_none() => {}
            OutputTarget::Lines(lines) => {
                let line = line(&output)?.into_boxed_slice();
                self.held_bytes += line.len();
                if self.held_bytes > HELD_BYTES_MAX {
                    return Err(AddError::TooManyHeldOutputs);
                }
                lines.push(line.into());
            }
            OutputTarget::Array(outputs) if outputs.len() >= PENDING_OUTPUTS_MAX => {
                return Err(AddError::TooManyOutputs);
            }
            OutputTarget::Array(outputs) => outputs.push(output),
        }
        Ok(())
    }
}
