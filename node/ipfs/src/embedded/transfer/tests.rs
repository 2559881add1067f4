//! Copies pins between whole nodes, with real sockets and files.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures::future::join_all;
use ipfs_cluster_protocol::{
    content::{Block, options::ImportOptions},
    pin::PinMode,
};
use ipfs_cluster_runtime::env::real;
use ipfs_cluster_tests::{
    import_file, random_bytes,
    relay::{LinkCondition, NetworkConditions, Relay as Uplink},
    stubs::peer,
};
use tempfile::TempDir;
use tokio::{io::AsyncReadExt, sync::watch};
use tokio_util::compat::TokioAsyncReadCompatExt;

use super::{
    super::{Embedded, EmbeddedConfig, Members, PinDepth, PinSources, WantedPins},
    message::{Group, RelayedPin, Request, UNANSWERED_MAX, write_frame},
    *,
};
use crate::{IpfsError, IpfsNode, IpfsStream, NodePinRequest, Reach, embedded};

/// Cluster that names the same sources for all pins.
#[derive(Debug, Default)]
struct Cluster(Mutex<PinSources>);

#[async_trait]
impl Members for Cluster {
    async fn announcers(&self, _: Reach) -> Option<BTreeSet<PeerId>> {
        None
    }

    async fn own_announcements(&self, cids: Vec<Cid>, _: Arc<BTreeSet<PeerId>>) -> Vec<Cid> {
        cids
    }

    async fn dht_servers(&self) -> Vec<String> {
        Vec::new()
    }

    async fn sources(&self, _: &Cid) -> PinSources {
        self.0.lock().clone()
    }
}

#[async_trait]
impl WantedPins for Cluster {
    async fn list(&self) -> Result<IpfsStream<(Cid, PinDepth)>, IpfsError> {
        Err(IpfsError::rejected("no quorum"))
    }
}

struct Member {
    node: Arc<Embedded>,
    cluster: Arc<Cluster>,
    dir: TempDir,
}

impl Member {
    async fn start() -> Self {
        Self::with_storage(1 << 30).await
    }

    async fn with_storage(storage_max: u64) -> Self {
        let (dir, cluster) = (tempfile::tempdir().unwrap(), Arc::<Cluster>::default());
        let (mut config, env) = (EmbeddedConfig::on_loopback(dir.path()), real::env());
        config.storage_max = storage_max;
        let node = embedded::start_in_cluster(config, cluster.clone(), Denylist::default(), &env);
        let node = node.await.unwrap();
        node.join_cluster(cluster.clone());
        Self { node, cluster, dir }
    }

    fn id(&self) -> PeerId {
        self.node.peer_id().clone()
    }

    async fn pin(&self, cid: Cid) {
        let request = NodePinRequest::new(cid, PinMode::Recursive, "");
        self.node.pin(request, Box::new(|_| {})).await.unwrap();
        assert_eq!(self.node.missing_content(cid).await, Ok(None));
    }

    /// Returns a block of a pin from the members, without bitswap.
    async fn copy(&self, cid: Cid) -> Option<Bytes> {
        let supply = Supply::new(&self.node.transfers, cid);
        supply.get(&cid).await.unwrap()
    }
}

/// Starts connected members.
async fn members<const N: usize>() -> [Member; N] {
    members_with_storage([1 << 30; N]).await
}

async fn members_with_storage<const N: usize>(bytes: [u64; N]) -> [Member; N] {
    let all = join_all(bytes.map(Member::with_storage)).await;
    for (n, member) in all.iter().enumerate() {
        let others = all.iter().map(Member::id).filter(|id| *id != member.id());
        member.node.set_members(&Vec::from_iter(others));
        for earlier in &all[..n] {
            let address = earlier.node.addresses().remove(0);
            member.node.swarm_connect(address).await.unwrap();
            while !earlier.node.swarm.is_connected(&member.id()) {
                tokio::task::yield_now().await;
            }
        }
    }
    all.try_into().ok().unwrap()
}

fn file(bytes: usize) -> (Cid, Vec<Block>) {
    let (root, blocks) = import_file(&random_bytes(bytes).into(), &ImportOptions::default());
    (root.cid, blocks)
}

#[tokio::test]
async fn holders_send_only_the_missing_blocks() {
    const BYTES: u64 = 16 << 20;
    let [a, b, new] = members().await;
    let (root, blocks) = file(BYTES as usize);
    for holder in [&a, &b] {
        holder.node.block_put(blocks.clone()).await.unwrap();
    }
    new.node.block_put(blocks[..32].to_vec()).await.unwrap();
    new.cluster.0.lock().holders = vec![a.id(), b.id()];
    new.pin(root).await;
    let received = new.node.traffic().received;
    assert!(
        (BYTES / 2..BYTES * 51 / 100).contains(&received),
        "{received}"
    );
    for holder in [&a, &b] {
        assert!(holder.node.traffic().sent > BYTES / 16);
    }
}

#[tokio::test]
async fn each_node_of_a_chain_sends_once_although_the_first_has_not_started() {
    const BYTES: u64 = 16 << 20;
    let (origin, [first, second, third]) = (Member::start().await, members().await);
    let (root, blocks) = file(BYTES as usize);
    origin.node.block_put(blocks).await.unwrap();
    // The replies of the origin wait for seconds behind its blocks.
    let network = watch::Sender::new(NetworkConditions::default());
    network.send_modify(|network| network.set(0, LinkCondition::Throttle(BYTES / 8)));
    let uplink = Uplink::start(0, &network).await.unwrap();
    let port = origin.node.addresses()[0]
        .split('/')
        .nth(4)
        .unwrap()
        .parse();
    uplink.set_target(port.unwrap());
    let address = format!("/ip4/127.0.0.1/tcp/{}/p2p/{}", uplink.port(), origin.id());
    for (follower, before) in [(&second, &first), (&third, &second)] {
        let mut sources = follower.cluster.0.lock();
        (sources.fetchers, sources.origins) = (vec![before.id()], vec![address.clone()]);
    }
    tokio::join!(second.pin(root), third.pin(root));
    for sender in [&origin, &first, &second] {
        let sent = sender.node.traffic().sent;
        assert!(sent.abs_diff(BYTES) < BYTES / 10, "{sent}");
    }
    let request = NodePinRequest::new(root, PinMode::Recursive, "");
    assert_eq!(first.node.pin_local(request).await, Ok(true));
}

#[tokio::test]
async fn chain_passes_over_a_full_member() {
    let origin = Member::start().await;
    let [first, full, third] = members_with_storage([1 << 30, 1, 1 << 30]).await;
    let (root, blocks) = file(1000);
    origin.node.block_put(blocks.clone()).await.unwrap();
    for (member, before) in [
        (&full, vec![first.id()]),
        (&third, vec![full.id(), first.id()]),
    ] {
        let mut sources = member.cluster.0.lock();
        (sources.fetchers, sources.origins) = (before, origin.node.addresses());
    }
    assert_eq!(third.copy(root).await, Some(blocks[0].data.clone()));
}

#[tokio::test]
async fn request_with_origins_follows_a_running_one_without() {
    let (origin, [first, second]) = (Member::start().await, members().await);
    let (root, blocks) = file(1000);
    origin.node.block_put(blocks.clone()).await.unwrap();
    let link = second.node.transfers.link(&first.id(), false).unwrap();
    let origins = origin.node.addresses();
    let relayed = Some(Arc::new(RelayedPin { root, origins }));
    let (without, with) = tokio::join!(link.get(root, None, false), link.get(root, relayed, false));
    assert_eq!((without, with), (None, Some(Ok(blocks[0].data.clone()))));
}

#[tokio::test]
async fn relay_ends_its_request_without_a_waiter() {
    let [first, second] = members().await;
    let gateway = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = gateway.local_addr().unwrap().port();
    let (root, origins) = (file(1).0, vec![format!("/ip4/127.0.0.1/tcp/{port}/http")]);
    let link = second.node.transfers.link(&first.id(), false).unwrap();
    let relayed = Some(Arc::new(RelayedPin { root, origins }));
    let (mut request, _) = tokio::select! {
        biased;
        block = link.get(root, relayed, false) => panic!("{block:?}"),
        accepted = gateway.accept() => accepted.unwrap(),
    };
    // A timeout of the gateway would take 30 seconds.
    let mut head = Vec::new();
    let closed = tokio::time::timeout(Duration::from_secs(20), request.read_to_end(&mut head));
    assert!(closed.await.is_ok() && link.is_usable());
}

#[tokio::test]
async fn new_first_holder_takes_what_the_others_have_fetched() {
    let [earlier, new] = members().await;
    let (root, blocks) = file(1 << 20);
    let leaf = blocks.into_iter().find(|block| block.cid != root).unwrap();
    earlier.node.block_put(vec![leaf.clone()]).await.unwrap();
    new.cluster.0.lock().followers = vec![earlier.id()];
    let supply = Supply::new(&new.node.transfers, root);
    assert_eq!(supply.get(&leaf.cid).await, Ok(Some(leaf.data)));
}

#[tokio::test]
async fn member_fetches_what_the_fetcher_cannot_reach() {
    let (origin, [first, second]) = (Member::start().await, members().await);
    let (root, blocks) = file(1 << 20);
    origin.node.block_put(blocks).await.unwrap();
    second.cluster.0.lock().fetchers = vec![first.id()];
    let address = origin.node.addresses().remove(0);
    second.node.swarm_connect(address).await.unwrap();
    assert_eq!(second.copy(root).await, None);
    second.pin(root).await;
}

#[tokio::test]
async fn corrupt_block_comes_from_another_holder_and_its_sender_learns_of_it() {
    let [bad, good, new] = members().await;
    let (root, blocks) = file(1000);
    for holder in [&bad, &good] {
        holder.node.block_put(blocks.clone()).await.unwrap();
    }
    for partition in std::fs::read_dir(bad.dir.path().join("packs")).unwrap() {
        for pack in std::fs::read_dir(partition.unwrap().path()).unwrap() {
            let path = pack.unwrap().path();
            let mut bytes = std::fs::read(&path).unwrap();
            bytes[500] ^= 1;
            std::fs::write(path, bytes).unwrap();
        }
    }
    new.cluster.0.lock().holders = vec![bad.id(), good.id()];
    assert_eq!(new.copy(root).await, Some(blocks[0].data.clone()));
    let noticed = async {
        while !bad.node.store.was_corrupt(root).await {
            tokio::task::yield_now().await;
        }
    };
    let deadline = Duration::from_secs(60);
    tokio::time::timeout(deadline, noticed).await.unwrap();
}

#[tokio::test]
async fn stranger_gets_no_block_also_on_an_open_stream() {
    let [holder, former, other] = members().await;
    let [(early, mut blocks), (late, more)] = [file(1000), file(2000)];
    blocks.extend(more);
    holder.node.block_put(blocks).await.unwrap();
    for member in [&former, &other] {
        member.cluster.0.lock().holders = vec![holder.id()];
    }
    assert!(former.copy(early).await.is_some());
    holder.node.set_members(&[]);
    assert_eq!(former.copy(late).await, None);
    assert_eq!(other.copy(late).await, None);
}

#[tokio::test]
async fn members_with_a_shared_block_do_not_wait_in_a_circle() {
    let (origin, all) = (Member::start().await, members::<3>().await);
    let (shared, blocks) = file(1000);
    origin.node.block_put(blocks).await.unwrap();
    for (n, member) in all.iter().enumerate() {
        let mut sources = member.cluster.0.lock();
        sources.fetchers = vec![all[(n + 1) % 3].id()];
        sources.origins = origin.node.addresses();
    }
    let copies = all.iter().zip(1..).map(async |(member, n)| {
        let supply = Supply::new(&member.node.transfers, file(n).0);
        assert!(supply.get(&shared).await.unwrap().is_some());
    });
    join_all(copies).await;
}

#[tokio::test]
async fn blocks_for_the_size_of_a_pin_come_through_the_chain() {
    let (origin, [first, second]) = (Member::start().await, members().await);
    let (root, blocks) = file(1000);
    origin.node.block_put(blocks.clone()).await.unwrap();
    second.cluster.0.lock().fetchers = vec![first.id()];
    second.cluster.0.lock().origins = origin.node.addresses();
    let block = second.node.pin_source(root).get(&root).await;
    assert_eq!(block, Ok(blocks[0].data.clone()));
    assert_eq!(first.node.has_block(root).await, Ok(true));
}

/// Member whose streams open and then stay silent.
#[derive(Default)]
struct Frozen(Mutex<Vec<tokio::io::DuplexStream>>, AtomicUsize);

#[async_trait]
impl Network for Frozen {
    fn is_connected(&self, _: &PeerId) -> bool {
        true
    }

    async fn open_transfer(&self, _: &PeerId) -> io::Result<FuturesByteStream> {
        let (near, far) = tokio::io::duplex(64 * 1024);
        self.0.lock().push(far);
        self.1.fetch_add(1, Ordering::Relaxed);
        Ok(Box::new(near.compat()))
    }

    async fn connect_origin(&self, _: &[String]) -> Option<PeerId> {
        None
    }
}

#[tokio::test]
async fn silent_member_is_skipped_by_later_pins() {
    let (member, network) = (Member::start().await, Arc::<Frozen>::default());
    let Embedded {
        store,
        bitswap,
        membership,
        ..
    } = &*member.node;
    let (store, bitswap, membership) = (store.clone(), bitswap.clone(), membership.clone());
    let transfers = Transfers::new(
        store,
        bitswap,
        network.clone(),
        OriginGateways::new(real::env().connect),
        Denylist::default(),
        membership,
    );
    transfers.set_members(&[peer(1)]);
    member.cluster.0.lock().holders = vec![peer(1)];
    tokio::time::pause();
    for (cid, _) in [file(1), file(2)] {
        assert_eq!(Supply::new(&transfers, cid).get(&cid).await, Ok(None));
    }
    assert_eq!(network.1.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn too_many_requests_and_garbage_end_the_stream() {
    let member = Member::start().await;
    member.node.set_members(&[peer(1)]);
    let (cids, relayed) = (vec![file(1).0; UNANSWERED_MAX + 1], None);
    let request = Request {
        groups: vec![Group { cids, relayed }],
        ..Request::default()
    };
    let many = ipfs_cluster_protocol::codec::encode(&request);
    for (frame, expected) in [(&many[..], "too many"), (&many[..99], "malformed")] {
        let (near, far) = tokio::io::duplex(1 << 20);
        let mut near = near.compat();
        write_frame(&mut near, frame).await.unwrap();
        let transfers = member.node.transfers.clone();
        let error = server::serve(transfers, peer(1), Box::new(far.compat())).await;
        let error = error.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
