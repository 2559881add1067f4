//! Rows of the requests of the Pinning Service API, and their commands below the level of claims.

use std::collections::BTreeSet;

use super::{
    apply::CommandError,
    pin_commands::CommandContext,
    query::request_ids,
    rows::{self, LiveRow, PinRow, ROW_FORMAT, RequestRow},
    tx::{StateTx, StoreError, Table},
};
use crate::{
    command::{IfRev, Rejection},
    event::EventType,
    id::{Cid, PeerId, PinSeq},
    limits::REQUESTS_PER_PIN_MAX,
    pin::PinSpec,
    request::{PinRequest, PinRequestId, PinRequestKey},
};

/// Deletes all requests for a pin.
pub(super) fn remove_all_requests(tx: &mut dyn StateTx, seq: PinSeq) -> Result<(), StoreError> {
    for id in request_ids(tx, seq)? {
        remove_request(tx, seq, id)?;
    }
    Ok(())
}

fn remove_request(tx: &mut dyn StateTx, seq: PinSeq, id: PinRequestId) -> Result<(), StoreError> {
    tx.delete(Table::Request, &rows::request_key(id))?;
    tx.delete(Table::Requested, &rows::requested_key(seq, id))
}

/// Requests that a new request replaces.
pub(super) struct ReplacedRequest {
    /// Pin of the requests.
    pub(super) seq: PinSeq,
    /// Replaced request, or `None` to replace all requests for the pin.
    pub(super) id: Option<PinRequestId>,
}

impl CommandContext<'_> {
    /// Adds a request and pins its CID. Removes the replaced request, if there is one.
    pub(crate) fn add_request(
        &mut self,
        id: PinRequestId,
        spec: &PinSpec,
        allocations: &[PeerId],
        if_rev: IfRev,
        replaces: Option<PinRequestKey>,
    ) -> Result<Vec<PinSeq>, CommandError> {
        if self.has_claims() {
            self.claim_request(id, spec, (allocations, if_rev), replaces)?;
            return Ok(Vec::new());
        }
        self.check_unused(id)?;
        let replaced = replaces.map(|key| self.find_request(key)).transpose()?;
        self.check_request_count(rows::seq_of_cid(self.tx, &spec.cid)?, 1)?;
        let mut changed = self.pin(spec, allocations, if_rev)?;
        let Some(seq) = changed.first().copied() else {
            return Ok(changed);
        };
        self.store_request(id, &RequestRow::new(seq, spec))?;
        if let Some(replaced) = replaced {
            changed.extend(self.replace_request(&replaced, seq, id)?);
        }
        Ok(changed)
    }

    /// Replaces the requests that are part of the operator's claim.
    pub(super) fn restore_requests(
        &mut self,
        cid: &Cid,
        requests: &[PinRequest],
    ) -> Result<(), CommandError> {
        let seq = rows::seq_of_cid(self.tx, cid)?.ok_or(Rejection::NotPinned)?;
        for id in self.unclaimed_requests(seq)? {
            self.delete_request(seq, id)?;
        }
        for request in requests {
            // This request has its own claim.
            if self.request_row(request.id)?.is_some() {
                continue;
            }
            let row = RequestRow {
                seq,
                name: request.name.clone(),
                origins: request.origins.clone(),
                metadata: request.metadata.clone(),
            };
            self.store_request(request.id, &row)?;
        }
        Ok(())
    }

    /// Checks before the first write that [`Self::restore_requests`] succeeds. A rejected
    /// command must not change the state.
    pub(super) fn check_restored_requests(
        &self,
        cid: &Cid,
        requests: &[PinRequest],
    ) -> Result<(), CommandError> {
        let seq = rows::seq_of_cid(self.tx, cid)?;
        let mut ids = BTreeSet::new();
        for request in requests {
            let existing = self.request_row(request.id)?;
            let is_taken = existing.is_some_and(|row| Some(row.seq) != seq);
            if is_taken || !ids.insert(request.id) {
                let text = format!("request ID {} already exists", request.id);
                return Err(Rejection::LimitExceeded(text).into());
            }
        }
        if let Some(seq) = seq.filter(|_| self.has_claims()) {
            let unclaimed = self.unclaimed_requests(seq)?;
            let all = request_ids(self.tx, seq)?.into_iter();
            ids.extend(all.filter(|id| !unclaimed.contains(id)));
        }
        self.check_request_count(None, ids.len())
    }

    pub(super) fn check_unused(&self, id: PinRequestId) -> Result<(), CommandError> {
        if self.request_row(id)?.is_some() {
            let text = format!("request ID {id} already exists");
            return Err(Rejection::LimitExceeded(text).into());
        }
        Ok(())
    }

    /// Checks that a pin can have `new` further requests.
    pub(super) fn check_request_count(
        &self,
        seq: Option<PinSeq>,
        new: usize,
    ) -> Result<(), CommandError> {
        let ids = seq.filter(|_| new > 0).map(|seq| request_ids(self.tx, seq));
        if ids.transpose()?.map_or(0, |ids| ids.len()) + new > REQUESTS_PER_PIN_MAX {
            let text =
                format!("too many requests for one CID: the limit is {REQUESTS_PER_PIN_MAX}");
            return Err(Rejection::LimitExceeded(text).into());
        }
        Ok(())
    }

    pub(super) fn store_request(
        &mut self,
        id: PinRequestId,
        row: &RequestRow,
    ) -> Result<(), StoreError> {
        let key = rows::request_key(id);
        self.tx.put(Table::Request, &key, &ROW_FORMAT.encode(row))?;
        let key = rows::requested_key(row.seq, id);
        self.tx.put(Table::Requested, &key, &[])
    }

    pub(super) fn delete_request(
        &mut self,
        seq: PinSeq,
        id: PinRequestId,
    ) -> Result<(), StoreError> {
        remove_request(self.tx, seq, id)
    }

    /// Returns the pin of a request.
    pub(super) fn row_of_request(&self, seq: PinSeq) -> Result<LiveRow, CommandError> {
        match rows::pin_row(self.tx, seq)? {
            Some(PinRow::Live(row)) => Ok(row),
            Some(PinRow::Tombstone(_)) | None => Err(Rejection::NotPinned.into()),
        }
    }

    /// Removes the replaced requests. Also removes their pin if it has no other request.
    fn replace_request(
        &mut self,
        old: &ReplacedRequest,
        new_seq: PinSeq,
        new: PinRequestId,
    ) -> Result<Vec<PinSeq>, StoreError> {
        for id in request_ids(self.tx, old.seq)? {
            if id != new && old.id.is_none_or(|only| only == id) {
                remove_request(self.tx, old.seq, id)?;
            }
        }
        if old.seq == new_seq || !request_ids(self.tx, old.seq)?.is_empty() {
            return Ok(Vec::new());
        }
        self.remove_live_pin(old.seq)
    }

    /// Removes a request. Also removes its pin if the pin has no other request.
    pub(crate) fn remove_request(&mut self, id: PinRequestId) -> Result<Vec<PinSeq>, CommandError> {
        if self.has_claims() {
            return self.withdraw(PinRequestKey::Id(id)).map(|()| Vec::new());
        }
        let row = self.request_row(id)?.ok_or(Rejection::NotPinned)?;
        remove_request(self.tx, row.seq, id)?;
        if request_ids(self.tx, row.seq)?.is_empty() {
            return Ok(self.remove_live_pin(row.seq)?);
        }
        Ok(Vec::new())
    }

    pub(super) fn request_row(&self, id: PinRequestId) -> Result<Option<RequestRow>, StoreError> {
        rows::load(self.tx, Table::Request, &rows::request_key(id))
    }

    pub(super) fn find_request(&self, key: PinRequestKey) -> Result<ReplacedRequest, CommandError> {
        match key {
            PinRequestKey::Id(id) => {
                let seq = self.request_row(id)?.ok_or(Rejection::NotPinned)?.seq;
                Ok(ReplacedRequest { seq, id: Some(id) })
            }
            PinRequestKey::Cid(cid) => match rows::pin_row_of_cid(self.tx, &cid)? {
                Some((seq, PinRow::Live(_))) => Ok(ReplacedRequest { seq, id: None }),
                Some((_, PinRow::Tombstone(_))) | None => Err(Rejection::NotPinned.into()),
            },
        }
    }

    fn remove_live_pin(&mut self, seq: PinSeq) -> Result<Vec<PinSeq>, StoreError> {
        match rows::pin_row(self.tx, seq)? {
            Some(PinRow::Live(row)) => self.remove_pin(seq, row, EventType::PinRemoved),
            Some(PinRow::Tombstone(_)) | None => Ok(Vec::new()),
        }
    }
}
