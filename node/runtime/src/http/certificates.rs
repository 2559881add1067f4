//! Certificates of the servers. They can change while the servers run.

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use ipfs_cluster_protocol::{api::input::decode_file, limits, time::Timestamp};
use parking_lot::{Mutex, RwLock};
use tokio_rustls::rustls::{
    Error as TlsProtocolError,
    client::verify_server_name,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
    server::{ClientHello, ParsedCertificate, ResolvesServerCert},
    sign::CertifiedKey,
};
use yasna::{ASN1Result, BERReader, Tag, tags::TAG_UTCTIME};

use super::certificate_directory::CertificateDirectory;
use crate::env::{Disk, Env, SerialExecutor, wall_clock};

/// Chain of certificates with the key of the first one. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Certificate {
    key: Arc<CertifiedKey>,
    /// Start of the validity.
    pub not_before: Timestamp,
    /// End of the validity.
    pub not_after: Timestamp,
}

/// Error of parsing a certificate.
#[derive(Debug, thiserror::Error)]
pub enum PemError {
    /// The chain is invalid.
    #[error("{0}")]
    Chain(String),
    /// The key is invalid, or belongs to another certificate.
    #[error("{0}")]
    Key(String),
}

impl Certificate {
    /// Parses a chain and its key. Both can be in the same text.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> Result<Self, PemError> {
        let invalid =
            |e: &dyn fmt::Display| PemError::Chain(format!("invalid PEM certificate: {e}"));
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain).collect();
        let chain = chain.map_err(|e| invalid(&e))?;
        let Some(first) = chain.first() else {
            return Err(PemError::Chain("no PEM certificate found".to_owned()));
        };
        let (not_before, not_after) = validity(first).map_err(|e| invalid(&e))?;
        let key = PrivateKeyDer::from_pem_slice(key)
            .map_err(|e| PemError::Key(format!("invalid PEM key: {e}")))?;
        let key = CertifiedKey::from_der(chain, key, &ring::default_provider());
        let key = key.map_err(|error| match error {
            TlsProtocolError::InconsistentKeys(_) => {
                PemError::Key("the key belongs to another certificate".to_owned())
            }
            TlsProtocolError::InvalidCertificate(e) => invalid(&e),
            error => PemError::Key(error.to_string()),
        })?;
        Ok(Self {
            key: Arc::new(key),
            not_before,
            not_after,
        })
    }

    /// Returns whether the certificate contains a host name.
    #[must_use]
    pub fn contains(&self, name: &str) -> bool {
        let parsed = self
            .key
            .end_entity_cert()
            .and_then(ParsedCertificate::try_from);
        match (parsed, ServerName::try_from(name)) {
            (Ok(parsed), Ok(name)) => verify_server_name(&parsed, &name).is_ok(),
            _ => false,
        }
    }

    /// Returns the host names in lower case. A wildcard starts with `*.`.
    pub(super) fn names(&self) -> Vec<String> {
        let parsed = self.key.cert.first().map(webpki::EndEntityCert::try_from);
        let Some(Ok(parsed)) = parsed else {
            return Vec::new();
        };
        parsed
            .valid_dns_names()
            .map(str::to_ascii_lowercase)
            .collect()
    }

    /// Returns whether the validity has ended.
    #[must_use]
    pub fn is_expired(&self) -> bool {
        self.not_after < wall_clock()
    }

    /// Returns the length of the validity in milliseconds.
    #[must_use]
    pub fn lifetime_ms(&self) -> u64 {
        self.not_after.ms_since(self.not_before)
    }
}

/// Reads the validity of a certificate (RFC 5280, 4.1), which rustls does not expose.
fn validity(certificate: &[u8]) -> ASN1Result<(Timestamp, Timestamp)> {
    let fields = |der: &[u8]| yasna::parse_der(der, |r| r.collect_sequence_of(|r| r.read_der()));
    let signed = fields(certificate)?.into_iter().next().unwrap_or_default();
    // The serial number, the algorithm and the issuer follow the optional version.
    let is_version = |field: &Vec<u8>| {
        yasna::parse_der(field, |r| r.read_tagged(Tag::context(0), |r| r.read_u8())).is_ok()
    };
    let validity = fields(&signed)?.into_iter().skip_while(is_version).nth(3);
    yasna::parse_der(&validity.unwrap_or_default(), |reader| {
        reader.read_sequence(|times| Ok((read_time(times.next())?, read_time(times.next())?)))
    })
}

fn read_time(reader: BERReader<'_, '_>) -> ASN1Result<Timestamp> {
    let seconds = match reader.lookahead_tag()? == TAG_UTCTIME {
        true => reader.read_utctime()?.datetime().unix_timestamp(),
        false => reader.read_generalized_time()?.datetime().unix_timestamp(),
    };
    Ok(Timestamp(u64::try_from(seconds).unwrap_or(0) * 1000))
}

/// Error of loading a certificate or key.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{file}: {reason}")]
pub struct TlsError {
    file: String,
    reason: String,
}

impl TlsError {
    /// Creates an error about a file.
    pub fn new(path: &Path, reason: impl ToString) -> Self {
        Self {
            file: path.display().to_string(),
            reason: reason.to_string(),
        }
    }
}

/// Certificate in files that another program renews.
#[derive(Debug)]
pub struct CertificateFiles {
    env: Env,
    executor: SerialExecutor,
    /// File with the chain, and that with the key.
    paths: [PathBuf; 2],
    current: Mutex<Certificate>,
    error: Mutex<Option<TlsError>>,
}

impl CertificateFiles {
    /// Loads a chain of certificates and the key of the first one, both in PEM format.
    pub async fn load(env: &Env, chain: &Path, key: &Path) -> Result<Arc<Self>, TlsError> {
        let executor = env.executors.serial_executor("certificates");
        let paths = [chain, key].map(Path::to_owned);
        let current = read_files(env.disk.clone(), &executor, &paths).await?;
        Ok(Arc::new(Self {
            env: env.clone(),
            executor,
            paths,
            current: Mutex::new(current),
            error: Mutex::default(),
        }))
    }

    /// Reads the files again. If they are invalid, the former certificate stays in use.
    pub async fn reload(&self) {
        let read = read_files(self.env.disk.clone(), &self.executor, &self.paths).await;
        *self.error.lock() = read.as_ref().err().cloned();
        if let Ok(read) = read
            && read.key.cert != self.current().key.cert
        {
            tracing::info!(file = %self.path().display(), "loaded changed certificate");
            *self.current.lock() = read;
        }
    }

    /// Returns the file with the chain.
    pub fn path(&self) -> &Path {
        &self.paths[0]
    }

    /// Returns the certificate in use.
    pub fn current(&self) -> Certificate {
        self.current.lock().clone()
    }

    /// Returns the error of the last [`Self::reload`].
    pub fn error(&self) -> Option<TlsError> {
        self.error.lock().clone()
    }
}

async fn read_files(
    disk: Arc<dyn Disk>,
    executor: &SerialExecutor,
    paths: &[PathBuf; 2],
) -> Result<Certificate, TlsError> {
    let [chain, key] = paths.clone();
    let read = executor.run(move || read_pair(&*disk, &chain, &key));
    read.await.map_err(|e| TlsError::new(&paths[0], e))?
}

pub(super) fn read_pem(disk: &dyn Disk, path: &Path) -> Result<Vec<u8>, TlsError> {
    match disk.read(path, limits::CONFIG_BYTES_MAX) {
        Ok(bytes) => Ok(decode_file(&bytes).into_owned()),
        Err(error) => Err(TlsError::new(path, error)),
    }
}

pub(super) fn read_pair(
    disk: &dyn Disk,
    chain: &Path,
    key: &Path,
) -> Result<Certificate, TlsError> {
    Certificate::from_pem(&read_pem(disk, chain)?, &read_pem(disk, key)?).map_err(|error| {
        match error {
            PemError::Chain(reason) => TlsError::new(chain, reason),
            PemError::Key(reason) => TlsError::new(key, reason),
        }
    })
}

/// Certificates of a server, selected by the host name that a client requests.
#[derive(Debug, Default)]
pub struct Certificates {
    by_name: RwLock<BTreeMap<String, Certificate>>,
    /// Certificates of the operator, which take precedence.
    directory: Option<Arc<CertificateDirectory>>,
    /// Certificate for all other names.
    files: Option<Arc<CertificateFiles>>,
    /// Name whose certificate replaces missing files.
    default_name: Option<String>,
}

impl Certificates {
    /// Creates a set without certificates for single names.
    pub fn new(files: Option<Arc<CertificateFiles>>, default_name: Option<String>) -> Self {
        Self {
            by_name: RwLock::default(),
            directory: None,
            files,
            default_name,
        }
    }

    /// Prefers the certificates in a directory.
    #[must_use]
    pub fn with_directory(self, directory: Option<Arc<CertificateDirectory>>) -> Self {
        Self { directory, ..self }
    }

    /// Sets the certificate of a name in lower case. Open connections continue.
    pub fn insert(&self, name: &str, certificate: Certificate) {
        self.by_name.write().insert(name.to_owned(), certificate);
    }

    /// Removes the certificate of a name.
    pub fn remove(&self, name: &str) {
        self.by_name.write().remove(name);
    }

    /// Returns the certificate that was set for a name.
    pub fn get(&self, name: &str) -> Option<Certificate> {
        self.by_name.read().get(name).cloned()
    }

    /// Returns whether clients receive a certificate that contains the name and has not expired.
    pub fn is_valid_for(&self, name: &str) -> bool {
        self.select(name)
            .is_some_and(|found| !found.is_expired() && found.contains(name))
    }

    /// Returns the certificate that clients receive for a name, even if it is unsuitable.
    pub fn select(&self, name: &str) -> Option<Certificate> {
        let own = self
            .directory
            .as_ref()
            .and_then(|directory| directory.find(name));
        let mut expired = None;
        for found in own.into_iter().chain(self.get(name)) {
            if !found.is_expired() {
                return Some(found);
            }
            expired = Some(found);
        }
        match self.files.as_ref().map(|files| files.current()) {
            Some(general) if expired.is_none() || general.contains(name) => Some(general),
            _ => expired.or_else(|| {
                let name = self.default_name.as_ref()?;
                self.directory
                    .as_ref()
                    .and_then(|directory| directory.find(name))
                    .or_else(|| self.get(name))
            }),
        }
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.select(hello.server_name().unwrap_or_default())?.key)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use ipfs_cluster_tests::util::tls_fixture;

    use super::*;
    use crate::env::real;

    fn parse(chain: &str, key: &str) -> Result<Certificate, PemError> {
        let [chain, key] = [chain, key].map(|name| fs::read(tls_fixture(name)).unwrap());
        Certificate::from_pem(&chain, &key)
    }

    #[test]
    fn names_and_both_time_formats_are_read() {
        let certificate = parse("node.crt", "node.key").unwrap();
        assert_eq!(certificate.not_before, Timestamp(1_795_763_201_000));
        assert_eq!(certificate.lifetime_ms(), 36_500 * 86_400_000);
        assert!(certificate.contains("localhost"));
        assert!(!certificate.contains("a.localhost") && !certificate.contains(""));
    }

    #[test]
    fn errors_name_the_wrong_part() {
        assert!(matches!(
            parse("node.key", "node.crt"),
            Err(PemError::Chain(_))
        ));
        assert!(matches!(
            parse("node.crt", "node.crt"),
            Err(PemError::Key(_))
        ));
        let error = parse("node.crt", "ecdsa.key").unwrap_err();
        assert_eq!(error.to_string(), "the key belongs to another certificate");
    }

    #[test]
    fn damaged_certificates_never_panic() {
        let der = parse("node.crt", "node.key").unwrap().key.cert[0].to_vec();
        for at in 0..der.len() {
            assert!(validity(&der[..at]).is_err());
            for byte in [0, b'0', b'9', 0x80, 0xff] {
                let mut damaged = der.clone();
                damaged[at] = byte;
                let _ = validity(&damaged);
            }
        }
    }

    #[tokio::test]
    async fn renewed_certificate_needs_no_restart() {
        let dir = tempfile::tempdir().unwrap();
        let [chain, key] = ["server.crt", "server.key"].map(|name| dir.path().join(name));
        fs::copy(tls_fixture("rsa.crt"), &chain).unwrap();
        fs::copy(tls_fixture("rsa.key"), &key).unwrap();
        let files = CertificateFiles::load(&real::env(), &chain, &key)
            .await
            .unwrap();
        let certificates = Certificates::new(Some(files.clone()), None);
        let served = || certificates.select("localhost").unwrap().key.cert.clone();
        let first = served();

        fs::copy(tls_fixture("node.crt"), &chain).unwrap();
        files.reload().await;
        assert!(files.error().unwrap().to_string().contains("server.key"));
        assert!(served() == first);

        fs::copy(tls_fixture("node.key"), &key).unwrap();
        files.reload().await;
        assert!(files.error().is_none());
        assert!(served() == parse("node.crt", "node.key").unwrap().key.cert);
    }

    #[tokio::test]
    async fn files_replace_missing_and_expired_certificates() {
        let [chain, key] = ["rsa.crt", "rsa.key"].map(tls_fixture);
        let files = CertificateFiles::load(&real::env(), &chain, &key)
            .await
            .unwrap();
        let certificates = Certificates::new(Some(files.clone()), None);
        let uses_files =
            |name| certificates.select(name).unwrap().key.cert == files.current().key.cert;
        let mut own = parse("node.crt", "node.key").unwrap();
        certificates.insert("localhost", own.clone());
        assert!(!uses_files("localhost") && uses_files("other"));
        own.not_after = Timestamp(0);
        certificates.insert("localhost", own);
        assert!(uses_files("localhost"));
    }
}
