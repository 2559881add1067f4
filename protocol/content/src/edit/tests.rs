use proptest::prelude::{any, prop_assert_eq, proptest};

use super::*;
use crate::{DagRoot, EMPTY_DIRECTORY, directory::DirectoryBuilder, unixfs::Attributes};

/// Tree whose editor restarts for each edit, and so has only the blocks that it asks for.
struct Stored {
    blocks: BTreeMap<Cid, Bytes>,
    root: Cid,
    limits: DirectoryOptions,
    reads: usize,
}

fn file(number: usize) -> Entry {
    let data = number.to_string();
    let cid = crate::hash::build_cid(1, RAW, 0x12, 32, data.as_bytes()).unwrap();
    let size = data.len() as u64;
    Entry { cid, size }
}

fn path(text: &str) -> TreePath {
    text.parse().unwrap()
}

fn link(text: &str, number: usize, present: Present) -> Edit {
    let (path, parents) = (path(text), Parents::Create(None));
    let place = Place {
        path,
        parents,
        present,
    };
    Edit::Link(file(number), place)
}

fn remove(text: &str, force: bool) -> Edit {
    Edit::Remove {
        path: path(text),
        recursive: false,
        force,
    }
}

/// Builds a whole directory with these files.
fn build(files: &BTreeMap<String, usize>, limits: DirectoryOptions) -> (Cid, Vec<Block>) {
    let (mut builder, mut blocks) = (DirectoryBuilder::new(Attributes::default()), Vec::new());
    for (name, number) in files {
        let Entry { cid, size } = file(*number);
        let root = DagRoot {
            cid,
            file_size: size,
            dag_size: size,
        };
        builder.insert(name.clone().into_bytes(), root);
    }
    let options = ImportOptions {
        directories: limits,
        ..ImportOptions::default()
    };
    (builder.build(&options, &mut blocks).unwrap().cid, blocks)
}

impl Stored {
    fn new(files: &BTreeMap<String, usize>, limits: DirectoryOptions) -> Self {
        let (root, blocks) = build(files, limits);
        Self {
            blocks: blocks.into_iter().map(|b| (b.cid, b.data)).collect(),
            root,
            limits,
            reads: 0,
        }
    }

    fn with(paths: &[&str]) -> Self {
        let mut tree = Self::new(&BTreeMap::new(), DirectoryOptions::default());
        for (number, path) in paths.iter().enumerate() {
            tree.edit(&link(path, number, Present::Nothing)).unwrap();
        }
        tree
    }

    fn run<T>(
        &mut self,
        step: impl Fn(&mut Editor) -> Result<T, Obstacle>,
    ) -> (Editor, Result<T, EditError>) {
        let read = |cid| Block {
            cid,
            data: self.blocks[&cid].clone(),
        };
        let mut editor = Editor::open(read(self.root)).unwrap();
        editor.limits = self.limits;
        loop {
            match step(&mut editor) {
                Ok(result) => return (editor, Ok(result)),
                Err(Obstacle::Refused(error)) => return (editor, Err(error)),
                Err(Obstacle::Unread(cids)) => {
                    self.reads += cids.len();
                    cids.into_iter()
                        .for_each(|cid| editor.push_block(read(cid)));
                }
            }
        }
    }

    /// Returns the number of new blocks.
    fn edit(&mut self, edit: &Edit) -> Result<usize, EditError> {
        let (mut editor, draft) = self.run(|editor| editor.draft(edit));
        editor.accept(draft?);
        let blocks = editor.new_blocks();
        self.root = editor.root().cid;
        self.blocks
            .extend(blocks.iter().map(|block| (block.cid, block.data.clone())));
        Ok(blocks.len())
    }

    fn find(&mut self, text: &str) -> Result<Entry, EditError> {
        self.run(|editor| editor.find(&path(text))).1
    }
}

proptest! {
    #[test]
    fn edits_give_the_directory_of_an_import(
        edits in proptest::collection::vec((0..40_usize, any::<Option<u8>>()), 0..120),
    ) {
        let limits = DirectoryOptions { sharding_threshold: 400, links_max: None, fanout: 8 };
        let mut files = BTreeMap::new();
        let mut tree = Stored::new(&files, limits);
        for (name, content) in edits {
            let text = format!("/{name}");
            let edit = match content {
                Some(number) => link(&text, number.into(), Present::AnyFile),
                None => remove(&text, true),
            };
            tree.edit(&edit).unwrap();
            match content {
                Some(number) => files.insert(name.to_string(), number.into()),
                None => files.remove(&name.to_string()),
            };
            prop_assert_eq!(tree.root, build(&files, limits).0);
        }
    }
}

#[test]
fn edit_of_large_directory_touches_one_node_of_each_level() {
    let files = (0..100_000).map(|n| (format!("file{n}"), n)).collect();
    let mut tree = Stored::new(&files, DirectoryOptions::default());
    let before = tree.root;
    for edit in [link("/new", 1, Present::Nothing), remove("/new", false)] {
        tree.reads = 0;
        assert!(tree.edit(&edit).unwrap() <= 4);
        assert!(tree.reads <= 3, "{}", tree.reads);
    }
    assert_eq!(tree.root, before);
}

#[test]
fn new_tree_is_the_empty_directory_of_kubo() {
    let editor = Editor::empty();
    assert_eq!(editor.root().cid.to_string(), EMPTY_DIRECTORY);
    assert_eq!(editor.new_blocks().len(), 1);
}

#[test]
fn move_loses_and_repeats_nothing() {
    let mut tree = Stored::with(&["/a/x/f", "/b/x/g"]);
    let mut rename = |from, to| tree.edit(&Edit::Move(path(from), path(to))).map(drop);
    let refusal = rename("/a", "/a/x").unwrap_err();
    assert_eq!(refusal.to_string(), "cannot move /a into itself");
    assert_eq!(rename("/a/x", "/b"), Err(EditError::HasEntry));
    assert_eq!(rename("/a/x/f", "/a/x/f"), Ok(()));
    assert_eq!(rename("/a/x/f", "/b/x/f"), Ok(()));
    assert_eq!(tree.find("/a/x/f"), Err(EditError::Missing));
    assert_eq!(tree.find("/b/x/f"), Ok(file(0)));
}

#[test]
fn refused_edit_creates_no_parents() {
    let mut tree = Stored::with(&["/f"]);
    let (before, expected) = (tree.root, Present::Exactly(Some(file(0).cid)));
    assert_eq!(
        tree.edit(&link("/a/b", 1, expected)),
        Err(EditError::Changed)
    );
    assert_eq!(tree.root, before);
    assert_eq!(tree.edit(&link("/f", 1, expected)), Ok(1));
    assert_eq!(tree.edit(&link("/f", 2, expected)), Err(EditError::Changed));
}

#[test]
fn import_replaces_only_an_empty_tree() {
    let mut source = Stored::with(&["/old"]);
    let directory = source.find("/").unwrap();
    for (present, place) in [
        (&[][..], "/".to_owned()),
        (&["/own"], TreePath::of_import(&directory.cid).to_string()),
    ] {
        let mut tree = Stored::with(present);
        tree.blocks.extend(source.blocks.clone());
        for _ in 0..2 {
            tree.edit(&Edit::Import(directory)).unwrap();
            assert_eq!(tree.find(&place), Ok(directory));
        }
        assert!(present.iter().all(|path| tree.find(path).is_ok()));
    }
}

#[test]
fn repeated_copies_end_at_the_size_limit() {
    let mut tree = Stored::with(&["/a/f"]);
    let refusal = (0..64).find_map(|n| {
        let Edit::Link(_, place) = link(&format!("/a/{n}"), 0, Present::Nothing) else {
            unreachable!()
        };
        tree.edit(&Edit::Copy(path("/a"), place)).err()
    });
    assert!(refusal.unwrap().to_string().contains("64 PiB"));
}

#[test]
fn paths_are_cleaned_like_in_kubo() {
    for (text, clean) in [("/", "/"), ("/../a//./b/..", "/a"), ("/a/b/", "/a/b/")] {
        assert_eq!(path(text).to_string(), clean);
    }
    for text in [
        "",
        "a",
        &format!("/{}", "x".repeat(1025)),
        &"/x".repeat(257),
    ] {
        assert!(text.parse::<TreePath>().is_err(), "{text}");
    }
}
