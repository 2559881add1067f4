//! Pins and unpins DAGs.
//!
//! A task that callers cannot cancel records each change. Otherwise, a collection could remove the
//! blocks of a recorded pin, or the cluster could miss a pin that was recorded after its request.

use ipfs_cluster_protocol::{id::Cid, pin::PinMode};

use super::{
    Embedded, PinDepth, bitswap::Session, difference::Base, fetch::DagFetch, pin_store::PinRecord,
    store::StoreError, transfer::Supply,
};
use crate::{IpfsError, NodePinRequest, PinProgress};

impl Embedded {
    /// Pins a DAG after all of its blocks are durable. A session fetches missing blocks. Without a
    /// session, returns false if a block is missing.
    ///
    /// A new pin hashes the blocks that the store already has, except those of the pin that it updates.
    /// The method also walks the DAG of an
    /// existing pin, so that it completes a damaged pin.
    pub(super) async fn pin_dag(
        &self,
        request: NodePinRequest,
        session: Option<Session>,
        mut progress: Box<dyn FnMut(PinProgress) + Send>,
    ) -> Result<bool, IpfsError> {
        let cid = request.cid;
        self.denylist.check_cid(&cid)?;
        let record = PinRecord {
            mode: request.mode,
            name: request.name,
            links_only: request.links_only,
        };
        let previous = self.pins.get(&cid).await?.map(|pin| pin.mode);
        if previous == Some(PinMode::Recursive) && record.mode == PinMode::Direct {
            let text = format!("pin: {cid} already pinned recursively");
            return Err(IpfsError::Rejected(text));
        }
        let guard = self.store.gc_guard().begin_fetch(cid, record.depth());
        let base = match (request.update_from, previous, record.depth()) {
            (Some(old), None, PinDepth::All) => Base::of(self, old, cid).await,
            _ => None,
        };
        let mut fetch = DagFetch {
            base: base.as_ref(),
            store: &self.store,
            supply: session.as_ref().map(|_| Supply::new(&self.transfers, cid)),
            session,
            guard: &guard,
            stall_timeout: self.pin_timeout,
            hashes_leaves: previous.is_none(),
        };
        let mut bytes = 0;
        let is_complete = loop {
            let base = fetch.base;
            let mut report = |mut done: PinProgress| {
                bytes = done.bytes;
                done.bytes = bytes.saturating_add(base.map_or(0, Base::skipped_bytes));
                progress(done);
            };
            let is_complete = fetch.fetch(cid, record.depth(), &mut report).await?;
            // After damage, the second walk skips nothing.
            if fetch.base.take().is_none_or(Base::is_whole) {
                break is_complete;
            }
        };
        drop(fetch);
        if !is_complete {
            return Ok(false);
        }
        self.pins.wait_for_capacity().await?;
        self.store.garbage().subtract(bytes);
        let written = self.pins.set(cid, Some(record));
        let announcer = self.announcer.clone();
        let recorded = tokio::spawn(async move {
            written.await?;
            guard.complete();
            drop(base);
            announcer.pinned(&cid);
            Ok::<_, StoreError>(())
        });
        recorded.await.map_err(|_| StoreError::Closed)??;
        Ok(true)
    }

    /// Removes a pin. Its blocks stay until a garbage collection.
    pub(super) async fn remove_pin(&self, cid: Cid) -> Result<(), IpfsError> {
        self.pins.wait_for_capacity().await?;
        let previous = self.pins.set(cid, None).await?;
        self.store.garbage().set_unpins(true);
        previous.map(drop).ok_or(IpfsError::NotPinned)
    }
}
