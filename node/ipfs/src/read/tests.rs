//! Reads files and directories in all layouts from an embedded node.

use std::{collections::BTreeMap, io::Read};

use async_trait::async_trait;
use futures::TryStreamExt;
use ipfs_cluster_protocol::{
    api::content::ContentKind,
    content::{
        DAG_PB,
        car::{CarItem, CarReader},
        dag_pb::DagPbNode,
        directory::{DirectoryTree, symlink},
        file::FileBuilder,
        options::{ChunkerSpec, ImportOptions, Layout},
        unixfs::{Mtime, UnixFs, UnixFsType},
    },
};
use parking_lot::Mutex;

use super::*;
use crate::{
    IpfsNode,
    embedded::{Embedded, tests::embedded_node},
    export,
    links::{DagLink, LinkSelection, dag_links},
};

const LONG: &str = "a name that is longer than the 100 bytes in the header of a tar archive, \
                    so that an additional header with the name precedes the entry";

fn bytes(n: usize) -> Vec<u8> {
    (0..n * 97).map(|i| (i * 31 / 7) as u8).collect()
}

/// Stores a directory `root` with many files, a directory and a symbolic link.
async fn store(node: &Embedded, options: &ImportOptions) -> Cid {
    let (mut tree, mut out) = (DirectoryTree::default(), vec![]);
    let attributes = Attributes {
        mode: Some(0o640),
        mtime: Some(Mtime {
            seconds: 1_000_000,
            nanos: Some(5),
        }),
    };
    for n in 0..60 {
        let mut file = FileBuilder::new(options)
            .unwrap()
            .with_attributes(attributes);
        file.write(bytes(n).into(), &mut out);
        let root = file.finish(&mut out);
        tree.insert(format!("root/file {n}"), root).unwrap();
        if n == 59 {
            tree.insert(format!("root/sub/{LONG}"), root).unwrap();
        }
    }
    let link = symlink(
        b"../file 3",
        &options.cid_options,
        Attributes::default(),
        &mut out,
    );
    tree.insert("root/sub/link", link).unwrap();
    let directories = tree.finish(options, &mut out).unwrap();
    node.block_put(out).await.unwrap();
    directories.last().unwrap().root.cid
}

fn layouts() -> [ImportOptions; 2] {
    let simple = ImportOptions {
        chunker: ChunkerSpec::Size(500),
        ..ImportOptions::default()
    };
    let mut sharded = ImportOptions {
        layout: Layout::Trickle,
        file_links_max: 2,
        ..simple.clone()
    };
    sharded.directories.sharding_threshold = 100;
    sharded.directories.fanout = 8;
    [simple, sharded]
}

#[tokio::test]
async fn entries_and_files_are_read_in_all_layouts() {
    let dir = tempfile::tempdir().unwrap();
    let node = embedded_node(dir.path()).await;
    let source = node.block_source();
    for options in layouts() {
        let root = store(&node, &options).await;
        let listed = list_directory(&source, root, &LinkMemory::default())
            .await
            .unwrap();
        let mut listed: Vec<_> = listed.try_collect().await.unwrap();
        listed.sort_by(|a, b| a.name.cmp(&b.name));
        assert_eq!(listed.len(), 61);
        assert_eq!(listed[60].kind, ContentKind::Directory);
        assert_eq!(listed[1].size, 97);
        assert_eq!(listed[1].mode, Some(0o640));

        let path = format!("/ipfs/{root}/file 59");
        let found = stat(&source, &path).await.unwrap();
        assert_eq!((found.name.as_str(), found.size), ("file 59", 59 * 97));
        let link = stat(&source, &format!("/ipfs/{root}/sub/link"))
            .await
            .unwrap();
        assert_eq!(link.target.as_deref(), Some("../file 3"));
        let whole = node.cat(path).await.unwrap();
        let whole: Vec<Bytes> = whole.try_collect().await.unwrap();
        assert_eq!(whole.concat(), bytes(59));
        let part = read_file(&source, found.cid.unwrap(), (1234, 2000))
            .await
            .unwrap();
        let part: Vec<Bytes> = part.try_collect().await.unwrap();
        assert_eq!(part.concat(), bytes(59)[1234..3234]);

        let error = read_file(&source, root, (0, 9)).await.err().unwrap();
        assert_eq!(error.to_string(), "this dag node is a directory");
        let error = stat(&source, &format!("/ipfs/{root}/none"))
            .await
            .unwrap_err();
        assert!(error.to_string().starts_with("no link named"), "{error}");
    }
}

#[tokio::test]
async fn tar_archive_contains_whole_tree() {
    let dir = tempfile::tempdir().unwrap();
    let node = embedded_node(dir.path()).await;
    let source = node.block_source();
    for options in layouts() {
        let root = store(&node, &options).await;
        let archive = export::tar_stream(&source, &format!("/ipfs/{root}"))
            .await
            .unwrap();
        let archive: Vec<Bytes> = archive.try_collect().await.unwrap();
        let archive = archive.concat();
        assert_eq!(archive.len() % 512, 0);
        let mut archive = ::tar::Archive::new(archive.as_slice());
        let mut found = vec![];
        for entry in archive.entries().unwrap() {
            let mut entry = entry.unwrap();
            let mut content = vec![];
            entry.read_to_end(&mut content).unwrap();
            let path = entry.path().unwrap().display().to_string();
            let target = entry.link_name().unwrap().map(|t| t.display().to_string());
            found.push((path, entry.header().mode().unwrap(), content, target));
        }
        assert_eq!(found.len(), 1 + 60 + 1 + 2);
        assert_eq!((found[0].0.clone(), found[0].1), (root.to_string(), 0o755));
        let file = found
            .iter()
            .find(|f| f.0 == format!("{root}/file 42"))
            .unwrap();
        assert_eq!((file.1, &file.2), (0o640, &bytes(42)));
        let long = format!("{root}/sub/{LONG}");
        assert!(found.iter().any(|f| f.0 == long && f.2 == bytes(59)));
        let link = format!("{root}/sub/link");
        let link = found.iter().find(|f| f.0 == link).unwrap();
        assert_eq!(link.3.as_deref(), Some("../file 3"));
    }
}

#[tokio::test]
async fn archive_keeps_names_in_latin1() {
    let dir = tempfile::tempdir().unwrap();
    let node = embedded_node(dir.path()).await;
    let (mut tree, mut out) = (DirectoryTree::default(), vec![]);
    let options = ImportOptions::default();
    for name in [b"d/caf\xe8", b"d/caf\xe9"] {
        let root = FileBuilder::new(&options).unwrap().finish(&mut out);
        tree.insert(name, root).unwrap();
    }
    let root = tree.finish(&options, &mut out).unwrap()[0].root.cid;
    node.block_put(out).await.unwrap();
    let (source, path) = (node.block_source(), format!("/ipfs/{root}"));
    let archive = export::tar_stream(&source, &path).await.unwrap();
    let archive: Vec<Bytes> = archive.try_collect().await.unwrap();
    let archive = archive.concat();
    let mut archive = tar::Archive::new(&archive[..]);
    let names = archive.entries().unwrap().map(|entry| {
        let path = entry.unwrap().path_bytes().into_owned();
        path.rsplit(|b| *b == b'/').next().unwrap().to_vec()
    });
    let names: Vec<_> = names.skip(1).collect();
    assert_eq!(names, [b"caf\xe8", b"caf\xe9"]);
}

#[tokio::test]
async fn dag_blocks_start_with_root_without_duplicates() {
    let dir = tempfile::tempdir().unwrap();
    let node = embedded_node(dir.path()).await;
    let source = node.block_source();
    let [simple, _] = layouts();
    let root = store(&node, &simple).await;
    let list = async |depth_max, unique| {
        let selection = LinkSelection { depth_max, unique };
        let links = dag_links(&source, vec![root], selection).try_collect();
        let links: Vec<DagLink> = links.await.unwrap();
        links
    };
    let below = list(Some(1), false).await;
    assert_eq!((below.len(), list(Some(0), false).await.len()), (61, 0));
    assert!(below.iter().all(|link| link.from == root));
    assert!(below.iter().any(|link| link.name == "file 42"));
    let all: Vec<Cid> = export::refs(&source, root).try_collect().await.unwrap();
    let blocks: Vec<_> = export::dag_blocks(&source, root, true)
        .try_collect()
        .await
        .unwrap();
    assert_eq!(blocks[0].cid, root);
    assert_eq!(blocks.len(), all.len() + 1);
    let unique = list(None, true).await.into_iter().map(|link| link.to);
    assert_eq!(unique.collect::<Vec<_>>(), all);
    // The blocks form a valid archive.
    let mut reader = CarReader::default();
    reader.push(&ipfs_cluster_protocol::content::car::encode_header(&[root]));
    for Block { cid, data } in &blocks {
        reader.push(&ipfs_cluster_protocol::content::car::section(cid, data));
    }
    let mut items = 0;
    while let Some(item) = reader.next_item().unwrap() {
        items += 1;
        if let CarItem::Block(block) = item {
            ipfs_cluster_protocol::content::hash::verify(&block.cid, &block.data).unwrap();
        }
    }
    assert_eq!(items, blocks.len() + 1);
    let kind = stat(&source, &format!("/ipfs/{root}")).await.unwrap().kind;
    assert_eq!(kind, ContentKind::Directory);
}

/// Stores a directory with these entries in this order.
async fn store_links(node: &Embedded, links: &[(&str, Cid)]) -> Cid {
    let link = |(name, cid): &(&str, Cid)| DagPbLink {
        cid: *cid,
        name: name.as_bytes().to_vec(),
        dag_size: 1,
    };
    let data = UnixFs::new(UnixFsType::Directory).encode();
    let directory = DagPbNode {
        links: links.iter().map(link).collect(),
        data: Some(data),
    };
    let data = Bytes::from(directory.encode());
    let cid = ImportOptions::default().cid_options.cid_of(DAG_PB, &data);
    node.block_put(vec![Block { cid, data }]).await.unwrap();
    cid
}

#[tokio::test]
async fn missing_and_foreign_entries_do_not_hide_the_others() {
    let dir = tempfile::tempdir().unwrap();
    let node = embedded_node(dir.path()).await;
    let (source, options) = (node.local_blocks(), ImportOptions::default().cid_options);
    let present = store_links(&node, &[]).await;
    let foreign = "bafyreigbtj4x7ip5legnfznufuopl4sg4knzc2cof6duas4b3q2fy6swua";
    let links = [
        ("a", present),
        ("b", foreign.parse().unwrap()),
        ("c", options.cid_of(DAG_PB, b"missing")),
    ];
    let root = store_links(&node, &links).await;
    let (entries, _) = collect_directory(&source, root, 9).await.unwrap();
    let kinds = Vec::from_iter(entries.iter().map(|entry| entry.kind));
    let (directory, file) = (ContentKind::Directory, ContentKind::File);
    assert_eq!(kinds, [directory, file, file]);
    // An archive must be complete.
    let root = store_links(&node, &links[..2]).await;
    let tar = export::tar_stream(&source, &format!("/ipfs/{root}")).await;
    assert!(tar.unwrap().try_collect::<Vec<_>>().await.is_err());
}

#[tokio::test]
async fn range_without_its_first_block_fails_before_the_stream() {
    let dir = tempfile::tempdir().unwrap();
    let node = embedded_node(dir.path()).await;
    let (root, mut blocks) = ipfs_cluster_tests::import_file(&bytes(10).into(), &layouts()[0]);
    blocks.remove(1);
    node.block_put(blocks).await.unwrap();
    let source = node.local_blocks();
    assert!(read_file(&source, root.cid, (0, 9)).await.is_ok());
    let missing = read_file(&source, root.cid, (600, 9)).await;
    assert!(matches!(missing, Err(IpfsError::NotFound(_))));
}

#[tokio::test]
async fn tar_with_names_outside_archive_fails() {
    let dir = tempfile::tempdir().unwrap();
    let node = embedded_node(dir.path()).await;
    let source = node.block_source();
    let [options, _] = layouts();
    let mut out = vec![];
    let target = symlink(
        b"/etc",
        &options.cid_options,
        Attributes::default(),
        &mut out,
    );
    node.block_put(out).await.unwrap();
    let empty = store_links(&node, &[]).await;
    // The archive contains long names outside of the header of their entry.
    let long = format!("../{}", "x".repeat(200));
    let hostile: [&[(&str, Cid)]; 5] = [
        &[("..", empty)],
        &[("a/../../b", empty)],
        &[("/etc", empty)],
        &[(&long, empty)],
        &[("a", target.cid), ("a", empty)],
    ];
    for links in hostile {
        let root = store_links(&node, links).await;
        let path = format!("/ipfs/{root}");
        let archive = export::tar_stream(&source, &path).await.unwrap();
        let archive: Result<Vec<Bytes>, _> = archive.try_collect().await;
        assert!(archive.is_err(), "{links:?}");
    }
    let root = store_links(&node, &[("..", empty)]).await;
    let archive = export::tar_stream(&source, &format!("/ipfs/{root}/..")).await;
    assert!(archive.is_err(), "error before the first byte");
}

/// Blocks in memory. Records the fetches.
#[derive(Debug, Default)]
struct MemoryBlocks {
    blocks: BTreeMap<Cid, Bytes>,
    fetched: Mutex<Vec<Cid>>,
}

impl MemoryBlocks {
    fn new(blocks: Vec<Block>) -> Arc<Self> {
        let blocks = blocks.into_iter().map(|block| (block.cid, block.data));
        Arc::new(Self {
            blocks: blocks.collect(),
            fetched: Mutex::default(),
        })
    }
}

#[async_trait]
impl BlockSource for MemoryBlocks {
    async fn get(&self, cid: &Cid) -> Result<Bytes, IpfsError> {
        self.fetched.lock().push(*cid);
        let block = self.blocks.get(cid).cloned();
        block.ok_or_else(|| IpfsError::rejected("missing block"))
    }
}

#[tokio::test]
async fn fetches_complete_while_reader_pauses() {
    let [options, _] = layouts();
    let (mut file, mut out) = (FileBuilder::new(&options).unwrap(), vec![]);
    file.write(bytes(200).into(), &mut out);
    let root = file.finish(&mut out);
    let blocks = MemoryBlocks::new(out);
    let source: Source = blocks.clone();
    let mut content = read_file(&source, root.cid, (0, u64::MAX)).await.unwrap();
    let first = content.try_next().await.unwrap().unwrap();
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
    // The root, the first chunk and the chunks after it.
    assert_eq!(blocks.fetched.lock().len(), 2 + BLOCKS_AHEAD_MAX);
    let rest: Vec<Bytes> = content.try_collect().await.unwrap();
    assert_eq!([vec![first], rest].concat().concat(), bytes(200));
    assert_eq!(blocks.fetched.lock().len(), blocks.blocks.len());
}

#[tokio::test]
async fn export_fetches_each_block_once() {
    let [options, _] = layouts();
    let (mut tree, mut out) = (DirectoryTree::default(), vec![]);
    for n in 0..30 {
        let mut file = FileBuilder::new(&options).unwrap();
        file.write(bytes(n).into(), &mut out);
        let path = format!("root/directory {}/file {n}", n / 3);
        tree.insert(&path, file.finish(&mut out)).unwrap();
    }
    let root = tree.finish(&options, &mut out).unwrap().pop().unwrap().root;
    let blocks = MemoryBlocks::new(out);
    let source: Source = blocks.clone();
    let exported = export::dag_blocks(&source, root.cid, true);
    let exported: Vec<Block> = exported.try_collect().await.unwrap();
    assert_eq!(exported.len(), blocks.blocks.len());
    assert_eq!(blocks.fetched.lock().len(), exported.len());
}
