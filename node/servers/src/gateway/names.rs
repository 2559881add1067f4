//! Finds the content of a host or of `/ipns/NAME`.

use ipfs_cluster_control::names::{Resolver, SearchScope};
use ipfs_cluster_protocol::api::query::escape_component;

use super::website::Website;
use crate::error::ApiError;

pub(super) struct Names {
    pub(super) resolver: Resolver,
    /// Whether the gateway searches for the records of foreign keys.
    pub(super) scope: SearchScope,
}

impl Names {
    /// Returns the content of a name, which must exist.
    pub(super) async fn require(&self, name: &str) -> Result<Website, ApiError> {
        let site = self.resolve(name).await?;
        site.ok_or_else(|| Resolver::unknown_name(name).into())
    }

    /// Follows a name to its content. Returns `None` if the name does not exist.
    pub(super) async fn resolve(&self, name: &str) -> Result<Option<Website>, ApiError> {
        let resolved = self.resolver.resolve_with_aliases(name, self.scope).await?;
        Ok(resolved.map(|(resolved, aliases)| Website {
            base: escape_path(&resolved.path),
            name: Some((format!("/ipns/{name}"), resolved.max_age)),
            aliases,
        }))
    }

    /// Returns the bases that a website had before its recent changes, the latest first.
    pub(super) async fn former_bases(&self, site: &Website) -> Vec<String> {
        let Some((name, _)) = &site.name else {
            return Vec::new();
        };
        let paths = self.resolver.former_paths(name, self.scope).await;
        paths.iter().map(|path| escape_path(path)).collect()
    }
}

fn escape_path(path: &str) -> String {
    if path.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'/') {
        return path.to_owned();
    }
    let names: Vec<String> = path.split('/').map(escape_component).collect();
    names.join("/")
}
