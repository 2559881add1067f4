//! Checks whether the peer can read its certificates, and the files that commands as root have written.

use std::path::{Path, PathBuf};

use ipfs_cluster_control::config::Config;
use ipfs_cluster_runtime::env::real;

use super::Finding;

/// Directories that contain files of the peer.
const DIRECTORIES: [&str; 5] = ["", "state", "state/log", "ipfs", "tls"];
/// Maximum number of files that are examined in a directory.
const EXAMINED_FILES_MAX: usize = 1000;

/// Checks that the user of the peer can read its files. This user owns the configuration directory.
pub(super) fn check_owners(config_dir: &Path, config: &Config) -> Vec<Finding> {
    let files = certificates(config)
        .into_iter()
        .flat_map(|(_, files)| files);
    let mut files: Vec<PathBuf> = files.collect();
    for directory in DIRECTORIES {
        let entries = std::fs::read_dir(config_dir.join(directory));
        let entries = entries.into_iter().flatten().flatten();
        files.extend(entries.take(EXAMINED_FILES_MAX).map(|entry| entry.path()));
    }
    files.sort_unstable();
    files.dedup();
    files.retain(|file| real::is_private_file_of_other(file, config_dir).unwrap_or(false));
    let findings = files.into_iter().map(|file| {
        let file = file.display();
        let text = format!("the user of the peer cannot read {file}");
        let next = format!("run `chown --reference={} {file}`", config_dir.display());
        Finding::failure("files", text, next)
    });
    findings.collect()
}

/// Returns each configured certificate once with its key, and the section that names them.
pub(super) fn certificates(config: &Config) -> Vec<(&'static str, [PathBuf; 2])> {
    let (api, rest, pinning) = (&config.api, &config.rest, &config.pinning);
    let sections = [
        ("tls", Some((&config.tls.cert_file, &config.tls.key_file))),
        ("api", Some((&api.ssl_cert_file, &api.ssl_key_file))),
        (
            "api.restapi",
            rest.as_ref()
                .map(|api| (&api.ssl_cert_file, &api.ssl_key_file)),
        ),
        (
            "api.pinsvcapi",
            pinning
                .as_ref()
                .map(|api| (&api.ssl_cert_file, &api.ssl_key_file)),
        ),
    ];
    let mut found: Vec<(&str, [PathBuf; 2])> = Vec::new();
    for (section, files) in sections {
        if let Some((Some(certificate), Some(key))) = files {
            let files = [certificate.clone(), key.clone()];
            if !found.iter().any(|(_, known)| *known == files) {
                found.push((section, files));
            }
        }
    }
    found
}
