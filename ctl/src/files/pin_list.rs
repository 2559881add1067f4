//! Selects, writes and hashes the list of pins in a backup or an export.

mod lines;

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, BufWriter, Write},
};

use bytes::Bytes;
use futures::{TryStreamExt, stream::BoxStream};
use ipfs_cluster_protocol::{
    api::{claim::ClaimInfo, pin::Pin},
    claim::Owner,
    export::ExportedPin,
    id::{Cid, MemberNo},
    pin::{PinMode, PinType},
    request::PinRequestId,
    tree::TREE_NAME,
};
use sha2::{Digest, Sha256};

use self::lines::PinLines;
use crate::client::Error;

/// Returns whether a claim keeps content until the records of its versions or names are restored.
pub fn is_stand_in(claim: &ClaimInfo) -> bool {
    claim.owner.kind == "backup"
}

/// Keeps only the claims that restored versions will end. Those of a folder would not end one with the name of a tree.
fn keep_stand_ins(saved: &mut Vec<ClaimInfo>, is_wanted: impl Fn(&ClaimInfo) -> bool) {
    saved.retain(|claim| is_stand_in(claim) && is_wanted(claim));
    for claim in saved.iter_mut().filter(|claim| claim.name == TREE_NAME) {
        claim.name.clear();
    }
}

/// Returns the claim of the operator that keeps a pin as long as all of these claims, with its mode and its copies.
fn as_one_claim(claims: Vec<ClaimInfo>, pin: &Pin) -> Option<ClaimInfo> {
    let mut claim = claims.into_iter().rev().max_by_key(|claim| {
        let end = claim.expire_at.and_then(|at| at.timestamp());
        (end.is_none(), end)
    })?;
    (claim.owner, claim.mode) = ((&Owner::Operator).into(), pin.mode);
    claim.replication_factor_min = pin.replication_factor_min;
    claim.replication_factor_max = pin.replication_factor_max;
    Some(claim)
}

/// Part of a list of pins. The default is the whole list.
#[derive(Debug, Default)]
pub struct Selection {
    tenant: Option<String>,
    /// Binary CIDs, and whether the list had each of them.
    cids: Option<BTreeMap<Box<[u8]>, bool>>,
    /// Roots of the versions of the selected folders, whose records follow.
    versions: BTreeSet<Cid>,
    /// Selected claims that no line has taken yet.
    claims: BTreeMap<Cid, Vec<ClaimInfo>>,
}

impl Selection {
    /// Selects the pins of a tenant, or all pins.
    pub fn of_tenant(tenant: Option<String>) -> Self {
        Self {
            tenant,
            ..Self::default()
        }
    }

    /// Limits the selection to this CID and those of other calls.
    pub fn add(&mut self, cid: &Cid) {
        self.cids
            .get_or_insert_default()
            .insert(cid.to_bytes().into(), false);
    }

    /// Like [`Self::add`], for the version of a folder.
    pub fn add_version(&mut self, cid: &Cid) {
        self.add(cid);
        self.versions.insert(*cid);
    }

    /// Like [`Self::add`], for one claim. Those of the operator become one pin, with the name and the expiry of the one that ends last.
    pub fn add_claim(&mut self, cid: &Cid, claim: ClaimInfo) {
        self.add(cid);
        self.claims.entry(*cid).or_default().push(claim);
    }

    /// Returns whether the selection consists of single pins.
    pub fn has_cids(&self) -> bool {
        self.cids.is_some()
    }

    /// Returns the selected CIDs that [`Self::apply`] has not found yet.
    pub fn unmatched(&self) -> impl Iterator<Item = Cid> {
        let unmatched = self
            .cids
            .iter()
            .flatten()
            .filter(|(_, is_found)| !**is_found);
        unmatched.flat_map(|(cid, _)| Cid::from_bytes(cid))
    }

    /// Returns the selected part of a line. A single pin loses all owners but the selected tenant and the stand-in of
    /// a selected version. Its sharded content becomes one pin.
    pub fn apply(&mut self, mut exported: ExportedPin) -> Option<ExportedPin> {
        if let Some(tenant) = &self.tenant {
            exported = exported.of_tenant(tenant)?;
        }
        let Some(cids) = &mut self.cids else {
            return Some(exported);
        };
        let pin = &mut exported.pin;
        if matches!(pin.pin_type, PinType::Shard | PinType::ClusterDag) {
            return None;
        }
        let is_repeated = std::mem::replace(cids.get_mut(&pin.cid.to_bytes()[..])?, true);
        let is_version = self.versions.contains(&pin.cid);
        let selected = self.claims.get_mut(&pin.cid).map(std::mem::take);
        if let Some(tenant) = &self.tenant {
            if is_version || selected.is_some() {
                let saved = &mut pin.claims.as_mut()?.saved;
                keep_stand_ins(saved, |_| is_version);
                for mut claim in selected.into_iter().flatten() {
                    // Any restored version would end a stand-in. Only a stand-in keeps the root of a tree unpublished.
                    if is_stand_in(&claim) && (is_version || claim.name != TREE_NAME) {
                        // Peers replace an ID that is taken.
                        let since = claim.since.timestamp().unwrap_or_default();
                        let id = PinRequestId::new(since, MemberNo(0));
                        claim.owner = (&Owner::Tenant(tenant.clone(), id)).into();
                    }
                    saved.push(claim);
                }
            }
            return exported.of_tenant(tenant);
        }
        let own = as_one_claim(selected.unwrap_or_default(), pin);
        if let Some(claims) = &mut pin.claims
            && pin.pin_type == PinType::Data
            && is_version
        {
            let saved = &mut claims.saved;
            keep_stand_ins(saved, |claim| claim.owner.tenant.is_none());
            saved.splice(..0, own);
            claims.owners = saved.iter().map(|claim| claim.owner.clone()).collect();
            claims.count = saved.len() as u64;
            exported.requests.clear();
            return (claims.count > 0).then_some(exported);
        }
        if let Some(claim) = own {
            (pin.name, pin.metadata) = (claim.name, Some(claim.metadata));
            pin.expire_at = claim.expire_at.unwrap_or_default();
            // Requests would end with the pin.
            if claim.expire_at.is_some() {
                exported.requests.clear();
            }
        }
        if pin.pin_type == PinType::Meta {
            (pin.pin_type, pin.mode) = (PinType::Data, PinMode::Recursive);
            (pin.max_depth, pin.reference) = (-1, None);
        }
        pin.claims = None;
        // Further lines of a pin only add owners.
        (!is_repeated).then_some(exported)
    }
}

/// Failure to copy a list.
#[derive(Debug, thiserror::Error)]
pub enum ListError {
    #[error(transparent)]
    Receive(#[from] Error),
    #[error(transparent)]
    Write(#[from] io::Error),
}

/// Complete list.
#[derive(Debug)]
pub struct PinList<W> {
    pub output: W,
    pub pins: u64,
    pub bytes: u64,
    pub sha256: String,
}

/// Writer of one pin per line.
#[derive(Debug)]
pub struct ListWriter<W: Write> {
    output: BufWriter<W>,
    hasher: Sha256,
    pins: u64,
    bytes: u64,
}

impl<W: Write> ListWriter<W> {
    pub fn new(output: W) -> Self {
        Self {
            output: BufWriter::new(output),
            hasher: Sha256::new(),
            pins: 0,
            bytes: 0,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.pins == 0
    }

    pub fn push(&mut self, pin: &ExportedPin) -> io::Result<()> {
        let mut line = serde_json::to_vec(pin)?;
        line.push(b'\n');
        self.push_line(&line)
    }

    fn push_line(&mut self, line: &[u8]) -> io::Result<()> {
        self.hasher.update(line);
        self.pins += 1;
        self.bytes += line.len() as u64;
        self.output.write_all(line)
    }

    /// Writes the selected pins of a peer. Fails unless the announced number of pins arrives.
    pub async fn receive(
        &mut self,
        mut chunks: BoxStream<'_, Result<Bytes, Error>>,
        announced: Option<u64>,
        only: &mut Selection,
    ) -> Result<(), ListError> {
        let mut received = PinLines::default();
        while let Some(chunk) = chunks.try_next().await? {
            for line in received
                .push(&chunk)?
                .split_inclusive(|byte| *byte == b'\n')
            {
                if only.tenant.is_none() && !only.has_cids() {
                    self.push_line(line)?;
                    continue;
                }
                let pin = serde_json::from_slice(line).map_err(|e| Error::Decode(e.to_string()))?;
                if let Some(pin) = only.apply(pin) {
                    self.push(&pin)?;
                }
            }
        }
        Ok(received.finish(announced)?)
    }

    pub fn finish(mut self) -> io::Result<PinList<W>> {
        self.output.flush()?;
        Ok(PinList {
            output: self.output.into_inner()?,
            pins: self.pins,
            bytes: self.bytes,
            sha256: hex::encode(self.hasher.finalize()),
        })
    }
}
