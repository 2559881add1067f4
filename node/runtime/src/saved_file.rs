//! Small files that a peer can start without.

use std::{fmt, io, path::PathBuf, sync::Arc};

use ipfs_cluster_protocol::codec::Format;
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};

use crate::env::{Disk, Env, SerialExecutor};

const FORMAT: Format = Format(1);
/// Maximum size of a file in bytes.
const BYTES_MAX: usize = 4 * 1024 * 1024;

/// File with one value.
pub struct SavedFile<T> {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    executor: SerialExecutor,
    /// Content of the file. `None` during a write and after a failed one.
    saved: Mutex<Option<T>>,
}

impl<T> fmt::Debug for SavedFile<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SavedFile").field(&self.path).finish()
    }
}

impl<T: Clone + Default + PartialEq + Serialize + DeserializeOwned> SavedFile<T> {
    /// Reads the file. A missing or damaged file has the default value.
    pub async fn open(path: PathBuf, executor: &str, env: &Env) -> (Self, T) {
        let (file, loaded) = Self::try_open(path, executor, env).await;
        let value = loaded.unwrap_or_else(|error| {
            tracing::warn!(path = %file.path.display(), %error, "ignored unreadable file");
            T::default()
        });
        (file, value)
    }

    /// Like [`Self::open`], with the error of a damaged file.
    #[doc(hidden)]
    pub async fn try_open(path: PathBuf, executor: &str, env: &Env) -> (Self, io::Result<T>) {
        let executor = env.executors.serial_executor(executor);
        let (disk, file) = (env.disk.clone(), path.clone());
        let read = executor.run(move || match disk.exists(&file) {
            true => disk.read(&file, BYTES_MAX as u64).map(Some),
            false => Ok(None),
        });
        let decode = |bytes: Vec<u8>| FORMAT.decode(&bytes, BYTES_MAX).map_err(io::Error::other);
        let bytes = read.await.map_err(io::Error::from).flatten();
        let loaded = bytes.and_then(|bytes| bytes.map(decode).transpose());
        let loaded = loaded.map(Option::<T>::unwrap_or_default);
        let file = Self {
            disk: env.disk.clone(),
            path,
            executor,
            saved: Mutex::new(Some(loaded.as_ref().cloned().unwrap_or_default())),
        };
        (file, loaded)
    }

    /// Returns whether the last write has succeeded.
    #[doc(hidden)]
    pub fn is_saved(&self) -> bool {
        self.saved.lock().is_some()
    }

    /// Replaces the content of the file. Returns false if the content is the same.
    pub async fn save(&self, value: T) -> bool {
        if self.saved.lock().as_ref() == Some(&value) {
            return false;
        }
        self.write(value).await;
        true
    }

    /// Like [`Self::save`], also if the content is the same.
    #[doc(hidden)]
    pub async fn write(&self, value: T) {
        let has_failed = self.saved.lock().take().is_none();
        let (disk, path) = (self.disk.clone(), self.path.clone());
        let bytes = FORMAT.encode(&value);
        let written = self.executor.run(move || disk.write_atomic(&path, &bytes));
        match written.await.map_err(io::Error::from).flatten() {
            Ok(()) => *self.saved.lock() = Some(value),
            Err(_) if has_failed => {}
            Err(error) => {
                tracing::warn!(path = %self.path.display(), %error, "failed to write file");
            }
        }
    }
}
