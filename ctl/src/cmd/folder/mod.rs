//! `folder`: stores folders under names, and lists, compares and removes their versions.

mod expiry;
mod save;
mod text;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use futures::TryFutureExt;
use ipfs_cluster_protocol::{
    api::{
        folder::{Retention, parse_retention},
        site::{VERSION_PAGE_MAX, VersionInfo},
    },
    content::path::is_file_name,
    records::folder::check_name,
    trash::Removal,
};

pub(super) use self::text::warn_if_incomplete;
use self::{
    save::SaveArgs,
    text::{FolderTable, VersionTable, describe_versions},
};
use super::{CommandContext, parse_link, pin_names::unknown_name, site::all_versions};
use crate::{
    args::help,
    exit::{CommandError, ExitReason},
    output::Encoding,
};

#[derive(Debug, Subcommand)]
pub(crate) enum FolderArgs {
    /// Store a directory as the next version of a folder
    ///
    /// Reads and sends only what has changed. An unchanged directory makes no version.
    Save(Box<SaveArgs>),
    /// List the folders
    Ls,
    /// List the versions of a folder, the newest first
    History {
        /// List the versions of this folder
        #[arg(value_parser = parse_name)]
        name: String,
    },
    /// List the paths that differ between two versions: added (+), removed (-) or changed (M)
    Diff {
        /// Compare versions of this folder
        #[arg(value_parser = parse_name)]
        name: String,
        /// Start at the version with this number, or of this day [default: the one before TO]
        from: Option<String>,
        /// End at this version [default: the newest one]
        to: Option<String>,
    },
    /// Change which versions a folder keeps, and unpin the others
    Set {
        /// Change this folder
        #[arg(value_parser = parse_name)]
        name: String,
        #[command(flatten)]
        retention: RetentionFlags,
    },
    /// Remove a folder with all of its versions, or one older version
    Rm {
        /// Remove this folder, or with NAME@NUMBER only this version
        #[arg(value_name = "NAME", value_parser = parse_removed)]
        target: (String, Option<u64>),
    },
}

/// Flags that change the retention of a folder.
#[derive(Debug, Args)]
pub(crate) struct RetentionFlags {
    /// Keep this many of the newest versions, or "all", which also ends --keep-within [default: as before, at first all]
    #[arg(long, value_name = "N")]
    keep: Option<String>,
    /// Keep each version for this time after its replacement, such as 30d, and longer only if --keep has a number that counts it [default: as before]
    #[arg(long, value_name = "DURATION")]
    keep_within: Option<String>,
}

impl RetentionFlags {
    fn parse(&self) -> Result<Option<Retention>, CommandError> {
        parse_retention(self.keep.as_deref(), self.keep_within.as_deref())
            .map_err(|e| CommandError::local("parsing the retention", e))
    }
}

fn parse_name(text: &str) -> Result<String, String> {
    check_name(text).map(|()| text.to_owned())
}

/// Parses the name of a folder, and the number of a version after it.
fn parse_removed(text: &str) -> Result<(String, Option<u64>), String> {
    let Some((name, number)) = text.split_once('@') else {
        return Ok((parse_name(text)?, None));
    };
    let number = number
        .parse()
        .map_err(|_| "after \"@\", use a number from `folder history`")?;
    Ok((parse_name(name)?, Some(number)))
}

/// Returns a path below a root, and the name for the download of the root itself.
fn with_names(root: String, name: &str, below: &str) -> Content {
    let names = below.split('/').filter(|name| !matches!(*name, "" | "."));
    let below = String::from_iter(names.map(|name| format!("/{name}")));
    let is_file = below.is_empty() && is_file_name(name);
    Content {
        path: root + &below,
        file_name: is_file.then(|| name.into()),
        version: None,
    }
}

/// Meaning of an argument of `cat`, `ls` or `get`.
#[derive(Default)]
pub(super) struct Content {
    pub(super) path: String,
    /// Name of the pin or the folder, if the path is its root.
    pub(super) file_name: Option<PathBuf>,
    /// Version of a folder to which it belongs.
    pub(super) version: Option<VersionInfo>,
}

impl CommandContext {
    pub(super) async fn folder(
        &self,
        command: Option<FolderArgs>,
    ) -> Result<ExitReason, CommandError> {
        let client = &self.client;
        match command {
            None => return Ok(help(&["folder"])),
            Some(FolderArgs::Save(args)) => return self.save_folder(&args).await,
            Some(FolderArgs::Ls) => self.print(client.folders().await.map(FolderTable))?,
            Some(FolderArgs::History { name }) => {
                self.print(
                    all_versions(|before| client.folder_history(&name, before, VERSION_PAGE_MAX))
                        .await
                        .map(VersionTable),
                )?;
            }
            Some(FolderArgs::Diff { name, from, to }) => {
                let selector = to.as_deref().unwrap_or("latest");
                self.wait_for_versions(&name, selector).await?;
                warn_if_incomplete(&name, client.folder_version(&name, selector).await?);
                self.print_stream(
                    client
                        .folder_diff(&name, from.as_deref(), to.as_deref())
                        .await?,
                )
                .await?
            }
            Some(FolderArgs::Set { name, retention }) => {
                let missing =
                    || CommandError::local("changing the folder", "use --keep or --keep-within");
                self.set_retention(&name, retention.parse()?.ok_or_else(missing)?)
                    .await?;
            }
            Some(FolderArgs::Rm {
                target: (name, number),
            }) => self.remove_folder(&name, number).await?,
        }
        Ok(ExitReason::Success)
    }

    async fn set_retention(&self, name: &str, retention: Retention) -> Result<(), CommandError> {
        let removes = async || self.ends_version(name, retention).await;
        let set = self.client.set_retention(name, retention);
        let set = set.inspect_ok(|folder| eprintln!("{}", describe_versions(folder)));
        let folder = self.removing(Removal::Keep, removes, set).await?;
        match self.encoding {
            Encoding::Text => Ok(()),
            _ => self.encoding.print(&FolderTable(vec![folder])),
        }
    }

    /// Removes a folder, or only the version with a number.
    async fn remove_folder(&self, name: &str, number: Option<u64>) -> Result<(), CommandError> {
        let client = &self.client;
        let removes = async || {
            let newest = client.folder_version(name, "latest").await?.number;
            Ok(match number {
                Some(number) => {
                    client
                        .folder_version(name, &number.to_string())
                        .await?
                        .number
                        != newest
                }
                None => true,
            })
        };
        let removal = async {
            if let Some(number) = number {
                client.remove_folder_version(name, number).await?;
                eprintln!("removed version {number} of {name}");
                // The removed version may have been the last one with all files.
                if let Ok(newest) = client.folder_version(name, "latest").await {
                    warn_if_incomplete(name, newest);
                }
            } else {
                client.remove_folder(name).await?;
                eprintln!("removed {name} with all versions");
            }
            Ok(())
        };
        self.removing(Removal::Folder, removes, removal).await?;
        let version = number.map(|number| format!("@{number}"));
        self.encoding
            .print_removed(&format!("{name}{}", version.unwrap_or_default()))
    }

    /// Returns the IPFS path of a CID, a link, or `NAME@VERSION/PATH`. For a whole folder, also returns its name.
    pub(super) async fn content_path(&self, text: &str) -> Result<Content, CommandError> {
        let invalid = match parse_link(text) {
            Ok(link) => {
                return Ok(Content {
                    path: link.to_string(),
                    ..Content::default()
                });
            }
            Err(invalid) => invalid,
        };
        if let Some(found) = self.named_path(text).await? {
            let first = text.split('/').next().filter(|first| !first.contains('@'));
            if let Some((name, version)) = first.zip(found.version.as_ref()) {
                self.note_hidden_pins(name, &version.target).await;
            }
            return Ok(found);
        }
        // The name of a pin can contain a slash, too.
        match self.pin_named(text).await? {
            Some(cid) => Ok(with_names(format!("/ipfs/{cid}"), text, "")),
            None => {
                let first = text.split('/').next().filter(|first| !first.is_empty());
                Err(unknown_name(
                    first.unwrap_or(text),
                    invalid,
                    "folder or pin",
                    "pin ls",
                ))
            }
        }
    }

    /// Lets the peer catch up before a command selects a version, which must not be an outdated one.
    async fn wait_for_versions(&self, name: &str, selector: &str) -> Result<(), CommandError> {
        if self.only_reads {
            if selector.parse::<u64>().is_err() {
                self.catch_up_for_names().await;
            }
            return Ok(());
        }
        match self.client.latest_folder(name).await {
            // The name can still be that of a pin.
            Err(error) if !matches!(error.status(), 400 | 405) => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Like [`Self::content_path`], for a text that starts with the name of a folder or else of a pin.
    pub(super) async fn named_path(&self, text: &str) -> Result<Option<Content>, CommandError> {
        let (first, below) = text.split_once('/').unwrap_or((text, ""));
        let (name, version) = first.split_once('@').unwrap_or((first, "latest"));
        let mut unknown_version = None;
        if check_name(name).is_ok() && !version.is_empty() {
            self.wait_for_versions(name, version).await?;
            match self.client.folder_version(name, version).await {
                // The name of a pin can contain "@", too.
                Err(error) if matches!(error.status(), 400 | 404 | 405) => {
                    // No pin takes the place of a version that has ended.
                    if name != first
                        && error.status() == 404
                        && self.client.folder(name).await?.is_some()
                    {
                        return Err(error.into());
                    }
                    unknown_version = (name != first).then_some(error.into());
                }
                found => {
                    let found = warn_if_incomplete(name, found?);
                    let content = with_names(found.target.clone(), name, below);
                    return Ok(Some(Content {
                        version: Some(found),
                        ..content
                    }));
                }
            }
        } else if version.is_empty() {
            unknown_version = Some(CommandError::local(
                "parsing the version",
                "add a number or a date after \"@\"",
            ));
        }
        match self.pin_named(first).await? {
            Some(cid) => Ok(Some(with_names(format!("/ipfs/{cid}"), first, below))),
            None if unknown_version.is_some() && self.pin_named(text).await?.is_some() => Ok(None),
            None => unknown_version.map_or(Ok(None), Err),
        }
    }
}
