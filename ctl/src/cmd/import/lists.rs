//! Sources without content: services, and files with lists.

use std::{
    collections::BTreeMap,
    io::Read,
    path::{Path, PathBuf},
};

use bytes::{Buf, Bytes};
use ipfs_cluster_protocol::{
    api::{link::ContentLink, pin::PinOptions},
    id::Cid,
    limits::NAME_CHARS_MAX,
};
use serde_json::Value;

use super::{
    account::Account,
    files,
    intake::Intake,
    source::{ServerKind, Service},
};
use crate::{
    cmd::{
        CommandContext,
        bulk::{ServicePins, open},
        list::{Columns, Entry},
        read_input,
    },
    exit::CommandError,
};

/// Maximum size in bytes of a piped list that is read twice.
const PIPED_BYTES_MAX: u64 = 1024 * 1024 * 1024;

pub(super) struct Lists {
    pub(super) services: Vec<(Service, ServerKind)>,
    /// Files with lists, and the archives and backups until their import.
    pub(super) paths: Vec<PathBuf>,
    pub(super) columns: Option<Columns>,
    /// Contents of the pipes that have been read.
    pub(super) piped: BTreeMap<PathBuf, Bytes>,
}

impl Lists {
    pub(super) fn is_empty(&self) -> bool {
        self.services.is_empty() && self.paths.is_empty()
    }

    pub(super) fn open(&self, path: &Path) -> Result<Box<dyn Read + Send>, CommandError> {
        match self.piped.get(path) {
            Some(bytes) => Ok(Box::new(bytes.clone().reader())),
            None => open(path),
        }
    }
}

impl CommandContext {
    /// Returns the first name that the import of the lists will give to each selected CID, or else an empty one. That import reports invalid entries.
    pub(super) async fn listed_names(
        &self,
        lists: &mut Lists,
        options: &PinOptions,
        is_selected: impl Fn(&Cid) -> bool,
    ) -> Result<BTreeMap<Cid, String>, CommandError> {
        for path in &lists.paths {
            if (path == Path::new("-") || !path.is_file()) && !lists.piped.contains_key(path) {
                let pipe = path.clone();
                let read = move || read_input("reading the file", &pipe, PIPED_BYTES_MAX);
                lists
                    .piped
                    .insert(path.clone(), files::on_thread(read).await??.into());
            }
        }
        let (mut names, mut account) = (BTreeMap::new(), Account::default());
        let (mut intake, mut pages) = Intake::new(&mut account, options);
        let list = async move {
            self.list_services(&mut lists.services, &mut intake).await?;
            for path in &lists.paths {
                files::list_file(lists, path, &mut intake).await?;
            }
            Ok::<_, CommandError>(())
        };
        let collect = async {
            while let Some(ServicePins::Page { pins, .. }) = pages.recv().await {
                for (_, entry) in pins {
                    if let Ok(Entry::Link(ContentLink::Cid(cid), keys)) = entry
                        && is_selected(&cid)
                    {
                        let name = keys.get("name").and_then(Value::as_str);
                        let name = name.filter(|name| name.chars().count() <= NAME_CHARS_MAX);
                        let first: &mut String = names.entry(cid).or_default();
                        first.extend(name.filter(|_| first.is_empty()));
                    }
                }
            }
        };
        tokio::join!(list, collect).0?;
        Ok(names)
    }
}
