//! Files for data that exceeds the memory. They have no names, so they end with their handles.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::env::{DiskFile, Env, OpenMode, RESERVE_BYTES, SerialExecutor};

/// Directory for such files.
#[derive(Debug, Clone)]
pub struct Scratch {
    env: Env,
    dir: PathBuf,
}

/// File that consists of parts. Its methods block.
#[derive(Debug)]
pub struct ScratchFile {
    place: Scratch,
    file: Arc<dyn DiskFile>,
}

/// Unread rest of a part.
#[derive(Debug)]
pub struct ScratchPart {
    file: Arc<dyn DiskFile>,
    at: u64,
    left: usize,
}

impl Scratch {
    #[must_use]
    pub fn new(env: &Env, dir: &Path) -> Self {
        Self {
            env: env.clone(),
            dir: dir.to_owned(),
        }
    }

    /// Returns a new file, and an executor for its methods.
    pub async fn create(&self) -> io::Result<(Arc<ScratchFile>, SerialExecutor)> {
        let (place, executor) = (self.clone(), self.env.executors.serial_executor("scratch"));
        let file = executor.run(move || {
            let path = place
                .dir
                .join(format!("scratch-{:x}", rand::random::<u64>()));
            let file = place.env.disk.open(&path, OpenMode::CreateNew)?;
            place
                .env
                .disk
                .remove_file(&path)
                .map(|()| ScratchFile { place, file })
        });
        Ok((file.await??.into(), executor))
    }
}

impl ScratchFile {
    pub fn append(&self, bytes: &[u8]) -> io::Result<ScratchPart> {
        if self.place.env.disk.free_space(&self.place.dir)? < RESERVE_BYTES + bytes.len() as u64 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let at = self.file.len()?;
        self.file.write_at(at, bytes)?;
        Ok(ScratchPart {
            file: self.file.clone(),
            at,
            left: bytes.len(),
        })
    }
}

impl io::Read for ScratchPart {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let len = out.len().min(self.left);
        if self.file.read_at(self.at, &mut out[..len])? < len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        (self.at, self.left) = (self.at + len as u64, self.left - len);
        Ok(len)
    }
}
