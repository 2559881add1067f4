//! Starts three peers in one process, adds a file on the first and reads it from the third.
//!
//! Run it with `cargo run --example embed -- DIRECTORY`. A second run restarts the same peers.

use std::{env::args, error::Error, path::PathBuf, time::Duration};

use ipfs_cluster_node::protocol::api::{add::AddParams, copies::CopiesGoal};
use ipfs_cluster_node::{Peer, client::UploadEntry, futures::TryStreamExt, tokio};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let dir = PathBuf::from(args().nth(1).ok_or("usage: embed DIRECTORY")?);
    let first = Peer::builder(dir.join("1")).start().await?;
    let second = Peer::builder(dir.join("2")).join(&first).start().await?;
    let third = Peer::builder(dir.join("3")).join(&first).start().await?;
    tokio::try_join!(first.ready(), second.ready(), third.ready())?;

    let (client, params) = (first.client(), AddParams::default());
    let file = UploadEntry::bytes("hello.txt", "hello cluster");
    let cid = client.add(vec![file], &params).await?.root().await?;
    let limit = Duration::from_secs(60);
    let found = client.wait_for_copies(cid, CopiesGoal::All, limit).await?;
    println!("{cid} has {} of {} copies", found.copies, found.required);

    let content = third.client().content_cat(&cid.to_string()).await?;
    let chunks: Vec<_> = content.try_collect().await?;
    println!("{}", String::from_utf8(chunks.concat())?);

    for peer in [third, second, first] {
        peer.shutdown().await?;
    }
    Ok(())
}
