//! Chooses the ports that a configuration keeps.

use std::{
    io,
    sync::atomic::{AtomicU32, Ordering},
};

use ipfs_cluster_runtime::env::{Addr, Env};

/// First of the ports that the system does not give to outgoing connections. Such a connection could occupy
/// the port of a peer while it restarts. Linux uses 32768 to 60999, and macOS 49152 to 65535.
const FIRST_PORT: u16 = if cfg!(target_os = "linux") {
    61000
} else {
    49152 - PORTS
};
const PORTS: u16 = 4536;

/// Returns an address with a free port. A process gets each port once, because its earlier ports
/// may belong to peers that do not listen yet.
pub async fn free_address(env: &Env, host: &str) -> io::Result<Addr> {
    static TRIED: AtomicU32 = AtomicU32::new(0);
    // Processes with neighboring IDs start far apart.
    let start = std::process::id().wrapping_mul(757);
    for _ in 0..PORTS {
        let n = start.wrapping_add(TRIED.fetch_add(1, Ordering::Relaxed));
        let port = FIRST_PORT + u16::try_from(n % u32::from(PORTS)).unwrap_or(0);
        match env.listen.listen(Addr::Tcp(host.to_owned(), port)).await {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            listener => return Ok(listener?.local_addr()),
        }
    }
    let text = format!("all {PORTS} ports from {FIRST_PORT} are in use");
    Err(io::Error::new(io::ErrorKind::AddrInUse, text))
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_runtime::env::real;

    use super::*;

    #[tokio::test]
    async fn ports_are_free_distinct_and_not_ephemeral() {
        let env = real::env();
        let port = async || match free_address(&env, "127.0.0.1").await.unwrap() {
            Addr::Tcp(_, port) => port,
            other => panic!("{other:?}"),
        };
        let first = port().await;
        let next = first.checked_add(1).unwrap_or(FIRST_PORT);
        let _occupied = std::net::TcpListener::bind(("127.0.0.1", next));
        let second = port().await;
        assert!(first >= FIRST_PORT && second >= FIRST_PORT);
        assert!(second != first && second != next);
    }
}
