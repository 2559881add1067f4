//! Routes the requests of the gateway by their host, then by their path.

use std::{sync::Arc, time::Duration};

use http::{Request, StatusCode};
use ipfs_cluster_control::features::{names::Resolver, sites::files::Rules};
use ipfs_cluster_ipfs::{BlockSource, IpfsNode, embedded::Embedded};
use ipfs_cluster_protocol::{
    api::{
        name::parse_name,
        query::Query,
        site::{is_domain, split_name},
    },
    content::ipns::format_name,
};

use super::{
    Endpoint, add_cors,
    cache::Cache,
    compression::Compressor,
    content_response::Disposition,
    generated::{Generated, Mount},
    handle,
    names::Names,
    pages::{PageCache, page_key},
    request::{self, Format, GatewayRequest},
    subdomain::{self, HostRoute},
    website::Website,
};
use crate::{
    error::ApiError,
    filters::{Matched, RequestBody},
    response::{self, Response},
    routing::records::record_response,
};

/// Maximum estimated size of the parsed rules of all websites in bytes.
pub(super) const RULES_BYTES_MAX: usize = 32 * 1024 * 1024;

pub(super) struct GatewayService {
    pub(super) node: Arc<Embedded>,
    /// Whether the gateway serves only content of the cluster.
    pub(super) cluster_only: bool,
    /// Host names whose subdomains contain the root CID.
    pub(super) hosts: Vec<String>,
    /// Maximum time until a response starts. After that, the status is 504.
    pub(super) timeout: Duration,
    pub(super) names: Names,
    pub(super) pages: PageCache,
    pub(super) rules: Cache<Arc<Rules>>,
    pub(super) compressor: Compressor,
}

impl GatewayService {
    pub(super) async fn respond(
        &self,
        request: Request<RequestBody>,
        endpoint: Result<Matched<Endpoint>, Response>,
    ) -> Response {
        self.node.client_seen();
        let site = match subdomain::route_by_host(&request, &self.hosts) {
            HostRoute::Response(mut response) => {
                add_cors(response.headers_mut());
                return response;
            }
            HostRoute::Root(root) => Ok(Some(Website::of_root(&root))),
            HostRoute::Name(name) => self.names.require(&name).await.map(Some),
            HostRoute::Path => {
                let endpoint = endpoint.as_ref().ok().map(|found| &found.endpoint);
                match self.site_of_host(&request, endpoint).await {
                    // Only a website can remove the CORS headers.
                    Ok(Some((site, host))) if self.names.resolver.is_site(&host) => {
                        return self.site(request.map(drop), &site, &host).await;
                    }
                    found => found.map(|found| found.map(|(site, _)| site)),
                }
            }
        };
        let mut response = self.by_specification(request, site, endpoint).await;
        add_cors(response.headers_mut());
        response
    }

    async fn by_specification(
        &self,
        request: Request<RequestBody>,
        site: Result<Option<Website>, ApiError>,
        endpoint: Result<Matched<Endpoint>, Response>,
    ) -> Response {
        let found = match (site, endpoint) {
            (Ok(Some(site)), _) => return self.website(request.map(drop), &site).await,
            (Ok(None), Ok(found)) => found,
            (Ok(None), Err(rejected)) => return rejected,
            (Err(error), _) => return error.gateway(),
        };
        match found.endpoint {
            Endpoint::Content => self.content(&request, None).await,
            Endpoint::Names => {
                let response = Box::pin(self.named_content(request.map(drop))).await;
                response.unwrap_or_else(|error| error.gateway())
            }
            Endpoint::Routing(api, resource) => {
                let gateway = subdomain::gateway_address(request.headers());
                let rest = found.parameters.concat();
                Box::pin(api.handle((resource, &rest), gateway, request)).await
            }
        }
    }

    /// Returns the content and the name of the host, or `None` if the path determines the response.
    ///
    /// A website hides `/ipfs/CID`, because foreign pages would run in its origin. Blocks, archives
    /// and the routing API stay available, because IPFS nodes may know the peer by the same name.
    async fn site_of_host<B>(
        &self,
        request: &Request<B>,
        endpoint: Option<&Endpoint>,
    ) -> Result<Option<(Website, String)>, ApiError> {
        let host = subdomain::host_name(request.headers());
        let Some(host) = host.filter(|host| is_domain(host) && !self.hosts.contains(host)) else {
            return Ok(None);
        };
        let is_download =
            |parsed: GatewayRequest| matches!(parsed.format, Format::Raw | Format::Car);
        match endpoint {
            Some(Endpoint::Routing(..)) => Ok(None),
            Some(Endpoint::Content) if GatewayRequest::parse(request).is_ok_and(is_download) => {
                Ok(None)
            }
            Some(Endpoint::Names) if request::wants_record(request) => Ok(None),
            // Links with a CID must not depend on DNS.
            Some(_) if !self.names.resolver.is_site(&host) => Ok(self
                .names
                .resolve(&host)
                .await
                .ok()
                .flatten()
                .zip(Some(host))),
            _ => Ok(Some((self.names.require(&host).await?, host))),
        }
    }

    /// Responds to `/ipns/NAME/…`.
    async fn named_content(&self, mut request: Request<()>) -> Result<Response, ApiError> {
        if let Some(response) = request::respond_without_content(&request) {
            return Ok(response);
        }
        let uri = request.uri().clone();
        let (name, path) = split_name(uri.path()).unwrap_or_default();
        if request::wants_record(&request) {
            return self.record(name, path, uri.query()).await;
        }
        // Unlike a peer ID, this form also fits into a host name.
        if let Some(usual) = name.parse().ok().map(|id| format_name(&id))
            && usual != name
        {
            let query = uri.query().map(|q| format!("?{q}")).unwrap_or_default();
            let location = format!("/ipns/{usual}{path}{query}");
            return Ok(response::redirect(StatusCode::FOUND, &location));
        }
        let site = self.names.require(name).await?;
        *request.uri_mut() = self.allowed_uri(&site, path, uri.query())?;
        let prefix = format!("/ipns/{name}");
        let response = self.content(&request, Some(site.mount(&prefix))).await;
        Ok(site.finish(response, &prefix, path))
    }

    /// Returns the signed record of a key, which clients verify themselves.
    async fn record(
        &self,
        name: &str,
        path: &str,
        query: Option<&str>,
    ) -> Result<Response, ApiError> {
        let id = parse_name(name).map_err(ApiError::bad_request)?;
        if path.len() > 1 {
            return Err(ApiError::bad_request(
                "an IPNS record has no paths; use /ipns/NAME",
            ));
        }
        self.node.denylist().check_name(&id)?;
        let record = record_response(&self.names.resolver, &id, self.names.scope).await;
        let mut record = record.ok_or_else(|| Resolver::unknown_name(name))?;
        let file = match Query::parse(query.unwrap_or_default()).get("filename") {
            "" => format!("{name}.ipns-record"),
            file => file.to_owned(),
        };
        Disposition::Attachment(file).add_to(record.headers_mut());
        Ok(record)
    }

    /// Returns the blocks that clients may read.
    pub(super) fn source(&self) -> Arc<dyn BlockSource> {
        match self.cluster_only {
            true => self.node.cluster_blocks(),
            false => self.node.block_source(),
        }
    }

    /// Responds to `/ipfs/CID/…`.
    pub(super) async fn content<B>(
        &self,
        request: &Request<B>,
        mount: Option<Mount<'_>>,
    ) -> Response {
        let (key, removals) = (page_key(request), self.node.removals());
        if let Some(page) = key.as_ref().and_then(|key| self.pages.get(key, removals)) {
            return page.response(request.headers());
        }
        // Without the box, each request for a cached page would move this large future.
        let response = Box::pin(handle(&self.node, &self.source(), request, mount)).await;
        let is_generated = response.extensions().get::<Generated>().is_some();
        match key.filter(|_| response.status() == StatusCode::OK && !is_generated) {
            Some(key) => self.pages.keep(key, removals, response).await,
            None => response,
        }
    }
}
