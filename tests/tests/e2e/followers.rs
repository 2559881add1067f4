//! Runs followers against a gateway that publishes catalogs by hand, and that can lie.

use std::{
    collections::BTreeMap,
    fs,
    sync::{Arc, Mutex},
    time::Duration,
};

use ipfs_cluster_ipfs::ipns;
use ipfs_cluster_protocol::{
    catalog::CatalogEntry,
    content::{
        Block, RAW,
        catalog::{BlockId, Root, Totals, encode_group, encode_page},
        ipns::{RecordData, format_name},
        options::ImportOptions,
    },
    id::Cid,
    pin::PinMode,
    time::Timestamp,
};
use ipfs_cluster_runtime::{
    env::{real::disk_space, wall_clock},
    net::KeyPair,
};
use ipfs_cluster_tests::{
    Follower, import_file, random_bytes, server::Server, util::process_memory, wait_until,
};

use crate::{full_disk::Mount, run_test, sites::LIMIT};

struct Gateway {
    key: KeyPair,
    /// Bodies by the last name in their paths.
    bodies: Arc<Mutex<BTreeMap<String, Vec<u8>>>>,
    server: Server,
    /// URLs that the catalogs list.
    listed: Vec<String>,
    lineage: u64,
}

fn record(key: &KeyPair, root: Cid, sequence: u64, valid_until: Timestamp) -> Vec<u8> {
    let data = RecordData {
        target: format!("/ipfs/{root}"),
        sequence,
        valid_until: valid_until.into(),
        ttl: Duration::ZERO,
    };
    ipns::sign(key, &data, wall_clock()).unwrap().bytes
}

fn tomorrow() -> Timestamp {
    wall_clock().plus_ms(86_400_000)
}

fn cids(entries: &[CatalogEntry]) -> Vec<String> {
    let mut cids = Vec::from_iter(entries.iter().map(|entry| entry.cid.to_string()));
    cids.sort();
    cids
}

async fn until_pinned(follower: &Follower, entries: &[CatalogEntry]) {
    follower
        .until_pinned(&Vec::from_iter(cids(entries).iter().map(String::as_str)))
        .await;
}

impl Gateway {
    async fn start() -> Self {
        let bodies = Arc::<Mutex<BTreeMap<String, Vec<u8>>>>::default();
        let served = bodies.clone();
        let server = Server::start(move |request| {
            let name = request.path.split(['/', '?']).nth(2).unwrap();
            let bodies = served.lock().unwrap();
            let (status, body) = bodies.get(name).map_or((404, &[][..]), |body| (200, body));
            let head = format!(
                "HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n",
                body.len()
            );
            [head.as_bytes(), body].concat()
        });
        Self {
            key: KeyPair::generate(),
            bodies,
            server: server.await,
            listed: Vec::new(),
            lineage: 0,
        }
    }

    fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.server.port())
    }

    fn address(&self) -> String {
        format!("{}/ipns/{}", self.url(), format_name(&self.key.peer_id()))
    }

    fn serve(&self, name: impl ToString, body: impl Into<Vec<u8>>) {
        self.bodies
            .lock()
            .unwrap()
            .insert(name.to_string(), body.into());
    }

    fn serve_record(&self, record: Vec<u8>) {
        self.serve(format_name(&self.key.peer_id()), record);
    }

    fn file(&self, size: usize) -> CatalogEntry {
        let (root, blocks) = import_file(&random_bytes(size).into(), &ImportOptions::default());
        blocks
            .into_iter()
            .for_each(|block| self.serve(block.cid, block.data));
        CatalogEntry::new(root.cid, root.dag_size, PinMode::Recursive)
    }

    /// Serves a catalog with these pages, and returns its root.
    fn catalog(&self, pages: &[Block], totals: Totals) -> Cid {
        let ids = Vec::from_iter(pages.iter().map(|page| BlockId::of(&page.data)));
        let groups = Vec::from_iter(ids.chunks(256).map(encode_group));
        let mut root = Root::default();
        (root.title, root.totals) = ("test\u{1b}[2J".to_owned(), totals);
        root.lineage = self.lineage;
        root.gateways.clone_from(&self.listed);
        root.groups.extend(groups.iter().map(|group| group.0));
        let root = root.encode();
        for block in pages
            .iter()
            .chain(groups.iter().map(|g| &g.1))
            .chain([&root])
        {
            self.serve(block.cid, block.data.clone());
        }
        root.cid
    }

    /// Serves a catalog that repeats one page. `served` replaces the bytes of this page.
    fn catalog_with_page(&self, data: Vec<u8>, copies: usize, served: Option<Vec<u8>>) -> Cid {
        let (cid, data) = (BlockId::of(&data).cid(RAW), data.into());
        let root = self.catalog(&vec![Block { cid, data }; copies], Totals::default());
        if let Some(body) = served {
            self.serve(cid, body);
        }
        root
    }

    fn publish(&self, sequence: u64, entries: &[CatalogEntry]) -> Cid {
        let pages = Vec::from_iter(entries.chunks(4).map(|entries| encode_page(entries).1));
        let root = self.catalog(&pages, Totals::of(entries));
        self.serve_record(record(&self.key, root, sequence, tomorrow()));
        root
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "requires /proc")]
fn follower_keeps_its_pins_and_names_the_lies_of_a_gateway() {
    run_test(async {
        let (gateway, mut follower) = (Gateway::start().await, Follower::default());
        let entries = [gateway.file(10), gateway.file(300_000)];
        let empty = gateway.publish(1, &[]);
        gateway.publish(2, &entries);
        follower.start(&[&gateway.address(), "--keep-removed=0s"]);
        until_pinned(&follower, &entries).await;

        let with_page = |data, copies, served| gateway.catalog_with_page(data, copies, served);
        let page = |count: usize| {
            encode_page(&vec![entries[0].clone(); count])
                .1
                .data
                .to_vec()
        };
        let signed = |root| record(&gateway.key, root, 3, tomorrow());
        for (record, cause) in [
            (
                record(&gateway.key, empty, 1, tomorrow()),
                "record is older",
            ),
            (
                record(&KeyPair::generate(), empty, 3, tomorrow()),
                "has not signed the record",
            ),
            (
                record(&gateway.key, empty, 3, Timestamp(1000)),
                "its record expired on 1970",
            ),
            (vec![0; 1 << 20], "invalid record: length limit"),
            (signed(entries[0].cid), "does not point to a catalog"),
            (signed(with_page(page(1), 1, Some(page(2)))), "wrong bytes"),
            (
                signed(with_page(page(3), 1, Some(vec![0; 300 << 20]))),
                "above 2 MiB",
            ),
            (
                signed(with_page(page(20_000), 1, None)),
                "the limit is 524288",
            ),
            (
                signed(with_page(page(1024), 1000, None)),
                "more than 1000000 pins",
            ),
        ] {
            gateway.serve_record(record);
            follower.start(&[]);
            follower.until_status(cause).await;
            let status = follower.until_status("; keeping 2 pins").await;
            assert!(!status.contains('\u{1b}'), "{status}");
            assert_eq!(follower.run(&["--status"]).0, 4);
            assert_eq!(follower.pins("pinned"), cids(&entries), "{cause}");
            let memory = process_memory(follower.pid(), "VmHWM");
            assert!(memory < 200_000_000, "{cause}: {memory}");
        }
        gateway.publish(4, &entries[..1]);
        follower.start(&[]);
        until_pinned(&follower, &entries[..1]).await;

        follower.kill();
        let other = Gateway::start().await;
        assert!(
            follower
                .run(&[&other.address()])
                .1
                .contains("name another directory")
        );
        other.serve_record(record(&other.key, entries[0].cid, 1, tomorrow()));
        let (code, text) = Follower::default().run(&[&other.address()]);
        assert!(code == 1 && text.contains("ask the operator"), "{text}");
    });
}

#[test]
fn removed_pins_stay_for_their_time_and_within_the_budget() {
    run_test(async {
        let (gateway, mut follower) = (Gateway::start().await, Follower::default());
        let files = || Vec::from_iter((0..10).map(|_| gateway.file(99_000)));
        let (old, new) = (files(), files());
        gateway.publish(1, &old);
        follower.start(&[&gateway.address(), "--max-size=500kB"]);
        let status = follower
            .until_status("4 of 10 pins selected; 4 pinned")
            .await;
        assert!(status.contains("raise it"), "{status}");
        let first = follower.pins("pinned");

        gateway.publish(2, &new);
        follower.start(&[]);
        follower.until_status("4 waiting for room, 4 kept").await;
        assert_eq!(follower.pins("kept"), first);
        // Without a confirmation of the catalog, nothing is unpinned.
        gateway.serve_record(Vec::new());
        follower.start(&["--keep-removed=0s", "--max-size=50kB"]);
        follower.until_status("keeping 4 pins").await;
        assert_eq!(follower.pins("kept"), first);
        gateway.publish(2, &new);
        follower.start(&["--max-size=2MB"]);
        until_pinned(&follower, &new).await;

        // Pins that no longer fit are still wanted by the operator.
        follower.start(&["--max-size=1MB", "--keep-removed=24h"]);
        follower.until_status("8 pinned (792 kB), 2 kept").await;
        follower.kill();
        let export = follower.dir().with_file_name("export");
        let text = follower.run(&["--export", export.to_str().unwrap()]).1;
        assert!(
            text.contains("10 of 10") && !text.contains("no longer"),
            "{text}"
        );

        follower.start(&["--max-size=250kB", "--keep-removed=24h"]);
        follower
            .until_status("2 of 10 pins selected; 2 pinned (198 kB)\n")
            .await;
    });
}

#[test]
fn only_unlisted_pins_count_as_lost_and_they_leave_last() {
    run_test(async {
        let (mut gateway, mut follower) = (Gateway::start().await, Follower::default());
        let entries = Vec::from_iter((0..10).map(|_| gateway.file(99_000)));
        gateway.publish(1, &entries);
        follower.start(&[&gateway.address()]);
        until_pinned(&follower, &entries).await;
        follower.kill();

        let (lost, denied) = entries.split_at(2);
        let lists = tempfile::tempdir().unwrap();
        let rules = denied.iter().map(|entry| format!("/ipfs/{}\n", entry.cid));
        fs::write(lists.path().join("a.deny"), String::from_iter(rules)).unwrap();
        follower.set_env("CLUSTER_DENYLISTS", lists.path().to_str().unwrap());
        gateway.lineage = 1;
        gateway.publish(2, denied);
        follower.start(&["--max-size=250kB"]);
        follower.until_status("may have lost 2 pins").await;
        follower.until_status(", 2 kept").await;
        assert_eq!(follower.pins("kept"), cids(lost));
    });
}

#[test]
fn wrong_sizes_denied_pins_and_filtered_gateways_stop_no_other_pin() {
    run_test(async {
        let (mut gateway, mut follower) = (Gateway::start().await, Follower::default());
        let inner = Gateway::start().await;
        gateway.listed.push(inner.url());
        // The blocks in flight at the limit must not complete the larger file.
        let [good, denied, mut larger, mut unmeasured] =
            [10, 10, 16_000_000, 10].map(|n| gateway.file(n));
        (larger.size, unmeasured.size) = (1000, 0);
        let hidden = inner.file(10);
        gateway.publish(
            1,
            &[
                good.clone(),
                denied.clone(),
                larger.clone(),
                unmeasured,
                hidden.clone(),
            ],
        );
        let lists = tempfile::tempdir().unwrap();
        fs::write(lists.path().join("a.deny"), format!("/ipfs/{}", denied.cid)).unwrap();
        follower.set_env("CLUSTER_DENYLISTS", lists.path().to_str().unwrap());
        follower.set_env("CLUSTER_EMBEDDED_PINTIMEOUT", "5s");
        follower.start(&[&gateway.address()]);
        follower
            .until_status("2 failed, 1 waiting for a size, 1 denied")
            .await;
        let list = follower.run(&["--status", "--list"]).1;
        assert_eq!(follower.pins("pinned"), [good.cid.to_string()], "{list}");
        let line = |entry: &CatalogEntry| {
            list.lines()
                .find(|l| l.starts_with(&entry.cid.to_string()))
                .unwrap()
        };
        assert!(line(&larger).contains("the catalog lists 1"), "{list}");
        assert!(line(&hidden).contains("Swarm.AddrFilters"), "{list}");
        assert!(line(&hidden).contains("404"), "{list}");
        follower.kill();
        let export = follower.dir().with_file_name("export");
        let (code, text) = follower.run(&["--export", export.to_str().unwrap()]);
        assert!(
            code == 4 && text.contains("has not fetched 3 pins"),
            "{text}"
        );
        let (_, text) = follower.run(&["--backup", export.to_str().unwrap(), "--json"]);
        let result: serde_json::Value = serde_json::from_str(text.lines().next().unwrap()).unwrap();
        assert_eq!(result["unfetched_pins"], 3);
    });
}

#[test]
fn follower_recovers_from_a_damaged_database_and_damaged_blocks() {
    run_test(async {
        let (gateway, mut follower) = (Gateway::start().await, Follower::default());
        let entries = [gateway.file(600_000), gateway.file(10)];
        gateway.publish(1, &entries);
        follower.start(&[&gateway.address()]);
        until_pinned(&follower, &entries).await;
        follower.kill();

        fs::write(follower.dir().join("follow.redb"), random_bytes(100_000)).unwrap();
        gateway.publish(2, &entries[..1]);
        follower.start(&[]);
        follower.until_status("1 pinned (600 kB), 1 kept").await;
        assert!(follower.log().contains("set damaged database aside"));
        follower.kill();

        for dir in fs::read_dir(follower.dir().join("ipfs/packs")).unwrap() {
            for pack in fs::read_dir(dir.unwrap().path()).into_iter().flatten() {
                let path = pack.unwrap().path();
                let mut bytes = fs::read(&path).unwrap();
                bytes
                    .iter_mut()
                    .skip(1000)
                    .step_by(100_000)
                    .for_each(|byte| *byte ^= 1);
                fs::write(path, bytes).unwrap();
            }
        }
        let export = follower.dir().with_file_name("export");
        let export = ["--export", export.to_str().unwrap()];
        let (code, text) = follower.run(&export);
        assert!(code == 4 && text.contains("incomplete: "), "{text}");
        follower.set_env("CLUSTER_EMBEDDED_CHECKINTERVAL", "2s");
        follower.start(&["--keep-removed=0s"]);
        wait_until("check", LIMIT, || async {
            let log = follower.log();
            log.contains("fetching damaged pin again")
                .then_some(())
                .ok_or(log)
        })
        .await;
        until_pinned(&follower, &entries[..1]).await;
        follower.kill();
        assert_eq!(follower.run(&export).0, 0);
    });
}

#[test]
fn export_without_a_database_calls_no_pin_removed() {
    run_test(async {
        let (gateway, mut follower) = (Gateway::start().await, Follower::default());
        let entries = [gateway.file(10), gateway.file(20)];
        gateway.publish(1, &entries);
        follower.start(&[&gateway.address()]);
        until_pinned(&follower, &entries).await;
        follower.kill();
        fs::write(follower.dir().join("follow.redb"), random_bytes(100_000)).unwrap();
        let export = follower.dir().with_file_name("export");
        let (code, text) = follower.run(&["--export", export.to_str().unwrap()]);
        assert!(code == 4 && text.contains("no stored catalog"), "{text}");
        assert!(
            text.starts_with("2 of 2 pins") && !text.contains("no longer"),
            "{text}"
        );
    });
}

#[test]
#[ignore = "requires root on Linux"]
fn as_root_lower_size_frees_full_disk() {
    run_test(async {
        let (gateway, mut follower) = (Gateway::start().await, Follower::default());
        fs::create_dir(follower.dir()).unwrap();
        let _mount = Mount::at(&follower.dir(), 100 << 20).unwrap();
        let entries = [gateway.file(10), gateway.file(10_000_000)];
        gateway.publish(1, &entries);
        follower.start(&[&gateway.address()]);
        until_pinned(&follower, &entries).await;
        assert!(follower.log().contains("the disk can store only"));
        follower.kill();

        fs::remove_file(follower.dir().join("status.json")).unwrap();
        fs::write(follower.dir().join("other"), vec![1; 100 << 20]).unwrap_err();
        follower.start(&["--max-size=1MB"]);
        until_pinned(&follower, &entries[..1]).await;
        assert!(!follower.log().contains("the disk can store only"));
        wait_until("free space", LIMIT, || async {
            let free = disk_space(&follower.dir()).unwrap().free;
            (free > 9_000_000).then_some(()).ok_or(follower.log())
        })
        .await;
    });
}
