//! Links as people copy them, in all commands.

use ipfs_cluster_tests::{Cluster, http};
use serde_json::Value;

use crate::{
    run_test,
    sites::{assert_pages, ctl, deploy, directory, visit, with_gateways},
};

const FORMS: [&str; 7] = [
    "ipfs://CID/a%20b",
    "IPFS:CID/a%20b",
    "ipfs://ipfs/CID/a%20b",
    "https://gateway.ipfs.example/ipfs/CID/a%20b?download=true",
    "https://files.example//gateway/ipfs/CID/a%20b",
    "https://files.example/CID/a%20b",
    "CID.ipfs.files.example/a%20b",
];

#[test]
fn link_names_the_same_content_in_each_command() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let (peer, dir) = (
            &cluster.peers[0],
            directory(&[("a b", "text"), ("z", "longer text")]),
        );
        let root = ctl(
            peer,
            &[
                "add",
                "-rQ",
                "--cid-version=1",
                dir.path().to_str().unwrap(),
            ],
        );
        let (root, rpc) = (root.trim(), async |command: String| {
            http::ok(http::request(peer.proxy_port(), "POST", &format!("/api/v0/{command}")).await)
                .unwrap()
        });
        let page = format!("127.0.0.1/ipfs/{root}/a%20b");
        for link in FORMS.map(|form| form.replace("CID", root)) {
            assert_eq!(ctl(peer, &["cat", &link]), "text", "{link}");
            let argument = link.replace('%', "%25");
            assert_eq!(
                rpc(format!("cat?arg={argument}")).await.text(),
                "text",
                "{link}"
            );
            rpc(format!("files/cp?force=true&arg={argument}&arg=/copy")).await;
            assert_eq!(
                rpc(format!("files/stat?arg={argument}"))
                    .await
                    .json::<Value>()
                    .unwrap()["Size"],
                4
            );
            ctl(peer, &["deny", "add", &link]);
            assert_pages(peer, &[(&page, 410, "")]).await;
            ctl(peer, &["deny", "rm", &link]);
            assert_pages(peer, &[(&page, 200, "text")]).await;
        }
        let uri = format!("ipfs://{root}/a%20b");
        assert_eq!(visit(peer, &page, "").await.header("ipfs-uri"), Some(&*uri));
        let repeated = page.replace("/ipfs/", "/ipfs/ipfs/");
        assert_pages(peer, &[(&repeated, 301, &page["127.0.0.1".len()..])]).await;
        let listing: Value = rpc(format!("ls?human=true&sort-size=true&arg=ipfs://{root}"))
            .await
            .json()
            .unwrap();
        assert_eq!(listing["Objects"][0]["Links"][0]["Name"], "z");

        deploy(peer, &[("index.html", "front"), (root, "own file")]).await;
        ctl(
            peer,
            &["deny", "add", &format!("https://example.test/{root}")],
        );
        assert_pages(
            peer,
            &[(&format!("example.test/{root}"), 410, ""), (&page, 410, "")],
        )
        .await;
        let warning = peer.ctl(&["deny", "add", "https://files.example/a"]).2;
        assert!(
            warning.contains("only its address, here /ipns/files.example/a;"),
            "{warning}"
        );
    });
}
