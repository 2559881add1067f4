//! `replace-kubo`: moves the content of Kubo into the embedded node, and changes the configuration.
//!
//! While the peer runs, the command only copies. With a stopped peer, it copies the rest, checks each
//! pin and then switches, so that the peer is down only briefly.
//!
//! **Invariants:** the command never changes Kubo. It calls Kubo dispensable only after it has hashed
//! every block of every pin in the new store.

mod expected;
mod pin_list;
mod transfer;

use std::{
    fmt, fs, io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, lchown},
    path::Path,
    process::ExitCode,
    sync::Arc,
};

use ipfs_cluster_control::config::{
    Config, EmbeddedIpfs, IpfsConnector, source,
    switch::{self, KUBO_CONFIG_FILE},
};
use ipfs_cluster_ipfs::{
    IpfsError,
    embedded::{self, Embedded, EmbeddedConfig},
    kubo::{Kubo, KuboTimeouts},
};
use ipfs_cluster_node::{
    PeerError, directory,
    peer::{DataDisk, KuboFiles},
};
use ipfs_cluster_protocol::api::input::printable;
use serde_json::Value;

use self::{
    pin_list::PinList,
    transfer::{Totals, Transfer},
};
use super::{CommandContext, CommandError, args::ReplaceKubo, recover::OwnerGuard, stdout};

fn failed(error: impl fmt::Display) -> CommandError {
    CommandError::new("replacing Kubo", printable(&error.to_string()))
}

fn kubo_failed(error: impl fmt::Display) -> CommandError {
    failed(format_args!(
        "failed to read from Kubo: {error}; Kubo must run until this command has finished"
    ))
}

impl CommandContext {
    pub(super) async fn replace_kubo(&self, args: &ReplaceKubo) -> Result<ExitCode, CommandError> {
        let (dir, disk) = (&self.config_dir, &*self.env.disk);
        let _owner = OwnerGuard::new(dir);
        let kubo = self.configured_kubo().await?;
        // Without the state, the pins that the cluster expects on this peer are unknown.
        directory::check_go_state(dir, disk).map_err(|error| {
            let step = "Start the peer with Kubo until it has joined its cluster, then repeat this \
                        command.";
            CommandError::new("replacing Kubo", format_args!("{error}\n{step}"))
        })?;
        let mut values = Vec::new();
        if let Some(folder) = &args.repo_folder {
            let folder = std::path::absolute(folder).map_err(failed)?;
            let folder = serde_json::to_value(folder).map_err(failed)?;
            values.push(("repo_folder", folder));
        }
        let config = switch::preview(dir, disk, &self.env_vars, &values).map_err(failed)?;
        let (IpfsConnector::Embedded(ipfs), Some(store)) = (&config.ipfs, DataDisk::of(&config))
        else {
            return Err(failed("the new configuration has no embedded node"));
        };
        let lock = match directory::lock(dir, disk) {
            Err(PeerError::Locked { .. }) => None,
            lock => Some(lock.map_err(failed)?),
        };
        // The first request shows whether Kubo runs, before the command creates anything.
        kubo.mutable_root().await.map_err(kubo_failed)?;
        let folder = &ipfs.repo_folder;
        let created = create_store_dir(folder, &config);
        created.map_err(|e| failed(format_args!("failed to create {}: {e}", folder.display())))?;
        let _store_owner = (!folder.starts_with(dir)).then(|| OwnerGuard::new(folder));
        let is_own_store = store.begin_copy(disk).map_err(failed)?;
        let node = self.open_store(ipfs).await?;
        let transfer = Transfer {
            kubo: &kubo,
            node: &node,
            is_final: lock.is_some(),
            is_own_store,
        };
        let totals = copy_pins(&transfer, folder).await;
        let lacking = match totals.is_ok() && lock.is_some() {
            true => Box::pin(self.compare_with_cluster(&node)).await,
            false => Ok(0),
        };
        node.shutdown().await;
        let (Totals { pins, incomplete }, lacking) = (totals?, lacking?);
        println!(
            "{} of {pins} pins of Kubo are complete in {}.",
            pins - incomplete,
            folder.display()
        );
        if !(args.force && lock.is_some()) {
            check_complete(incomplete, lacking)?;
        }
        if lock.is_none() {
            println!(
                "The peer is running, and still uses Kubo. Stop the peer but not Kubo, and repeat \
                 this command with the same flags."
            );
            stdout::result(&serde_json::json!({ "changed": false }));
            return Ok(ExitCode::SUCCESS);
        }
        self.switch(&kubo, &store, values, incomplete + lacking)
            .await
    }

    async fn configured_kubo(&self) -> Result<Kubo, CommandError> {
        let source = source::read_source(&self.config_dir, &*self.env.disk);
        if source.is_ok_and(|url| url.is_some()) {
            return Err(failed(
                "the peer fetches its configuration from a URL; save that configuration as \
                 service.json first",
            ));
        }
        let IpfsConnector::Http(http) = self.load().await?.config.ipfs else {
            return Err(failed(
                "service.json already selects the embedded node; to copy the content of Kubo, \
                 replace ipfs_connector.embedded by the former section ipfs_connector.ipfshttp",
            ));
        };
        let timeouts = KuboTimeouts {
            request: http.ipfs_request_timeout,
            ..KuboTimeouts::default()
        };
        Ok(Kubo::new(http.node_multiaddress, &self.env, timeouts))
    }

    /// Opens the store with a node that has no connections.
    async fn open_store(&self, ipfs: &EmbeddedIpfs) -> Result<Arc<Embedded>, CommandError> {
        let config = EmbeddedConfig {
            listen: Vec::new(),
            storage_max: match ipfs.storage_max_bytes {
                0 => u64::MAX,
                limit => limit,
            },
            ..EmbeddedConfig::on_loopback(&ipfs.repo_folder)
        };
        embedded::start(config, &self.env).await.map_err(failed)
    }

    /// Writes the configuration, and prints what remains to do.
    async fn switch(
        &self,
        kubo: &Kubo,
        store: &DataDisk,
        mut values: Vec<(&str, Value)>,
        incomplete: u64,
    ) -> Result<ExitCode, CommandError> {
        let (dir, disk) = (&self.config_dir, &*self.env.disk);
        let keys = used_keys(kubo).await;
        let network = kubo.network_use().await.ok();
        let is_public = network.is_some_and(|network| network.is_public);
        let routing = if is_public { "autoclient" } else { "none" };
        values.push(("Routing.Type", routing.into()));
        if network.is_some_and(|network| !network.announces) {
            values.push(("Provide.Enabled", false.into()));
        }
        let files = kubo.mutable_root().await.map_err(kubo_failed)?;
        KuboFiles::open(dir, &self.env).await.save(files).await;
        store.accept(disk).map_err(failed)?;
        switch::write(dir, disk, &values).map_err(failed)?;
        store.end_copy(disk).map_err(failed)?;
        println!(
            "service.json now selects the embedded node. {KUBO_CONFIG_FILE} is the former file."
        );
        match is_public {
            true => println!("Routing.Type is autoclient, because Kubo uses the public network."),
            false => println!(
                "Routing.Type is none, because Kubo showed no use of the public network. Set \
                 autoclient to join that network."
            ),
        }
        if files.is_some() {
            println!(
                "After its start, the peer adds the mutable files of Kubo to those of the cluster."
            );
        }
        println!("Stop Kubo, whose port the embedded node needs. Then start the peer.");
        stdout::result(&serde_json::json!({
            "changed": true,
            "incomplete_pins": incomplete,
            "keys_only_in_kubo": keys.as_ref().ok(),
        }));
        println!("{}", verdict(incomplete, keys)?);
        Ok(ExitCode::SUCCESS)
    }
}

/// Fails if Kubo has incomplete pins, or lacks pins of the cluster.
fn check_complete(incomplete: u64, lacking: u64) -> Result<(), CommandError> {
    let step = match (incomplete, lacking) {
        (0, 0) => return Ok(()),
        (0, _) => {
            "check that Kubo uses its usual repository, and run the peer until it has pinned them, or unpin them"
        }
        _ => "run `ipfs-cluster-ctl verify CID` to repair such a pin or unpin it",
    };
    Err(failed(format_args!(
        "some pins are incomplete or missing in Kubo, so the peer still uses Kubo; {step}, then repeat this command; \
         --force switches a stopped peer without these pins"
    )))
}

/// Creates the directory of the store for the user of the service, unless it exists.
fn create_store_dir(folder: &Path, config: &Config) -> io::Result<()> {
    let owner = fs::metadata(&config.dir)?;
    folder.parent().map_or(Ok(()), fs::create_dir_all)?;
    match fs::DirBuilder::new().mode(0o700).create(folder) {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Ok(()) if fs::symlink_metadata(folder)?.uid() != owner.uid() => {
            lchown(folder, Some(owner.uid()), Some(owner.gid()))
        }
        created => created,
    }
}

/// Copies all pins. Removes other pins only from a store that this command has created.
async fn copy_pins(transfer: &Transfer<'_>, folder: &Path) -> Result<Totals, CommandError> {
    let list = PinList::save(transfer.kubo, folder).await?;
    let totals = transfer.copy(&list).await?;
    if transfer.is_final {
        if transfer.is_own_store {
            transfer.remove_other_pins(&list, totals).await?;
        }
        if !list.is_current(transfer.kubo).await? {
            return Err(failed(
                "the pins or files of Kubo changed during the copy; stop the other programs that \
                 use Kubo, and repeat this command",
            ));
        }
    }
    Ok(totals)
}

/// Returns the keys that only Kubo has, each with a remark if it needs a further step.
async fn used_keys(kubo: &Kubo) -> Result<Vec<String>, IpfsError> {
    let mut keys = kubo.key_names().await?;
    keys.extend(kubo.own_name().await?.map(|path| {
        format!(
            "self, for {path}; stop Kubo and label it with `ipfs key rotate --oldkey NAME` first"
        )
    }));
    Ok(keys)
}

/// Returns the last lines after a switch, or the reason to keep Kubo.
fn verdict(incomplete: u64, keys: Result<Vec<String>, IpfsError>) -> Result<String, CommandError> {
    let keys = keys.map_err(|e| {
        failed(format_args!(
            "failed to list the keys of Kubo: {e}; keep Kubo until you have saved the keys that \
             `ipfs key list` shows"
        ))
    })?;
    if !keys.is_empty() {
        println!("Only Kubo has these keys of IPNS names:");
        for key in &keys {
            println!("  {}", printable(key));
        }
        println!(
            "Move each with `ipfs key export NAME` and `ipfs-cluster-ctl key import NAME NAME.key`."
        );
    }
    match (incomplete, keys.is_empty()) {
        (0, true) => Ok("Kubo can be deleted.".to_owned()),
        (0, false) => Ok("After you have moved these keys, Kubo can be deleted.".to_owned()),
        _ => Err(failed(
            "the embedded node lacks the pins above, and fetches only those of the cluster from \
             other peers; keep the directory of Kubo until you have checked them",
        )),
    }
}
