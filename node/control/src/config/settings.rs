//! Values that a program sets for keys of `service.json`.

use std::{fmt, path::Path};

use ipfs_cluster_runtime::env::Disk;
use serde_json::Value;

use super::{
    ConfigError, EnvVars, LoadedConfig,
    document::Document,
    init::{self, InitOptions, InitResult, IpfsKind},
};

/// Values by the paths of their keys, such as `cluster.peername`. Later values replace earlier ones.
#[derive(Clone, Default)]
pub struct Settings(Vec<(String, Value)>);

impl fmt::Debug for Settings {
    /// Omits the values, which can be secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = self.0.iter().map(|(key, _)| key);
        f.debug_list().entries(keys).finish()
    }
}

impl Settings {
    /// Sets a key or a section. `null` restores the default of a key, and removes a section.
    pub fn set(&mut self, path: &str, value: impl Into<Value>) {
        self.0.push((path.to_owned(), value.into()));
    }

    /// Creates a configuration directory with these values, like [`init::init`].
    pub fn init(
        &self,
        dir: &Path,
        disk: &dyn Disk,
        ipfs: IpfsKind,
    ) -> Result<InitResult, ConfigError> {
        let options = InitOptions {
            ipfs,
            secret: None,
            peers: Vec::new(),
            listen: None,
            source: None,
        };
        init::init_with(dir, disk, &EnvVars::new(), &options, self)
    }

    /// Reads a configuration directory. These values override the file, and `vars` override both.
    /// `fetched` contains the URL and the content of a configuration that replaces the file.
    pub fn load(
        &self,
        dir: &Path,
        disk: &dyn Disk,
        vars: &EnvVars,
        fetched: Option<(&str, &[u8])>,
    ) -> Result<LoadedConfig, ConfigError> {
        let mut document = match fetched {
            Some((url, bytes)) => super::parse_fetched(url, bytes)?,
            None => super::read_file(dir, disk)?,
        };
        self.apply(&mut document)?;
        super::with_variables(document, dir, disk, vars)
    }

    /// Writes the values to a document. Unlike in a file, an unknown key is an error.
    pub(super) fn apply(&self, document: &mut Document) -> Result<(), ConfigError> {
        for (path, value) in &self.0 {
            let mut alone = Document::default();
            alone.set(path, value.clone());
            if let Some(key) = alone.unused_keys().0.pop() {
                return Err(ConfigError::Value {
                    key,
                    problem: "unknown key".to_owned(),
                    instead:
                        "use a path of docs/reference/configuration.md, such as cluster.peername"
                            .to_owned(),
                });
            }
            document.set(path, value.clone());
        }
        Ok(())
    }
}
