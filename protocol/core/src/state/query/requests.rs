//! Queries for requests of the Pinning Service API.

use super::{Page, claims::saved_claims, page_limit, pins};
use crate::{
    id::PinSeq,
    limits::REQUESTS_PER_PIN_MAX,
    pin::Pin,
    request::{PinRequest, PinRequestId},
    state::{
        rows::{self, RequestRow},
        tx::{StateRead, StoreError, Table},
    },
};

fn from_row(id: PinRequestId, row: RequestRow) -> PinRequest {
    PinRequest {
        id,
        seq: row.seq,
        name: row.name,
        origins: row.origins,
        metadata: row.metadata,
    }
}

/// Returns the request with this ID.
pub fn request(read: &dyn StateRead, id: PinRequestId) -> Result<Option<PinRequest>, StoreError> {
    let row = rows::load(read, Table::Request, &rows::request_key(id))?;
    Ok(row.map(|row| from_row(id, row)))
}

/// Returns up to `limit` requests in the order of their creation, and the start of the next page.
pub fn requests(
    read: &dyn StateRead,
    from: PinRequestId,
    limit: usize,
) -> Result<(Vec<PinRequest>, Option<PinRequestId>), StoreError> {
    let limit = page_limit(limit);
    let page = read.range(Table::Request, &rows::request_key(from), None, limit)?;
    let full = page.len() == limit;
    let mut found = Vec::with_capacity(page.len());
    for (key, value) in page {
        let id = rows::request_of_key(Table::Request, &key)?;
        found.push(from_row(id, rows::decode(Table::Request, &key, &value)?));
    }
    let next = found.last().filter(|_| full).map(|last| last.id.next());
    Ok((found, next))
}

/// Returns all requests for a pin in the order of their creation.
pub fn requests_of_pin(read: &dyn StateRead, seq: PinSeq) -> Result<Vec<PinRequest>, StoreError> {
    let ids = request_ids(read, seq)?;
    let found = ids
        .into_iter()
        .map(|id| request(read, id))
        .collect::<Result<Vec<_>, _>>()?;
    Ok(found.into_iter().flatten().collect())
}

/// Returns a page of all live pins with their requests and saved claims, starting at `from`.
pub fn exported_pins(
    read: &dyn StateRead,
    from: PinSeq,
    limit: usize,
) -> Result<Page<(Pin, Vec<PinRequest>)>, StoreError> {
    let page = pins(read, from, limit, &|_| true)?;
    let mut items = Vec::with_capacity(page.items.len());
    for mut pin in page.items {
        if let Some(claims) = &mut pin.claims {
            claims.saved = saved_claims(read, &pin.spec.cid)?;
        }
        let requests = requests_of_pin(read, pin.seq)?;
        items.push((pin, requests));
    }
    Ok(Page {
        items,
        next: page.next,
    })
}

/// Returns the IDs of all requests for a pin in the order of their creation.
pub fn request_ids(read: &dyn StateRead, seq: PinSeq) -> Result<Vec<PinRequestId>, StoreError> {
    let from = rows::requested_key(seq, PinRequestId(0));
    let below = rows::seq_key(seq.next());
    let page = read.range(Table::Requested, &from, Some(&below), REQUESTS_PER_PIN_MAX)?;
    page.iter()
        .map(|(key, _)| rows::request_of_key(Table::Requested, key))
        .collect()
}
