//! Files of an authority in the configuration directory: `tls/AUTHORITY/NAME.pem` and the account.
//!
//! Key and chain share a file, so that a crash cannot separate them. Each authority has its own
//! directory, so that certificates of a test authority do not remain in use.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use ipfs_cluster_protocol::{limits, rpc::SecretPem, time::Timestamp};
use ipfs_cluster_runtime::{
    env::{Disk, Env, SerialExecutor},
    http::certificates::Certificate,
};

const EXTENSION: &str = ".pem";

/// Certificate of the authority for one name.
#[derive(Debug, Clone)]
pub(super) struct Issued {
    pub(super) pem: SecretPem,
    pub(super) certificate: Certificate,
}

impl Issued {
    pub(super) fn parse(name: &str, pem: SecretPem) -> Result<Self, String> {
        let text = pem.0.as_bytes();
        let certificate = Certificate::from_pem(text, text).map_err(|e| e.to_string())?;
        match certificate.contains(name) {
            true => Ok(Self { pem, certificate }),
            false => Err("the certificate is for another name".to_owned()),
        }
    }

    /// Returns the time at which a third of the lifetime remains.
    pub(super) fn renew_at(&self) -> Timestamp {
        let certificate = &self.certificate;
        certificate
            .not_before
            .plus_ms(certificate.lifetime_ms() / 3 * 2)
    }
}

/// Directory of an authority. Cheap to clone.
#[derive(Clone)]
pub(super) struct Store {
    disk: Arc<dyn Disk>,
    executor: SerialExecutor,
    dir: PathBuf,
}

impl Store {
    pub(super) fn new(config_dir: &Path, authority: &str, env: &Env) -> Self {
        let name = authority
            .trim_start_matches("https://")
            .trim_end_matches("/directory");
        let name = name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "-");
        Self {
            disk: env.disk.clone(),
            executor: env.executors.serial_executor("certificates"),
            dir: config_dir.join("tls").join(name),
        }
    }

    /// Runs an operation on a path, which can be relative to the directory. Errors name the path.
    async fn run<T: Send + 'static>(
        &self,
        path: impl AsRef<Path>,
        operation: impl FnOnce(&dyn Disk, &Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (disk, path) = (self.disk.clone(), self.dir.join(path));
        let result = self.executor.run(move || {
            operation(&*disk, &path)
                .map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", path.display())))
        });
        result.await?
    }

    pub(super) async fn read(&self, file: &str) -> io::Result<Vec<u8>> {
        self.run(file, |disk, path| disk.read(path, limits::CONFIG_BYTES_MAX))
            .await
    }

    pub(super) async fn write(&self, file: &str, content: Vec<u8>) -> io::Result<()> {
        let dir = self.dir.clone();
        let written = self.run(file, move |disk, path| {
            if !disk.exists(&dir) {
                disk.create_dir_all(&dir)?;
                dir.ancestors()
                    .skip(1)
                    .take(2)
                    .try_for_each(|parent| disk.sync_dir(parent))?;
            }
            disk.write_atomic(path, &content)
        });
        written.await
    }

    pub(super) async fn remove(&self, file: &str) {
        if let Err(error) = self.run(file, |disk, path| disk.remove_file(path)).await {
            tracing::debug!(%error, "failed to remove file");
        }
    }

    /// Returns all certificates with their names. The peer replaces damaged files later.
    pub(super) async fn load(&self) -> io::Result<Vec<(String, Issued)>> {
        let entries = self.run("", |disk, dir| match disk.exists(dir) {
            true => disk.list(dir),
            false => Ok(Vec::new()),
        });
        let mut found = Vec::new();
        for entry in entries.await? {
            let Some(name) = entry.name.strip_suffix(EXTENSION) else {
                continue;
            };
            let read = self.read(&entry.name).await.map_err(|e| e.to_string());
            let pem = read.map(|bytes| SecretPem(String::from_utf8_lossy(&bytes).into_owned()));
            match pem.and_then(|pem| Issued::parse(name, pem)) {
                Ok(issued) => found.push((name.to_owned(), issued)),
                Err(error) => tracing::warn!(name, error, "failed to read stored certificate"),
            }
        }
        Ok(found)
    }
}

/// Returns the file with the certificate of a host name.
pub(super) fn certificate_file(name: &str) -> String {
    format!("{name}{EXTENSION}")
}
