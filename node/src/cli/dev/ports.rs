//! Chooses the ports that must be known before the peers start.
//!
//! A port has no listener between its choice and the start of its peer. The kernel must not give it
//! to another socket meanwhile, so it is below the range of the kernel. Another `dev` must not
//! choose it, so this process listens on a second port that stands for it.

use std::{io, ops::Range, sync::Arc};

use ipfs_cluster_runtime::env::{Addr, Env, Listen, Listener};

use crate::cli::CommandError;

const PORTS: Range<u16> = 10_000..15_000;
/// Distance between a port and the one that stands for it.
const CLAIM_OFFSET: u16 = 6_000;

/// Ports that other processes of `dev` do not choose until this value is dropped.
pub(super) struct Ports {
    listen: Arc<dyn Listen>,
    claims: Vec<Box<dyn Listener>>,
}

impl Ports {
    pub(super) fn new(env: &Env) -> Self {
        Self {
            listen: env.listen.clone(),
            claims: Vec::new(),
        }
    }

    /// Claims a port. Fails if the port is in use or claimed.
    pub(super) async fn claim(&mut self, port: u16) -> io::Result<()> {
        let address = |port| Addr::Tcp("127.0.0.1".to_owned(), port);
        let claim = self.listen.listen(address(port + CLAIM_OFFSET)).await?;
        self.listen.listen(address(port)).await?;
        self.claims.push(claim);
        Ok(())
    }

    pub(super) async fn claim_any(&mut self) -> Result<u16, CommandError> {
        // Each process starts elsewhere, because other clusters still dial their stopped peers.
        let skipped = (std::process::id() as usize).wrapping_mul(16) % PORTS.len();
        let mut error = io::ErrorKind::AddrInUse.into();
        for port in PORTS.cycle().skip(skipped).take(PORTS.len()) {
            match self.claim(port).await {
                Ok(()) => return Ok(port),
                Err(e) => error = e,
            }
        }
        Err(CommandError::new("choosing ports", error))
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_runtime::env::real;

    use super::*;

    #[tokio::test]
    async fn claimed_port_is_free_only_for_its_peer() {
        let env = real::env();
        let (mut first, mut second) = (Ports::new(&env), Ports::new(&env));
        let port = first.claim_any().await.unwrap();
        assert!(second.claim(port).await.is_err());
        assert_ne!(second.claim_any().await.unwrap(), port);
        let address = Addr::Tcp("127.0.0.1".to_owned(), port);
        let _peer = env.listen.listen(address).await.unwrap();
        drop(first);
        assert!(second.claim(port).await.is_err());
    }
}
