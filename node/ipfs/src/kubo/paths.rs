//! Resolves paths with the blocks of Kubo.
//!
//! The peer follows the codecs that it knows. Kubo takes the other steps, each within one block.
//!
//! **Invariant:** each block on a path has matched its hash. Kubo's own `resolve` would follow a corrupt link.

use ipfs_cluster_protocol::{
    content::{
        DAG_CBOR, DAG_JSON, DAG_PB, RAW,
        path::{ContentPath, PathError},
        resolver::PathResolver,
    },
    id::Cid,
};
use serde::Deserialize;

use super::Kubo;
use crate::{
    IpfsError,
    denylist::{Subject, is_ipld},
    read,
};

#[derive(Deserialize)]
struct ResolveResponse {
    #[serde(rename = "Path")]
    path: String,
}

impl Kubo {
    pub(super) async fn resolve_path(&self, path: &str) -> Result<Cid, IpfsError> {
        if let Ok(ContentPath { root, segments }) = ContentPath::parse(path)
            && segments.is_empty()
        {
            return Ok(root);
        }
        let (namespace, start) = self.content_path(path).await?;
        let found = self.follow_hashed(namespace, start).await?;
        // Only the refusal of Kubo counts. It has its own denylists, and clients know its words for a wrong name.
        self.resolve_with("resolve", path).await?;
        read::last_block(path, &found?)
    }

    /// Returns the end of a path. The inner error is that of a name which the peer cannot follow.
    async fn follow_hashed(
        &self,
        namespace: &str,
        start: ContentPath,
    ) -> Result<Result<ContentPath, PathError>, IpfsError> {
        let begin = |path| PathResolver::new(path).below_ipld(namespace == "ipld");
        let mut resolver = begin(start);
        while let Some(block) = read::next_on_path(self, &resolver).await? {
            let codec = resolver.rest().root.0.codec();
            if [DAG_CBOR, DAG_JSON, DAG_PB, RAW].contains(&codec) {
                match resolver.push_block(&block.data) {
                    Ok(()) => {
                        self.denylist.check_step(&block, &resolver)?;
                        continue;
                    }
                    // Kubo decodes larger values. It also accepts names such as the index `00`, which could evade a rule.
                    Err(PathError::Ipld(_)) if self.denylist.is_empty() => {}
                    Err(error) => return Ok(Err(error)),
                }
            }
            let Some(rest) = self.next_link(namespace, resolver.rest()).await? else {
                break;
            };
            resolver = begin(rest);
        }
        Ok(Ok(resolver.rest().clone()))
    }

    /// Returns the namespace and the cleaned path. Replaces an IPNS name with its target, for which Kubo reads no block.
    async fn content_path(&self, path: &str) -> Result<(&'static str, ContentPath), IpfsError> {
        let clean = |path: &str| Subject::parse(path).map_or(path.to_owned(), |s| s.to_path());
        let path = match clean(path) {
            name if name.starts_with("/ipns/") => &self.resolve_with("name/resolve", &name).await?,
            _ => path,
        };
        let namespace = if is_ipld(path) { "ipld" } else { "ipfs" };
        Ok((namespace, ContentPath::parse(&clean(path))?))
    }

    /// Lets Kubo follow a path up to its first link. Returns `None` if it has no link.
    async fn next_link(
        &self,
        namespace: &str,
        path: &ContentPath,
    ) -> Result<Option<ContentPath>, IpfsError> {
        let names = &path.segments;
        for end in 1..=names.len() {
            let start = format!("/{namespace}/{}/{}", path.root, names[..end].join("/"));
            let mut found = ContentPath::parse(&self.resolve_with("resolve", &start).await?)?;
            if found.segments.is_empty() {
                found.segments = names[end..].to_vec();
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    async fn resolve_with(&self, command: &str, path: &str) -> Result<String, IpfsError> {
        let command = self.read_command(command, path);
        let response: ResolveResponse = self.rpc.post_json(command, self.timeouts.request).await?;
        Ok(response.path)
    }
}
