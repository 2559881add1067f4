//! Follows a path from block to block: through directories, also sharded ones, and through the values
//! of dag-cbor and dag-json.

use ipfs_cluster_core::{id::Cid, limits::PATH_DEPTH_MAX};

use super::{
    DAG_CBOR, DAG_JSON, DAG_PB,
    dag_pb::DagPbNode,
    ipld::{self, Ipld},
    path::{ContentPath, DirectoryLookup, PathError},
};

/// Resolution of a path.
///
/// [`PathResolver::next_block`] returns the block to read next, and [`PathResolver::push_block`] takes
/// it.
#[derive(Debug)]
pub struct PathResolver {
    /// Node that the first names lead to, and the other names.
    rest: ContentPath,
    /// Nodes before that one.
    parents: Vec<Cid>,
    /// Unfinished lookup in a directory of several blocks.
    lookup: Option<DirectoryLookup>,
    /// Whether the other names select a value within the node.
    ends_inside: bool,
    reads_fields: bool,
    prefers_positions: bool,
    /// Whether the last block was left through `Links/N/Hash`.
    took_position: bool,
}

impl PathResolver {
    /// Starts at the root of a path.
    #[must_use]
    pub fn new(path: ContentPath) -> Self {
        Self {
            rest: path,
            parents: Vec::new(),
            lookup: None,
            ends_inside: false,
            reads_fields: false,
            prefers_positions: false,
            took_position: false,
        }
    }

    /// Accepts the fields `Data` and `Links` of a dag-pb node that has no link with this name.
    #[must_use]
    pub fn with_fields(mut self) -> Self {
        self.reads_fields = true;
        self
    }

    /// If set, reads `Links/N/Hash` as fields even in a directory with the entry `Links`, as Kubo does below `/ipld/`.
    #[doc(hidden)]
    #[must_use]
    pub fn below_ipld(mut self, is_ipld: bool) -> Self {
        self.prefers_positions = is_ipld;
        self
    }

    /// Returns whether the last step has selected a link of a dag-pb node by its position instead of its name.
    #[doc(hidden)]
    #[must_use]
    pub fn took_position(&self) -> bool {
        self.took_position
    }

    /// Returns the current node with the remaining names. At the end, these lead to a value within it.
    #[must_use]
    pub fn rest(&self) -> &ContentPath {
        &self.rest
    }

    /// Returns the nodes on the path so far, the current one last.
    #[must_use]
    pub fn nodes(&self) -> Vec<Cid> {
        [&self.parents[..], &[self.rest.root]].concat()
    }

    /// Returns the block to read next, or `None` at the end.
    #[must_use]
    pub fn next_block(&self) -> Option<Cid> {
        let has_ended = self.ends_inside || self.rest.segments.is_empty();
        let inner = self.lookup.as_ref().map(DirectoryLookup::next_block);
        (!has_ended).then(|| inner.unwrap_or(self.rest.root))
    }

    /// Takes the block that [`Self::next_block`] named.
    pub fn push_block(&mut self, block: &[u8]) -> Result<(), PathError> {
        let cid = self.rest.root;
        let Some(name) = self.rest.segments.first() else {
            return Ok(());
        };
        self.took_position = false;
        let is_position = cid.0.codec() == DAG_PB
            && matches!(&self.rest.segments[..], [a, _, b, ..] if a == "Links" && b == "Hash");
        if [DAG_CBOR, DAG_JSON].contains(&cid.0.codec()) || is_position && self.prefers_positions {
            return self.follow_values(block);
        }
        let is_root = self.lookup.is_none();
        let lookup = self.lookup.take();
        let mut lookup = lookup.unwrap_or_else(|| DirectoryLookup::new(cid, name));
        match lookup.push_block(block) {
            Ok(Some(found)) => self.enter(found, 1),
            Ok(None) => {
                self.lookup = Some(lookup);
                Ok(())
            }
            // Programs also use dag-pb without UnixFS.
            Err(error) if is_root && cid.0.codec() == DAG_PB => {
                let links = DagPbNode::decode(block)?.links;
                let is_other = matches!(error, PathError::NotADirectory(_) | PathError::UnixFs(_));
                match links
                    .iter()
                    .find(|link| is_other && link.name == name.as_bytes())
                {
                    Some(link) => self.enter(link.cid, 1),
                    None if self.reads_fields => self.follow_values(block),
                    None => Err(error),
                }
            }
            Err(error) => Err(error),
        }
    }

    /// Follows names within a block, up to the first link.
    fn follow_values(&mut self, block: &[u8]) -> Result<(), PathError> {
        let cid = self.rest.root;
        let root = ipld::decode(cid.0.codec(), block)?;
        let (mut value, mut used) = (&root, 0);
        while let Some(name) = self.rest.segments.get(used)
            && !matches!(value, Ipld::Link(_))
        {
            value = value.get(name).ok_or_else(|| PathError::NoLink {
                name: name.clone(),
                under: cid,
            })?;
            used += 1;
        }
        match value {
            Ipld::Link(next) => {
                self.took_position = cid.0.codec() == DAG_PB;
                self.enter(**next, used)
            }
            _ => {
                self.ends_inside = true;
                Ok(())
            }
        }
    }

    /// Continues at the node that some names lead to. A node that is only a link needs no name.
    fn enter(&mut self, next: Cid, names: usize) -> Result<(), PathError> {
        if self.parents.len() >= 2 * PATH_DEPTH_MAX {
            return Err(PathError::TooManyLinks(next));
        }
        self.rest.segments.drain(..names);
        self.parents
            .push(std::mem::replace(&mut self.rest.root, next));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{RAW, dag_pb::DagPbLink, hash::build_cid};

    #[derive(Default)]
    struct Blocks(BTreeMap<Cid, Vec<u8>>);

    impl Blocks {
        fn add(&mut self, codec: u64, data: Vec<u8>) -> Cid {
            let cid = build_cid(1, codec, 0x12, 32, &data).unwrap();
            self.0.insert(cid, data);
            cid
        }

        fn add_json(&mut self, codec: u64, json: &str) -> Cid {
            let value = ipld::decode(DAG_JSON, json.as_bytes()).unwrap();
            self.add(codec, ipld::encode(codec, &value).unwrap())
        }

        fn add_node(&mut self, data: Option<&[u8]>, name: &str, cid: Cid) -> Cid {
            let (name, dag_size) = (name.into(), 0);
            let links = vec![DagPbLink {
                cid,
                name,
                dag_size,
            }];
            let data = data.map(<[u8]>::to_vec);
            self.add(DAG_PB, DagPbNode { links, data }.encode())
        }

        fn resolve(&self, mut resolver: PathResolver) -> Result<(Vec<Cid>, String), PathError> {
            while let Some(cid) = resolver.next_block() {
                resolver.push_block(&self.0[&cid])?;
            }
            Ok((resolver.nodes(), resolver.rest().segments.join("/")))
        }
    }

    fn start(root: Cid, names: &str) -> PathResolver {
        PathResolver::new(ContentPath::parse(&format!("{root}/{names}")).unwrap())
    }

    #[test]
    fn path_crosses_all_codecs() {
        let mut blocks = Blocks::default();
        let file = blocks.add(RAW, b"picture".to_vec());
        let dir = blocks.add_node(Some(&[8, 1]), "1.png", file);
        let plain = blocks.add_node(None, "d", dir);
        let alias = blocks.add_json(DAG_JSON, &format!(r#"{{"/":"{plain}"}}"#));
        let json = format!(r#"{{"a":[{{"/":"{alias}"}},{{"n":1}}]}}"#);
        let root = blocks.add_json(DAG_CBOR, &json);
        let resolve = |names| blocks.resolve(start(root, names));
        let all = vec![root, alias, plain, dir, file];
        assert_eq!(resolve("a/0/d/1.png"), Ok((all.clone(), String::new())));
        assert_eq!(resolve("a/1/n"), Ok((vec![root], "a/1/n".to_owned())));
        assert_eq!(
            resolve("a/0/d/1.png/x"),
            Err(PathError::NotADirectory(file))
        );
        for (names, name, under) in [
            ("a/2", "2", root),
            ("a/00", "00", root),
            ("a/0/d/Links", "Links", dir),
        ] {
            let name = name.to_owned();
            assert_eq!(resolve(names), Err(PathError::NoLink { name, under }));
        }
        let fields = start(root, "a/0/d/Links/0/Hash").with_fields();
        assert_eq!(blocks.resolve(fields), Ok((all, String::new())));
    }

    #[test]
    fn position_wins_over_a_name_only_below_ipld() {
        let mut blocks = Blocks::default();
        let mut node = blocks.add(RAW, b"text".to_vec());
        for name in ["Hash", "0", "Links"] {
            node = blocks.add_node(Some(&[8, 1]), name, node);
        }
        for (is_ipld, names_left) in [(false, 2), (true, 0)] {
            let mut resolver = start(node, "Links/0/Hash").below_ipld(is_ipld);
            resolver.push_block(&blocks.0[&node]).unwrap();
            let found = (resolver.took_position(), resolver.rest().segments.len());
            assert_eq!(found, (is_ipld, names_left));
        }
    }

    #[test]
    fn chain_of_links_is_limited() {
        let mut blocks = Blocks::default();
        let mut cid = blocks.add_json(DAG_JSON, r#"{"a":1}"#);
        for _ in 0..3 * PATH_DEPTH_MAX {
            cid = blocks.add_json(DAG_JSON, &format!(r#"{{"/":"{cid}"}}"#));
        }
        let resolved = blocks.resolve(start(cid, "a"));
        assert!(matches!(resolved, Err(PathError::TooManyLinks(_))));
    }
}
