//! Finds the content of a name in the table of the websites, then in DNS.

use std::{sync::Arc, time::Duration};

use http::StatusCode;
use ipfs_cluster_control::cluster::sites::{NAME_CHAIN_MAX, find_site};
use ipfs_cluster_protocol::{
    api::{query::escape_component, site::split_name},
    limits::SITE_TARGET_BYTES_MAX,
    site::Site,
};
use ipfs_cluster_runtime::env::wall_clock;
use tokio::sync::watch;

use super::{dnslink::DnsLinks, website::Website};
use crate::error::ApiError;

/// Time for which browsers use the files of a website without a request.
const SITE_MAX_AGE: Duration = Duration::from_secs(60);
/// Time in milliseconds after a change for which open pages still get files of their version.
const PREVIOUS_VERSION_MS: u64 = 60 * 60 * 1000;

pub(super) struct Names {
    pub(super) sites: watch::Receiver<Arc<[Site]>>,
    /// `None` with `Gateway.NoDNSLink`.
    pub(super) dns: Option<DnsLinks>,
}

/// Returns the error for a name without content.
pub(super) fn unknown_name(name: &str) -> ApiError {
    if !name.contains('.') {
        let text = "the embedded IPFS node does not support IPNS keys; use a domain";
        return ApiError::new(StatusCode::NOT_IMPLEMENTED, text);
    }
    let text = format!("404 page not found: {name} is not a site of this gateway; use /ipfs/CID");
    ApiError::new(StatusCode::NOT_FOUND, text)
}

impl Names {
    pub(super) fn is_site(&self, host: &str) -> bool {
        find_site(&self.sites.borrow(), host).is_some()
    }

    /// Returns the content of a name, which must exist.
    pub(super) async fn require(&self, name: &str) -> Result<Website, ApiError> {
        self.resolve(name).await?.ok_or_else(|| unknown_name(name))
    }

    /// Follows a name to its content. Returns `None` if the name does not exist.
    pub(super) async fn resolve(&self, first: &str) -> Result<Option<Website>, ApiError> {
        let sites = self.sites.borrow().clone();
        let (mut name, mut below, mut max_age) = (first.to_owned(), String::new(), Duration::MAX);
        for _ in 0..NAME_CHAIN_MAX {
            let site = find_site(&sites, &name);
            let link = match (site, &self.dns) {
                (Some(site), _) => Some((site.target.clone(), SITE_MAX_AGE)),
                (None, Some(dns)) => Box::pin(dns.find(&name)).await?,
                (None, None) => None,
            };
            let (target, ttl) = match link {
                Some(link) => link,
                None if name == first => return Ok(None),
                None => return Err(unknown_name(&name)),
            };
            max_age = max_age.min(ttl);
            let Some((next, path)) = split_name(&target) else {
                return Ok(Some(Website {
                    base: escape_path(&target) + &below,
                    max_age: Some(max_age),
                    previous: site
                        .and_then(recent_target)
                        .map(|old| escape_path(old) + &below),
                }));
            };
            name = next.to_owned();
            below = escape_path(path) + &below;
            if below.len() > SITE_TARGET_BYTES_MAX {
                return Err(ApiError::bad_request(format!(
                    "path of {first} is too long"
                )));
            }
        }
        let text = format!("failed to resolve {first}: more than {NAME_CHAIN_MAX} links");
        Err(ApiError::bad_request(text))
    }
}

/// Returns the previous content of a website that changed recently.
fn recent_target(site: &Site) -> Option<&str> {
    let previous = site.previous.as_deref()?;
    let is_recent = wall_clock().ms_since(site.updated_at) < PREVIOUS_VERSION_MS;
    (is_recent && split_name(previous).is_none()).then_some(previous)
}

fn escape_path(path: &str) -> String {
    let names: Vec<String> = path.split('/').map(escape_component).collect();
    names.join("/")
}
