//! File `names.key`: the secrets that encrypt the keys of names, one in each line.
//!
//! The secrets are independent of the cluster secret, so its rotation loses no key. They never
//! enter the log, a snapshot or a backup.
//!
//! **Invariant:** the peer only adds lines, and never replaces a file that it cannot read.

use crate::causes::Step;
use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use ipfs_cluster_protocol::{
    api::input::{clean_value, decode_file},
    id::PeerId,
    limits::CONFIG_BYTES_MAX,
    name::SealingSecret,
};
use ipfs_cluster_runtime::env::{Disk, Env, SerialExecutor};
use parking_lot::Mutex;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

/// Name of the file in the configuration directory.
const FILE: &str = "names.key";
/// Maximum number of secrets.
const SECRETS_MAX: usize = 64;
/// Returns the next step if no peer can decrypt a key.
pub(super) fn restore_file() -> Step {
    Step::either(
        "add the saved lines to names.key in the configuration directory of one peer",
        "import the key again: ipfs-cluster-ctl key import",
    )
}

/// Secrets of this peer.
pub(crate) struct Keyring {
    disk: Arc<dyn Disk>,
    executor: SerialExecutor,
    path: PathBuf,
    /// Content of the file at the last access.
    secrets: Arc<Mutex<Vec<SealingSecret>>>,
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Keyring").field(&self.path).finish()
    }
}

fn cipher(secret: &SealingSecret) -> Option<LessSafeKey> {
    let key = UnboundKey::new(&CHACHA20_POLY1305, &secret.0);
    key.ok().map(LessSafeKey::new)
}

/// Encrypts the private key of a name. The result starts with the nonce.
pub(super) fn seal(secret: &SealingSecret, id: &PeerId, private_key: &[u8]) -> Option<Vec<u8>> {
    let (nonce, mut text): ([u8; NONCE_LEN], _) = (rand::random(), private_key.to_vec());
    let (unique, name) = (
        Nonce::assume_unique_for_key(nonce),
        Aad::from(id.as_bytes()),
    );
    let sealed = cipher(secret)?.seal_in_place_append_tag(unique, name, &mut text);
    sealed.ok().map(|()| [&nonce[..], &text].concat())
}

fn parse(file: &[u8]) -> Result<Vec<SealingSecret>, String> {
    let text = decode_file(file);
    let text = String::from_utf8_lossy(&text);
    let lines = (1..).zip(text.lines().map(clean_value));
    let secret = |(number, line): (u32, &str)| {
        let bytes = hex::decode(line).unwrap_or_default();
        let secret = bytes.try_into().map(SealingSecret);
        secret.map_err(|_| format!("line {number} does not consist of 64 hexadecimal digits"))
    };
    lines.filter(|(_, l)| !l.is_empty()).map(secret).collect()
}

/// Adds the missing secrets to the file, and returns its content.
fn extend_file(
    disk: &dyn Disk,
    path: &Path,
    secrets: impl Iterator<Item = SealingSecret>,
) -> Result<Vec<SealingSecret>, String> {
    let mut all = match disk.exists(path) {
        true => parse(
            &disk
                .read(path, CONFIG_BYTES_MAX)
                .map_err(|e| e.to_string())?,
        )?,
        false => Vec::new(),
    };
    let stored = all.len();
    for secret in secrets {
        if !all.contains(&secret) {
            all.push(secret);
        }
        if all.len() > SECRETS_MAX {
            return Err(format!("more than {SECRETS_MAX} secrets"));
        }
    }
    if all.len() > stored {
        let text: String = all.iter().map(|s| hex::encode(s.0) + "\n").collect();
        let written = disk.write_atomic(path, text.as_bytes());
        written.map_err(|e| e.to_string())?;
    }
    Ok(all)
}

impl Keyring {
    pub(super) fn new(config_dir: &Path, env: &Env) -> Self {
        Self {
            disk: env.disk.clone(),
            executor: env.executors.serial_executor("names"),
            path: config_dir.join(FILE),
            secrets: Arc::default(),
        }
    }

    /// Reads the file and adds secrets. Returns all secrets, which are then durable.
    pub(crate) async fn merge(
        &self,
        new: Vec<SealingSecret>,
    ) -> Result<Vec<SealingSecret>, String> {
        let (disk, path, secrets) = (self.disk.clone(), self.path.clone(), self.secrets.clone());
        let merged = self.executor.run(move || {
            let known = secrets.lock().clone();
            let all = extend_file(&*disk, &path, known.into_iter().chain(new))?;
            secrets.lock().clone_from(&all);
            Ok(all)
        });
        let merged = merged.await.unwrap_or_else(|e| Err(e.to_string()));
        merged.map_err(|cause| format!("failed to use {}: {cause}", self.path.display()))
    }

    /// Returns the secret for new keys.
    pub(super) fn first(&self) -> Option<SealingSecret> {
        self.secrets.lock().first().cloned()
    }

    /// Decrypts the private key of a name. Returns `None` if the secret is missing.
    pub(super) fn open(&self, id: &PeerId, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, text) = sealed.split_first_chunk()?;
        self.secrets.lock().iter().find_map(|secret| {
            let (nonce, name) = (Nonce::assume_unique_for_key(*nonce), id.as_bytes());
            let mut text = text.to_vec();
            let opened = cipher(secret)?.open_in_place(nonce, Aad::from(name), &mut text);
            opened.ok().map(|key| key.to_vec())
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use ipfs_cluster_runtime::env::real;
    use ipfs_cluster_tests::stubs::peer;

    use super::*;

    #[tokio::test]
    async fn key_opens_only_with_secret_and_name() {
        let dir = tempfile::tempdir().unwrap();
        let keyring = Keyring::new(dir.path(), &real::env());
        let (one, two) = (SealingSecret([1; 32]), SealingSecret([0xab; 32]));
        let sealed = seal(&two, &peer(1), b"private").unwrap();
        keyring.merge(vec![one.clone()]).await.unwrap();
        assert_eq!(keyring.open(&peer(1), &sealed), None);

        let saved = format!("\u{feff}\r\n{} \r\n", "AB".repeat(32));
        fs::write(dir.path().join(FILE), saved).unwrap();
        assert_eq!(keyring.merge(vec![]).await.unwrap(), [two, one]);
        assert_eq!(keyring.open(&peer(1), &sealed).unwrap(), b"private");
        assert_eq!(keyring.open(&peer(2), &sealed), None);
    }

    #[tokio::test]
    async fn damaged_file_is_named_and_kept() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(FILE), "abc").unwrap();
        let keyring = Keyring::new(dir.path(), &real::env());
        let error = keyring.merge(vec![SealingSecret([1; 32])]).await;
        assert!(error.unwrap_err().contains("names.key: line 1"));
        assert_eq!(fs::read(dir.path().join(FILE)).unwrap(), b"abc");
    }
}
