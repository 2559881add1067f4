//! Files of an authority in the configuration directory: `tls/AUTHORITY/NAME.pem`, open orders, and
//! the account.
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
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

const EXTENSION: &str = ".pem";
const ORDER_EXTENSION: &str = ".order";
/// Lifetime below which Let's Encrypt recommends a renewal at half of it, in milliseconds.
const SHORT_LIFETIME_MS: u64 = 10 * 24 * 3_600_000;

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

    /// Returns the time at which a third of the lifetime remains, or half of a short one.
    pub(super) fn renew_at(&self) -> Timestamp {
        let certificate = &self.certificate;
        certificate
            .not_before
            .plus_ms(match certificate.lifetime_ms() {
                short @ ..SHORT_LIFETIME_MS => short / 2,
                long => long / 3 * 2,
            })
    }

    /// Returns a key by which later certificates are greater. A replacement can have a shorter
    /// lifetime, and then expires first.
    pub(super) fn rank(&self) -> (bool, Timestamp, Timestamp) {
        let certificate = &self.certificate;
        let is_valid = !certificate.is_expired();
        (is_valid, certificate.not_before, certificate.not_after)
    }
}

/// Order for which the authority may have issued a certificate that this peer has not stored yet.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct OpenOrder {
    pub(super) name: String,
    pub(super) url: String,
    /// Private key of the certificate.
    pub(super) key: SecretPem,
    pub(super) created: Timestamp,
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

    /// Reads a file that may be missing.
    pub(super) async fn find(&self, file: &str) -> io::Result<Option<Vec<u8>>> {
        let read = |disk: &dyn Disk, path: &Path| disk.read(path, limits::CONFIG_BYTES_MAX);
        match self.run(file, read).await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the certificate of a name, unless its file is missing or damaged.
    pub(super) async fn certificate(&self, name: &str) -> io::Result<Option<Issued>> {
        let Some(bytes) = self.find(&certificate_file(name)).await? else {
            return Ok(None);
        };
        let pem = SecretPem(String::from_utf8_lossy(&bytes).into_owned());
        let issued = Issued::parse(name, pem)
            .inspect_err(|error| tracing::warn!(name, error, "failed to read stored certificate"));
        Ok(issued.ok())
    }

    /// Returns the order in a file, unless the file is missing or damaged.
    pub(super) async fn order(&self, file: &str) -> io::Result<Option<OpenOrder>> {
        let bytes = self.find(file).await?;
        Ok(bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
    }

    /// Returns all certificates with their names, and all orders. The peer reads the other files
    /// again before it replaces them.
    pub(super) async fn load(&self) -> io::Result<(Vec<(String, Issued)>, Vec<OpenOrder>)> {
        let entries = self.run("", |disk, dir| match disk.exists(dir) {
            true => disk.list(dir),
            false => Ok(Vec::new()),
        });
        let (mut certificates, mut orders) = (Vec::new(), Vec::new());
        for entry in entries.await? {
            let read = if let Some(name) = entry.name.strip_suffix(EXTENSION) {
                let found = self.certificate(name).await;
                found.map(|found| certificates.extend(found.map(|one| (name.to_owned(), one))))
            } else if entry.name.ends_with(ORDER_EXTENSION) {
                self.order(&entry.name).await.map(|one| orders.extend(one))
            } else {
                Ok(())
            };
            if let Err(error) = read {
                tracing::warn!(%error, "failed to read stored certificate");
            }
        }
        Ok((certificates, orders))
    }
}

/// Returns the file with the order for a host name, which can be too long for a file name.
pub(super) fn order_file(name: &str) -> String {
    format!("{}{ORDER_EXTENSION}", hex::encode(Sha256::digest(name)))
}

/// Returns the file with the certificate of a host name.
pub(super) fn certificate_file(name: &str) -> String {
    format!("{name}{EXTENSION}")
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use ipfs_cluster_runtime::env::wall_clock;

    use super::*;

    pub(crate) const DAY: u64 = 24 * 3_600_000;

    /// Returns a certificate with the identifier of RFC 9773, 4.1. Days count from 1970.
    pub(crate) fn issue(first_day: u64, days: u64) -> Issued {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(["a.test".to_owned()]).unwrap();
        [params.not_before, params.not_after] = [first_day, first_day + days]
            .map(|day| (UNIX_EPOCH + Duration::from_millis(day * DAY)).into());
        params.serial_number = Some(0x8765_4321.into());
        params.use_authority_key_identifier_extension = true;
        let id = hex::decode("69885b6b87464041e1b37b847ba0ae2cde01c8d4").unwrap();
        params.key_identifier_method = rcgen::KeyIdMethod::PreSpecified(id);
        let chain = params.self_signed(&key).unwrap().pem();
        Issued::parse("a.test", SecretPem(key.serialize_pem() + &chain)).unwrap()
    }

    #[test]
    fn short_certificates_renew_at_half() {
        let days = [90, 6].map(|days| issue(0, days).renew_at().0 / DAY);
        assert_eq!(days, [60, 3]);
    }

    #[test]
    fn shorter_replacement_ranks_higher_until_expiry() {
        let today = wall_clock().0 / DAY;
        let revoked = issue(today - 10, 90).rank();
        assert!(issue(today, 45).rank() > revoked && issue(today - 9, 6).rank() < revoked);
    }
}
