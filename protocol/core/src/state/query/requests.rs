//! Queries for requests of the Pinning Service API.

use super::{Page, claims::saved_claims, page_limit, pins};
use crate::{
    claim::Claim,
    codec::encoded_len,
    id::PinSeq,
    limits::{REQUESTS_PER_PIN_MAX, SPEC_BYTES_MAX},
    pin::Pin,
    request::{PinRequest, PinRequestId},
    state::{
        rows::{self, RequestRow},
        tx::{StateRead, StoreError, Table},
    },
};

/// Size of the claims of tenants in a line of a backup. JSON can make a text six times as long.
const TENANT_CLAIMS_BYTES_MAX: usize = 768 * 1024;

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

/// Returns a page of all live pins with their requests and saved claims, starting at `from`. A pin repeats
/// if the claims of its tenants would make its line too long for a restore.
pub fn exported_pins(
    read: &dyn StateRead,
    from: PinSeq,
    limit: usize,
) -> Result<Page<(Pin, Vec<PinRequest>)>, StoreError> {
    let page = pins(read, from, limit, &|_| true)?;
    let mut items = Vec::with_capacity(page.items.len());
    for mut pin in page.items {
        let mut further = Vec::new();
        if let Some(claims) = &mut pin.claims {
            let (mut saved, mut bytes) = (saved_claims(read, &pin.spec.cid)?, 0);
            let exceeds = |claim: &mut Claim| {
                claim.tenant().is_some() && {
                    bytes += encoded_len(claim);
                    bytes > TENANT_CLAIMS_BYTES_MAX
                }
            };
            further = saved.extract_if(.., exceeds).collect();
            claims.saved = saved;
        }
        let mut continued = Vec::new();
        for claims in further.chunks(TENANT_CLAIMS_BYTES_MAX / SPEC_BYTES_MAX) {
            let mut pin = pin.clone();
            pin.claims
                .iter_mut()
                .for_each(|all| all.saved = claims.to_vec());
            continued.push((pin, Vec::new()));
        }
        let requests = requests_of_pin(read, pin.seq)?;
        items.push((pin, requests));
        items.extend(continued);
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
