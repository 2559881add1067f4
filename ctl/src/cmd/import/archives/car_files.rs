//! Imports the roots of CAR files. All files of a command form one store, so a DAG may span several.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use ipfs_cluster_ctl::files::archives::{
    Archives,
    walk::{Subtree, Walk},
};
use ipfs_cluster_protocol::{
    api::link::ContentLink,
    api::pin::PinOptions,
    content::{
        car::{BlockKey, block_key, is_placeholder, may_be_placeholder},
        depth::PinDepth,
        links::with_inline_links,
    },
    id::Cid,
    placement::MAX_SIZE_KEY,
};
use serde_json::Map;

use super::upload::{Presence, UPLOAD_PINS_MAX, Uploader, next_upload, presence};
use crate::{
    cmd::{
        CommandContext,
        bulk::{BulkJob, PinSource},
        import::{account::Account, lists::Lists},
        list::Entry,
        status::progress_bar,
    },
    exit::CommandError,
    output::{table::printable, units::counted},
};

/// Binary CIDs of roots, with the number of the file that has only this root.
type Roots = BTreeMap<Box<[u8]>, Option<usize>>;

/// Blocks that no other block links to.
#[derive(Default)]
struct Tops {
    /// Binary CIDs, and numbers of the files.
    blocks: BTreeMap<BlockKey, (Box<[u8]>, usize)>,
    linked: BTreeSet<BlockKey>,
}

impl Tops {
    fn add(&mut self, file: usize, cid: &Cid, links: &[Cid]) {
        for key in with_inline_links(links.to_vec()).iter().map(block_key) {
            self.blocks.remove(&key);
            self.linked.insert(key);
        }
        if !self.linked.contains(&block_key(cid)) && !is_placeholder(cid) {
            let top = || (cid.to_bytes().into(), file);
            self.blocks.entry(block_key(cid)).or_insert_with(top);
        }
    }
}

/// Reads all files and finds their roots. A file that names none has one if it is a single DAG.
async fn scan(paths: &[PathBuf], account: &mut Account) -> (Archives, Roots) {
    let (mut archives, mut tops, mut headers) = (Archives::default(), Tops::default(), Vec::new());
    let bar = progress_bar("verifying {wide_bar} {bytes}/{total_bytes} {bytes_per_sec} {eta}");
    bar.set_length(
        paths
            .iter()
            .flat_map(|p| p.metadata())
            .map(|m| m.len())
            .sum(),
    );
    let (mut roots, mut damaged) = (Roots::new(), BTreeSet::new());
    for (file, path) in paths.iter().enumerate() {
        let found = &mut |cid: &Cid, links: &[Cid]| tops.add(file, cid, links);
        let scan = archives.scan(path, &bar, found).await;
        if let Some(fault) = scan.fault {
            let next = "download the archive again; if Kubo can read it with `ipfs dag import`, import that node";
            account.add_gap(0, format!("{}: {fault}", path.display()), next);
            damaged.insert(file);
        }
        let cids = scan.roots.iter().map(|cid| cid.to_bytes().into());
        headers.push(cids.collect::<Vec<Box<[u8]>>>());
    }
    bar.finish_and_clear();
    let mut rootless = BTreeSet::from_iter(0..paths.len());
    for (file, header) in headers.into_iter().enumerate() {
        let only = (header.len() == 1).then_some(file);
        for (cid, bytes) in header
            .into_iter()
            .filter_map(|b| Some((Cid::from_bytes(&b).ok()?, b)))
        {
            if !is_placeholder(&cid) && (!may_be_placeholder(&cid) || archives.size(&cid).is_some())
            {
                rootless.remove(&file);
                for linked in with_inline_links(vec![cid]) {
                    tops.blocks.remove(&block_key(&linked));
                }
                roots.entry(bytes).or_insert(only);
            }
        }
    }
    let mut by_file = BTreeMap::<usize, (Box<[u8]>, u64)>::new();
    for (cid, file) in tops.blocks.into_values() {
        by_file.entry(file).or_insert((cid, 0)).1 += 1;
    }
    by_file.retain(|file, _| !damaged.contains(file));
    for (file, (first, count)) in by_file {
        if count == 1 && rootless.contains(&file) {
            roots.insert(first, Some(file));
        } else if let Ok(first) = Cid::from_bytes(&first) {
            let (path, count) = (paths[file].display(), counted(count, "DAG"));
            let problem = format!("{path} has {count} outside of all roots, such as {first}");
            account.add_gap(0, problem, "import all parts of the DAG with one command");
        }
    }
    (archives, roots)
}

fn stem_of(paths: &[PathBuf], file: usize) -> Option<String> {
    Some(paths.get(file)?.file_stem()?.to_string_lossy().into_owned())
}

/// Uploads roots. An upload that pins them has their name, because a pin without one would outlast the unpin of the name.
async fn upload_roots(
    uploader: &Uploader<'_>,
    roots: impl Iterator<Item = (Subtree, Option<String>)>,
    options: &PinOptions,
) -> Result<(), CommandError> {
    let mut by_name = BTreeMap::<_, Vec<_>>::new();
    for (root, name) in roots {
        by_name
            .entry(name.filter(|_| uploader.pins_roots))
            .or_default()
            .push(root);
    }
    for (name, roots) in by_name {
        let name = name.unwrap_or_else(|| options.name.clone());
        uploader
            .upload(
                &roots,
                PinOptions {
                    name,
                    ..options.clone()
                },
            )
            .await?;
    }
    Ok(())
}

fn add_incomplete(account: &mut Account, roots: u64) {
    if roots > 0 {
        let problem = format!(
            "{} with missing blocks cannot be pinned",
            counted(roots, "root")
        );
        let next = "import all parts with one command, or name a node with the rest in --origin";
        account.add_gap(roots, problem, next);
    }
}

impl CommandContext {
    /// Returns `false` after an interruption.
    pub(super) async fn import_car_files(
        &self,
        job: &BulkJob,
        paths: &[PathBuf],
        lists: &mut Lists,
        account: &mut Account,
    ) -> Result<bool, CommandError> {
        let (archives, roots) = scan(paths, account).await;
        let (has_flag, mut listed) = (!job.options.name.is_empty(), BTreeMap::new());
        if !has_flag && !roots.is_empty() {
            let is_root = |cid: &Cid| roots.contains_key(&cid.to_bytes()[..]);
            listed = self.listed_names(lists, &job.options, is_root).await?;
        }
        // Lists have better names than files.
        let name_of = |cid: &Cid| match listed.get(cid) {
            _ if has_flag => None,
            Some(name) => Some(name.clone()).filter(|name| !name.is_empty()),
            None => stem_of(paths, (*roots.get(&cid.to_bytes()[..])?)?),
        };
        let mut uploader = Uploader::new(&self.client, archives);
        uploader.pins_roots = self.is_tenant().await;
        let (mut walk, mut incomplete) = (Walk::default(), 0);
        // The size limit concerns each pin, and an upload has several.
        let mut options = job.options.clone();
        options.metadata.remove(MAX_SIZE_KEY);
        let cids = Vec::from_iter(roots.keys());
        for (done, chunk) in (0..)
            .step_by(UPLOAD_PINS_MAX)
            .zip(cids.chunks(UPLOAD_PINS_MAX))
        {
            uploader
                .bar
                .set_message(format!("{done} of {} roots", cids.len()));
            let chunk = chunk.iter().flat_map(|cid| Cid::from_bytes(cid));
            let chunk = Vec::from_iter(chunk.map(|cid| Subtree {
                cid,
                depth: PinDepth::All,
            }));
            let mut wanted = Vec::new();
            for (root, presence) in chunk.iter().zip(presence(self, &chunk).await?) {
                let is_held = presence == Presence::Held;
                match walk.check(&uploader.archives, *root).await {
                    Ok(bytes) => wanted.push(((*root, is_held), bytes)),
                    Err(_) if is_held || !job.options.origins.is_empty() => {
                        wanted.push(((*root, is_held), 0));
                    }
                    Err(lack) => {
                        let line = printable(&format!("incomplete: {}: {lack}", root.cid));
                        uploader.bar.suspend(|| eprintln!("{line}"));
                        incomplete += 1;
                    }
                }
            }
            while let batch @ [_, ..] = &next_upload(&mut wanted)[..] {
                let lacking = batch
                    .iter()
                    .filter(|(_, is_held)| !is_held && !job.mode.dry_run);
                let lacking = lacking.map(|(root, _)| (*root, name_of(&root.cid)));
                upload_roots(&uploader, lacking, &options).await?;
                let entries = batch.iter().map(|(Subtree { cid, .. }, _)| {
                    let name = name_of(cid).map(|name| ("name".to_owned(), name.into()));
                    Entry::Link(ContentLink::Cid(*cid), Map::from_iter(name))
                });
                let input = PinSource::Entries(entries.collect()).into();
                match self.send_changes(job, input).await? {
                    Some(report) => account.add_sent(report),
                    None => return Ok(false),
                }
            }
        }
        add_incomplete(account, incomplete);
        Ok(true)
    }
}
