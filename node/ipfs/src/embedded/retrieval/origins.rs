//! Fetches blocks from the gateways that the origins of pins name.
//!
//! A client has chosen the gateway, so plain HTTP and private addresses are permitted. For a tenant, `Swarm.AddrFilters`
//! applies.

use std::{
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use indexmap::IndexMap;
use ipfs_cluster_protocol::id::{Cid, PeerId};
use ipfs_cluster_runtime::{
    env::Connect,
    http::{tls::TlsConnect, url::HttpUrl},
};
use multiaddr::Multiaddr;
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;

use super::{
    FilteredConnect,
    address::gateway_url,
    gateway::{Gateway, Role},
};
use crate::{BlockSource, IpfsError, embedded::swarm::AddressFilter};

/// Maximum number of gateways whose connections and pauses are kept.
const KNOWN_GATEWAYS_MAX: usize = 256;
/// Maximum number of gateways among the origins of a pin that are used.
const GATEWAYS_PER_PIN_MAX: usize = 8;

/// Start of the origins of tenants and catalogs. It never leaves this peer.
const FILTERED: &str = "filtered:";

/// URL of a gateway, and the record that it has sent.
type NamedRecord = (String, Vec<u8>);

/// Gateways among the origins of all pins. The pins share connections, limits and pauses.
pub struct OriginGateways {
    connect: Arc<dyn Connect>,
    /// Connections below TLS.
    connect_tls: Arc<dyn Connect>,
    /// Created on first use, because it reads the certificate authorities of the machine.
    tls: OnceLock<Result<Arc<dyn Connect>, String>>,
    /// Gateways by URL, the least recently used one first.
    known: Mutex<IndexMap<String, Arc<Gateway>>>,
    /// Gateways of tenants. They share neither connections nor pauses with the others.
    filtered: Option<Box<Self>>,
}

impl fmt::Debug for OriginGateways {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OriginGateways").finish_non_exhaustive()
    }
}

impl OriginGateways {
    /// Creates an empty set.
    pub fn new(connect: Arc<dyn Connect>) -> Self {
        Self {
            connect_tls: connect.clone(),
            connect,
            tls: OnceLock::new(),
            known: Mutex::default(),
            filtered: None,
        }
    }

    /// Adds the gateways of tenants, whose addresses must pass a filter.
    pub(in crate::embedded) fn with_filter(self, filter: &AddressFilter) -> Self {
        let connect = |is_https| {
            Arc::new(FilteredConnect {
                connect: self.connect.clone(),
                filter: filter.clone(),
                is_https,
            })
        };
        let filtered = Some(Box::new(Self {
            connect_tls: connect(true),
            ..Self::new(connect(false))
        }));
        Self { filtered, ..self }
    }

    /// Lets the set use [untrusted](Self::untrusted) gateways outside these ranges of addresses.
    #[must_use]
    pub fn excluding(self, ranges: Vec<Multiaddr>) -> Self {
        self.with_filter(&AddressFilter::new(ranges))
    }

    /// Marks an origin as one whose addresses must pass the filter.
    #[must_use]
    pub fn untrusted(origin: &str) -> String {
        format!("{FILTERED}{origin}")
    }

    /// Returns the record of a name from the gateway at an origin. The caller verifies the record.
    ///
    /// # Errors
    /// The error contains the URL of the gateway.
    pub async fn name_record(&self, origin: &str, name: &PeerId) -> Result<NamedRecord, String> {
        let gateway = self
            .at_origin(origin)
            .ok_or("invalid address of a gateway")?;
        let named = |cause| format!("gateway {}: {cause}", gateway.name);
        let record = gateway.name_record(name).await.map_err(named)?;
        Ok((gateway.name.clone(), record))
    }

    fn at_origin(&self, origin: &str) -> Option<Arc<Gateway>> {
        let (set, address) = match origin.strip_prefix(FILTERED) {
            Some(address) => (self.filtered.as_deref()?, address),
            None => (self, origin),
        };
        Some(set.gateway(gateway_url(address, |_| true)?))
    }

    /// Returns the blocks of the gateways among the origins of a pin, or `None` if there are none.
    pub fn source(&self, origins: &[String]) -> Option<GatewaySource> {
        let gateways = origins.iter().filter_map(|origin| self.at_origin(origin));
        let gateways: Vec<_> = gateways.take(GATEWAYS_PER_PIN_MAX).collect();
        (!gateways.is_empty()).then(|| GatewaySource {
            gateways: Mutex::new(gateways),
            last_error: Mutex::default(),
        })
    }

    fn gateway(&self, url: HttpUrl) -> Arc<Gateway> {
        let connect = match url.is_https() {
            true => self.tls.get_or_init(|| self.new_tls()).clone(),
            false => Ok(self.connect.clone()),
        };
        let name = Gateway::name_of(&url);
        let mut known = self.known.lock();
        let gateway = known.shift_remove(&name);
        let gateway = gateway.unwrap_or_else(|| Arc::new(Gateway::new(url, Role::Origin, connect)));
        if known.len() >= KNOWN_GATEWAYS_MAX {
            known.shift_remove_index(0);
        }
        known.insert(name, gateway.clone());
        gateway
    }

    fn new_tls(&self) -> Result<Arc<dyn Connect>, String> {
        let tls = TlsConnect::with_system_roots(self.connect_tls.clone())?;
        Ok(Arc::new(tls))
    }
}

/// Blocks of the gateways of one pin.
pub struct GatewaySource {
    /// The gateway that has sent the latest block comes first.
    gateways: Mutex<Vec<Arc<Gateway>>>,
    last_error: Mutex<Option<String>>,
}

impl fmt::Debug for GatewaySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GatewaySource").finish_non_exhaustive()
    }
}

impl GatewaySource {
    /// See [`Gateway::turn_ahead`].
    pub(in crate::embedded) async fn turn_ahead(&self) -> Option<OwnedSemaphorePermit> {
        let first = self.gateways.lock().first()?.clone();
        first.turn_ahead().await
    }

    /// See [`Gateway::is_working`].
    pub(in crate::embedded) fn is_working(&self, time: Duration) -> bool {
        self.gateways
            .lock()
            .iter()
            .any(|gateway| gateway.is_working(time))
    }

    /// Returns whether a gateway is down or busy, so that a block that has just failed may arrive later.
    pub(crate) fn has_outage(&self) -> bool {
        self.gateways.lock().iter().any(|it| it.has_pause())
    }

    /// Returns the latest error, including the URL of its gateway.
    pub fn last_error(&self) -> Option<String> {
        self.last_error.lock().clone()
    }
}

#[async_trait]
impl BlockSource for GatewaySource {
    async fn get(&self, cid: &Cid) -> Result<Bytes, IpfsError> {
        let (gateways, of_first) = (self.gateways.lock().clone(), Mutex::new(String::new()));
        for (position, gateway) in gateways.into_iter().enumerate() {
            // The first gateway has worked before, so an unreachable one must not hide its refusal.
            let report = |cause: &str| {
                let mut error = format!("gateway {}: {cause}", gateway.name);
                match position {
                    0 => *of_first.lock() = format!("{error}; "),
                    _ => error.insert_str(0, &of_first.lock()),
                }
                *self.last_error.lock() = Some(error);
            };
            if let Some(block) = gateway.fetch(cid, report).await {
                let mut gateways = self.gateways.lock();
                gateways.sort_by_key(|other| !Arc::ptr_eq(other, &gateway));
                return Ok(block);
            }
        }
        Err(IpfsError::NotFound(self.last_error().unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::future::join_all;
    use ipfs_cluster_protocol::{api::pin::origin, content::options::ImportOptions};
    use ipfs_cluster_tests::{
        import_file,
        stubs::http_server::{ScriptedConnect, ScriptedServer, Step, plain},
    };

    use tokio::time::{Instant, timeout};

    use super::{super::gateway::REQUESTS_MAX, *};

    const SECOND: Duration = Duration::from_secs(1);

    fn block() -> (Cid, String) {
        let options = ImportOptions {
            raw_leaves: true,
            ..ImportOptions::default()
        };
        (import_file(&"data".into(), &options).0.cid, "data".into())
    }

    fn source(server: &Arc<ScriptedServer>) -> GatewaySource {
        let gateways = OriginGateways::new(Arc::new(ScriptedConnect(server.clone())));
        let origins = [origin("http://gw.test").unwrap()];
        gateways.source(&origins).unwrap()
    }

    fn head(status: u16, header: &str) -> Vec<Step> {
        let head = format!("HTTP/1.1 {status} X\r\n{header}\r\ncontent-length: 0\r\n\r\n");
        vec![Step::Wait(SECOND), Step::Send(head.into())]
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_requests_share_the_longest_requested_pause() {
        let ((cid, data), count) = (block(), AtomicUsize::new(0));
        let server = ScriptedServer::new(move |_| match count.fetch_add(1, Ordering::Relaxed) {
            3 => head(429, "retry-after: 50"),
            ..REQUESTS_MAX => head(429, "a: b"),
            _ => plain(200, &data),
        });
        let (source, start) = (source(&server), Instant::now());
        let blocks = join_all((0..50).map(|_| source.get(&cid))).await;
        assert!(blocks.iter().all(|block| *block == Ok("data".into())));
        assert_eq!(start.elapsed().as_secs(), 51);
    }

    #[tokio::test(start_paused = true)]
    async fn limited_gateway_is_working_and_hanging_one_is_not() {
        let hang = vec![Step::Wait(600 * SECOND)];
        for (steps, is_working) in [(head(429, "retry-after: 60"), true), (hang, false)] {
            let source = source(&ScriptedServer::new(move |_| steps.clone()));
            let waited = timeout(60 * SECOND, source.get(&block().0)).await;
            assert!(!matches!(waited, Ok(Ok(_))));
            assert_eq!(source.is_working(SECOND), is_working);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn missing_blocks_do_not_stop_the_present_ones() {
        for (missing, seconds_max) in [
            (plain(404, ""), 0),
            (plain(504, ""), 0),
            (plain(500, "ipld: could not find node"), 0),
            (plain(502, "peer does not have it"), 0),
            (plain(500, "no such key"), 10),
            // Four pauses, and two for the attempts that remain after the first block.
            (plain(502, ""), 15 + 3),
            (vec![Step::Wait(600 * SECOND)], 300),
        ] {
            let ((cid, data), lost) = (block(), ipfs_cluster_tests::random_cid().parse().unwrap());
            let server = ScriptedServer::new(move |request| {
                match request.target.contains(&cid.to_string()) {
                    true => plain(200, &data),
                    false => missing.clone(),
                }
            });
            let (source, start) = (source(&server), Instant::now());
            let cids = [vec![lost; 60], vec![cid; 200]].concat();
            let blocks = join_all(cids.iter().map(|cid| source.get(cid))).await;
            assert_eq!(blocks.iter().flatten().count(), 200);
            assert!(
                start.elapsed().as_secs() <= seconds_max,
                "{:?}",
                start.elapsed()
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn failing_gateway_gets_few_requests() {
        let (server, (cid, _)) = (ScriptedServer::new(|_| head(503, "a: b")), block());
        let source = source(&server);
        for result in join_all((0..1000).map(|_| source.get(&cid))).await {
            let error = result.unwrap_err().to_string();
            assert!(error.starts_with("gateway http://gw.test: response 503"));
        }
        assert_eq!(server.requests().len(), 5 * REQUESTS_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn redirects_lead_only_to_subdomains() {
        for (location, is_followed) in [
            ("http://cid.ipfs.gw.test/?format=raw", true),
            ("http://cid.ipfs.gw.test:81/", false),
            ("http://cid.ipfs.gw.test.other.test/", false),
            ("http://other.test/", false),
        ] {
            let (cid, data) = block();
            let server = ScriptedServer::new(move |request| match &*request.headers["host"] {
                "gw.test" => head(301, &format!("location: {location}")),
                _ => plain(200, &data),
            });
            let result = source(&server).get(&cid).await;
            assert_eq!(result.is_ok(), is_followed, "{location}: {result:?}");
            assert_eq!(server.requests().len(), 1 + usize::from(is_followed));
        }
    }
}
