//! Certificates for many domains in one directory, as certbot, acme.sh, lego and Kubernetes store them.
//!
//! The names within a certificate decide its use. File names only connect a chain with its key.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::RwLock;

use super::certificates::{Certificate, TlsError, read_pair, read_pem};
use crate::env::{Disk, Env, SerialExecutor};

/// Ends of the names of a chain and of its key. The first pair that exists for a key counts.
const PAIRS: [(&str, &str); 8] = [
    ("fullchain.pem", "privkey.pem"),
    ("fullchain.pem", "key.pem"),
    ("cert.pem", "privkey.pem"),
    ("cert.pem", "key.pem"),
    (".pem", "-key.pem"),
    (".crt", ".key"),
    (".cer", ".key"),
    (".pem", ".key"),
];

/// Maximum number of entries that are read of a directory.
const ENTRIES_MAX: usize = 100_000;

/// Results by the file with the chain.
type Loaded = BTreeMap<PathBuf, Result<Certificate, TlsError>>;

/// Certificates in a directory and its subdirectories, which other programs renew.
#[derive(Debug)]
pub struct CertificateDirectory {
    env: Env,
    executor: SerialExecutor,
    path: PathBuf,
    content: RwLock<Content>,
}

#[derive(Debug, Default)]
struct Content {
    by_file: BTreeMap<PathBuf, Certificate>,
    /// Certificate with the latest expiry for each name or wildcard.
    by_name: BTreeMap<String, Certificate>,
    error: Option<TlsError>,
}

impl CertificateDirectory {
    /// Reads a directory. An invalid file only causes an [error](Self::error), so the other domains work.
    pub async fn load(env: &Env, path: &Path) -> Result<Arc<Self>, TlsError> {
        let directory = Self {
            env: env.clone(),
            executor: env.executors.serial_executor("certificates"),
            path: path.to_owned(),
            content: RwLock::default(),
        };
        directory.update(directory.read().await?);
        Ok(Arc::new(directory))
    }

    /// Reads the directory again. If a file has become invalid, its former certificate stays in use.
    pub async fn reload(&self) {
        match self.read().await {
            Ok(loaded) => self.update(loaded),
            Err(error) => self.content.write().error = Some(error),
        }
    }

    async fn read(&self) -> Result<Loaded, TlsError> {
        let (disk, path) = (self.env.disk.clone(), self.path.clone());
        let read = self
            .executor
            .run(move || read_directory(&*disk, &path, true));
        read.await.map_err(|e| TlsError::new(&self.path, e))?
    }

    fn update(&self, loaded: Loaded) {
        let mut new = Content::default();
        for (file, result) in loaded {
            match result {
                Ok(certificate) => drop(new.by_file.insert(file, certificate)),
                Err(error) => {
                    let old = self.content.read();
                    let former = old.by_file.iter().filter(|(old, _)| old.starts_with(&file));
                    new.by_file
                        .extend(former.map(|(file, old)| (file.clone(), old.clone())));
                    new.error.get_or_insert(error);
                }
            }
        }
        let mut all = Vec::from_iter(new.by_file.values());
        all.sort_by_key(|certificate| certificate.not_after);
        for certificate in all {
            let names = certificate.names().into_iter();
            new.by_name
                .extend(names.map(|name| (name, certificate.clone())));
        }
        *self.content.write() = new;
    }

    /// Returns the certificate for a host name in lower case. A valid one precedes an expired one.
    pub fn find(&self, name: &str) -> Option<Certificate> {
        let by_name = &self.content.read().by_name;
        let wildcard = name
            .split_once('.')
            .and_then(|(_, parent)| by_name.get(&format!("*.{parent}")));
        let found = by_name.get(name).into_iter().chain(wildcard);
        found.min_by_key(|found| found.is_expired()).cloned()
    }

    /// Returns the number of the certificates.
    pub fn count(&self) -> usize {
        self.content.read().by_file.len()
    }

    /// Returns the first error of the last reading.
    pub fn error(&self) -> Option<TlsError> {
        self.content.read().error.clone()
    }
}

/// Returns the chain that belongs to the file with a key.
fn chain_of(key: &str, names: &[String]) -> Option<String> {
    let paired = PAIRS
        .iter()
        .filter_map(|(chain, end)| Some(format!("{}{chain}", key.strip_suffix(end)?)));
    // The file of acme.sh with the name of the key lacks the intermediate certificates.
    let whole = key.strip_suffix(".key").map(|_| "fullchain.cer".to_owned());
    whole
        .into_iter()
        .chain(paired)
        .find(|chain| names.binary_search(chain).is_ok())
}

fn read_directory(disk: &dyn Disk, dir: &Path, is_top: bool) -> Result<Loaded, TlsError> {
    let entries = disk
        .list(dir)
        .map_err(|e| TlsError::new(dir, e))?
        .into_iter()
        .take(ENTRIES_MAX);
    // Kubernetes keeps further copies in hidden directories.
    let names = Vec::from_iter(
        entries
            .map(|entry| entry.name)
            .filter(|name| !name.starts_with('.')),
    );
    let mut loaded = Loaded::new();
    for name in &names {
        let path = dir.join(name);
        if let Some(chain) = chain_of(name, &names).map(|chain| dir.join(chain)) {
            loaded.insert(chain.clone(), read_pair(disk, &chain, &path));
        } else if is_top && disk.exists(&path.join(".")) {
            match read_directory(disk, &path, false) {
                Ok(below) => loaded.extend(below),
                Err(error) => drop(loaded.insert(path, Err(error))),
            }
        } else if path
            .extension()
            .is_some_and(|end| end == "pem" || end == "key")
            && !loaded.contains_key(&path)
        {
            let has_key =
                |text: Vec<u8>| String::from_utf8_lossy(&text).contains("PRIVATE KEY-----");
            if read_pem(disk, &path).map_or(true, has_key) {
                loaded.insert(path.clone(), read_pair(disk, &path, &path));
            }
        }
    }
    Ok(loaded)
}
