//! Program that embeds a peer with the paths of version 0.1.0.

use std::{error::Error, path::Path};

use ipfs_cluster_node::{
    config::{
        self,
        init::{InitOptions, IpfsKind, init},
    },
    env::real,
    node::{self, RunningNode, StartOptions},
};

pub(super) async fn run(dir: &Path, variables: &config::Variables) -> Result<(), Box<dyn Error>> {
    let env = real::env();
    let options = InitOptions {
        ipfs: IpfsKind::Embedded,
        secret: None,
        peers: Vec::new(),
        listen: None,
        source: None,
    };
    init(dir, &*env.disk, variables, &options)?;
    let config::Loaded { config, .. } = config::load(dir, &*env.disk, variables)?;
    let options = StartOptions {
        bootstrap: Vec::new(),
        process: None,
    };
    let mut running: RunningNode = node::start(config, env, options).await?;
    assert_eq!(running.addresses().rest.len(), 1);
    assert_eq!(
        futures::FutureExt::now_or_never(running.ended()),
        None::<node::Exit>
    );
    running.shutdown().await;
    Ok(())
}
