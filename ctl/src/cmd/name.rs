//! `name` and `key`: publishes IPNS names, and keeps them alive.

use std::{
    fs::File,
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use ipfs_cluster_protocol::{
    api::{
        name::{NameInfo, PublishRequest, ResolvedName, parse_name},
        time::Time,
    },
    content::ipns::format_name,
    limits::IPNS_RECORD_BYTES_MAX,
    name::split_label,
    trash::Removal,
};
use serde::Serialize;

use super::{CommandContext, read_input, site::marked_target, with_notice};
use crate::{
    args::help,
    exit::{CommandError, ExitReason},
    output::{
        Text,
        advice::shell_word,
        format_time,
        table::{Align, Table, printable},
    },
};

/// Text while a request waits for the DHT.
const WAITING: &str = "waiting for the DHT";

#[derive(Debug, Subcommand)]
pub(crate) enum NameArgs {
    /// Point the name of a key to content, and print the name
    ///
    /// The cluster signs the record again before it expires, and repeats it in the DHT.
    Publish(PublishArgs),
    /// Print the content of a name
    Resolve {
        /// Resolve this name, domain or label of a key
        name: String,
    },
    /// Keep a name alive whose owner signs the records
    ///
    /// The cluster repeats the newest record until it expires. It finds new records in the DHT, and
    /// accepts them at PUT /routing/v1/ipns/NAME of its gateways.
    Keep {
        /// Keep this name, such as k51…
        name: String,
    },
    /// List the names with their content
    Ls,
    /// Stop keeping a name
    Rm {
        /// Remove this name
        name: String,
    },
}

/// Arguments of `name publish`.
#[derive(Debug, Args)]
pub(crate) struct PublishArgs {
    /// Publish this pin, CID, /ipfs/CID/PATH or /ipns/NAME
    target: String,
    /// Sign with the key that has this label
    #[arg(short, long)]
    key: String,
    /// Let clients cache the record for this time [default: 5m]
    #[arg(long, value_name = "DURATION")]
    ttl: Option<String>,
    /// Sign each record for this time [default: 7d]
    #[arg(long, value_name = "DURATION")]
    lifetime: Option<String>,
    /// Give the record this number [default: one above the current record]
    #[arg(long)]
    sequence: Option<u64>,
    /// Publish with a warning if the content is not pinned, or the target leads nowhere
    #[arg(short, long)]
    force: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum KeyArgs {
    /// Generate a key, and print its name
    Gen {
        /// Give the key this label, such as blog
        label: String,
    },
    /// Import an Ed25519 or RSA key, and print its name
    Import {
        /// Give the key this label
        label: String,
        /// Read the key from this file of `ipfs key export`, or from standard input (-)
        file: PathBuf,
    },
    /// Write a private key to a file for `ipfs key import`
    Export {
        /// Export the key with this label
        label: String,
        /// Write the key to this new file [default: LABEL.key]
        #[arg(short, long, value_name = "FILE")]
        output: Option<PathBuf>,
    },
    /// List the keys with their names
    #[command(alias = "list")]
    Ls,
    /// Change the label of a key; its name stays the same
    Rename {
        /// Rename the key with this label
        label: String,
        /// Give the key this label
        new_label: String,
    },
    /// Delete a key; without an export, its name is lost
    Rm {
        /// Delete the key with this label
        label: String,
        /// Delete the key although its name is published
        #[arg(short, long)]
        force: bool,
    },
}

/// Converts a copied name to its usual form. Labels and domains stay as they are.
fn name_argument(text: &str) -> String {
    let other = || text.trim().trim_start_matches("/ipns/").to_owned();
    parse_name(text).map_or_else(|_| other(), |id| format_name(&id))
}

fn write_key(path: &Path, key: &[u8]) -> io::Result<()> {
    let mut options = File::options();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    let written = file.write_all(key).and_then(|()| file.sync_all());
    // A partial file would prevent the next attempt.
    written.inspect_err(|_| drop(std::fs::remove_file(path)))
}

impl CommandContext {
    pub(super) async fn name(&self, command: Option<NameArgs>) -> Result<ExitReason, CommandError> {
        let client = &self.client;
        match command {
            None => return Ok(help(&["name"])),
            Some(NameArgs::Publish(args)) => {
                let request = PublishRequest {
                    target: self.target(&args.target, None).await?,
                    ttl: args.ttl,
                    lifetime: args.lifetime,
                    sequence: args.sequence,
                    force: args.force,
                };
                let key = name_argument(&args.key);
                let published = with_notice(WAITING, client.publish_name(&key, &request));
                self.print_name(&published.await?)?;
            }
            Some(NameArgs::Resolve { name }) => {
                let name = name_argument(&name);
                self.print(with_notice(WAITING, client.resolve_name(&name)).await)?;
            }
            Some(NameArgs::Keep { name }) => {
                let id = parse_name(&name).map_err(|e| CommandError::local("parsing name", e))?;
                let kept = with_notice(WAITING, client.keep_name(&format_name(&id))).await?;
                match kept.valid_until {
                    Some(end) => eprintln!("the record is valid until {} UTC", time(end)),
                    None => eprintln!(
                        "warning: found no record yet; publish the name, or send its record to \
                         PUT /routing/v1/ipns/NAME of a gateway"
                    ),
                }
                self.print_name(&kept)?;
            }
            Some(NameArgs::Ls) => self.print(client.names().await.map(NameTable))?,
            Some(NameArgs::Rm { name }) => {
                client.remove_name(&name_argument(&name)).await?;
                self.encoding.print_removed(&name)?;
            }
        }
        Ok(ExitReason::Success)
    }

    fn print_name(&self, name: &NameInfo) -> Result<(), CommandError> {
        if let Some(warning) = &name.warning {
            eprintln!("warning: {}", printable(warning));
        }
        if let Some(error) = &name.error {
            eprintln!(
                "warning: the record is stored, but not in the DHT yet: {}",
                printable(error)
            );
        }
        self.encoding.print(name)
    }

    pub(super) async fn key(&self, command: Option<KeyArgs>) -> Result<ExitReason, CommandError> {
        let client = &self.client;
        match command {
            None => return Ok(help(&["key"])),
            Some(KeyArgs::Gen { label }) => {
                self.print(client.add_key(&label, None).await)?;
                eprintln!(
                    "next: ipfs-cluster-ctl name publish --key {} CID",
                    shell_word(&label)
                );
            }
            Some(KeyArgs::Import { label, file }) => {
                let file = read_input("reading the key", &file, IPNS_RECORD_BYTES_MAX as u64)?;
                self.print(client.add_key(&label, Some(&file)).await)?;
            }
            Some(KeyArgs::Export { label, output }) => {
                let key = client.export_key(&label).await?;
                let path = output.unwrap_or_else(|| format!("{label}.key").into());
                write_key(&path, &key).map_err(|e| {
                    CommandError::local("writing the key", format!("{}: {e}", path.display()))
                        .with_hint("name a new file with --output")
                })?;
                eprintln!("private key written to {}", path.display());
                self.encoding.print_written(&path)?;
            }
            Some(KeyArgs::Ls) => {
                let mut keys = client.names().await?;
                keys.retain(|name| name.key.is_some());
                self.encoding.print(&NameTable(keys))?;
            }
            Some(KeyArgs::Rename { label, new_label }) => {
                self.print(client.rename_key(&label, &new_label).await)?;
            }
            Some(KeyArgs::Rm { label, force }) => self.remove_key(&label, force).await?,
        }
        Ok(ExitReason::Success)
    }

    async fn remove_key(&self, label: &str, force: bool) -> Result<(), CommandError> {
        let key = name_argument(label);
        let find = async || {
            let mut names = self.client.names().await?.into_iter();
            Ok(names.find(|name| name.name == key || name.key.as_ref() == Some(&key)))
        };
        let is_published =
            |found: &Option<NameInfo>| found.as_ref().is_some_and(|name| name.target.is_some());
        // A peer that lags could miss that the name is published.
        if !force {
            self.client.latest_trash_info().await?;
        }
        let found = find().await?;
        if !force && is_published(&found) {
            let error = CommandError::local("deleting the key", "its name is published");
            let save = format!(
                "save the key: `ipfs-cluster-ctl key export {}`",
                shell_word(&key)
            );
            return Err(error.with_hint(format!("{save}, then add --force")));
        }
        let tenant = found
            .as_ref()
            .and_then(|name| split_label(name.key.as_deref()?).0);
        let (owner, removal) = (self.of_owner(tenant).await, self.client.remove_key(&key));
        let removes = async || find().await.map(|found| is_published(&found));
        let removed = owner.removing(Removal::Key, removes, removal).await?;
        self.encoding.print(&removed)
    }
}

fn time(at: Time) -> String {
    format_time(at.whole_seconds())
}

impl Text for NameInfo {
    fn text(&self) -> String {
        format!("{}\n", printable(&self.name))
    }
}

impl Text for ResolvedName {
    fn text(&self) -> String {
        format!("{}\n", printable(&self.path))
    }
}

/// Names of the cluster.
#[derive(Serialize)]
#[serde(transparent)]
struct NameTable(Vec<NameInfo>);

impl Text for NameTable {
    fn text(&self) -> String {
        let columns = ["KEY", "NAME", "TARGET", "SEQUENCE", "VALID UNTIL"];
        let mut table = Table::new(&columns.map(|name| (name, Align::Left)));
        for name in &self.0 {
            let target = name.target.as_deref();
            let cells = [
                name.key.clone(),
                Some(name.name.clone()),
                target.map(|target| marked_target(target, name.unpinned, name.denied)),
                name.sequence.map(|sequence| sequence.to_string()),
                name.valid_until.map(time),
            ];
            table.row(cells.map(|cell| printable(cell.as_deref().unwrap_or("-"))));
        }
        let mut errors = self.0.iter().filter_map(|name| name.error.as_deref());
        let warning = errors.next().map(|first| {
            let (count, first) = (errors.count() + 1, printable(first));
            format!("\nThis peer failed to send {count} of the records to the DHT: {first}\n")
        });
        table.render() + &warning.unwrap_or_default()
    }
}
