//! Deploys sites from Vite, MkDocs and Hugo, and visits them in Chromium.

use ipfs_cluster_tests::{DevCluster, binary, util::repository};

use crate::clients;

pub(crate) const VITE: &str = "tests/peers/generators/node_modules/.bin/vite";
pub(crate) const MKDOCS: &str = "target/peers/mkdocs/bin/mkdocs";
/// Current version of Hugo. Its installation requires micromamba or conda.
pub(crate) const HUGO: &str = "target/peers/hugo/bin/hugo";

fn visit(generator: &str, program: &str) {
    let cluster = DevCluster::start(&["--peers", "1"]);
    let api = format!("/ip4/127.0.0.1/tcp/{}", cluster.peers[0].rest_port());
    let (program, ctl) = (repository().join(program), binary::ctl());
    let (program, ctl) = (program.to_str().unwrap(), ctl.to_str().unwrap());
    let args = [generator, program, ctl, api.as_str()];
    clients::run("node", "generators/visit.mjs", &args);
}

pub(crate) fn vite() {
    visit("vite", VITE);
}

pub(crate) fn mkdocs() {
    visit("mkdocs", MKDOCS);
}

pub(crate) fn hugo() {
    visit("hugo", HUGO);
}
