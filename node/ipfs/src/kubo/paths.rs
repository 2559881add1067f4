//! Resolves paths with the blocks of Kubo.
//!
//! **Invariant:** each block on a path has matched its hash. Kubo's own `resolve` would follow a corrupt link.

use ipfs_cluster_protocol::{
    content::{
        DAG_PB,
        path::{ContentPath, PathError},
        resolver::PathResolver,
        unixfs::UnixFsError,
    },
    id::Cid,
};
use serde::Deserialize;

use super::{Kubo, rpc::Command};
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
        let (namespace, whole) = self.content_path(path).await?;
        let mut resolver = PathResolver::new(whole.clone());
        while let Some(block) = read::next_on_path(self, &resolver).await? {
            let is_dag_pb = resolver.rest().root.0.codec() == DAG_PB;
            // Below `/ipld/`, a name selects a field of a directory instead of an entry.
            let is_field = is_dag_pb && namespace == "ipld";
            if !is_field {
                // Kubo only gets a step that needs no further block.
                match resolver.push_block(&block.data) {
                    Ok(()) => continue,
                    // Clients know the words of Kubo for these errors.
                    Err(
                        PathError::NoLink { .. }
                        | PathError::NotADirectory(_)
                        | PathError::UnixFs(UnixFsError::Missing),
                    ) => {}
                    Err(error @ PathError::TooManyLinks(_)) => return Err(error.into()),
                    Err(error) if is_dag_pb => return Err(error.into()),
                    // Kubo has more codecs.
                    Err(_) => {}
                }
            }
            let Some(rest) = self.next_link(namespace, &whole, resolver.rest()).await? else {
                break;
            };
            if is_field {
                self.denylist.check_position(&block, &rest.root)?;
            }
            resolver = PathResolver::new(rest);
        }
        read::last_block(path, resolver.rest())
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

    /// Lets Kubo follow `rest`, which is the end of `whole`, up to its first link. Returns `None` if it has no link.
    async fn next_link(
        &self,
        namespace: &str,
        whole: &ContentPath,
        rest: &ContentPath,
    ) -> Result<Option<ContentPath>, IpfsError> {
        let names = &whole.segments;
        for end in names.len() - rest.segments.len() + 1..=names.len() {
            let start = format!("/{namespace}/{}/{}", whole.root, names[..end].join("/"));
            let mut found = ContentPath::parse(&self.resolve_with("resolve", &start).await?)?;
            if found.segments.is_empty() {
                found.segments = names[end..].to_vec();
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    async fn resolve_with(&self, command: &str, path: &str) -> Result<String, IpfsError> {
        let command = Command::new(command).with_argument("arg", path);
        let response: ResolveResponse = self.rpc.post_json(command, self.timeouts.request).await?;
        Ok(response.path)
    }
}
