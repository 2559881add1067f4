//! Program that embeds a peer with the paths of version 0.3.0.

use std::{error::Error, path::Path};

use ipfs_cluster_control::config::{
    self,
    init::{InitOptions, IpfsKind, init},
};
use ipfs_cluster_node::peer::{self, StartOptions};
use ipfs_cluster_runtime::env::real;

pub(super) async fn run(dir: &Path, variables: &config::EnvVars) -> Result<(), Box<dyn Error>> {
    let env = real::env();
    let options = InitOptions {
        ipfs: IpfsKind::Embedded,
        secret: None,
        peers: Vec::new(),
        listen: None,
        source: None,
    };
    init(dir, &*env.disk, variables, &options)?;
    let loaded = config::load(dir, &*env.disk, variables)?;
    let running = Box::pin(peer::start(loaded.config, env, StartOptions::default())).await?;
    running.wait_until_ready().await;
    assert_eq!(running.cluster().members().await?.len(), 1);
    running.shutdown().await;
    Ok(())
}
