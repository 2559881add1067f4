//! Claims in the commands for pins: who keeps a pin, and what the operator has asked for.

use ipfs_cluster_ctl::client::Error;
use ipfs_cluster_protocol::{
    api::{
        claim::{OwnerInfo, PinClaims},
        edit::weakenings,
        pin::Pin,
        selection::PAGE_LIMIT_MAX,
    },
    id::Cid,
    pin::PinSpec,
    placement::rules_in,
    units::format_count,
};

use super::CommandContext;
use crate::{
    exit::CommandError,
    output::{claims::describe_kept, table::printable},
};

/// Maximum number of claims that an unpin prints.
const PRINTED_CLAIMS_MAX: usize = 10;

/// Returns the result of a read, or `None` if the CID has no pin.
fn if_pinned<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::Api { code: 404, .. }) => Ok(None),
        result => result.map(Some),
    }
}

impl CommandContext {
    /// Returns the operator's pin of a CID.
    pub(super) async fn operator_pin(&self, cid: Cid) -> Result<Option<Pin>, Error> {
        match if_pinned(self.client.allocation(cid).await)? {
            Some(pin) => self.with_own_options(pin).await,
            None => Ok(None),
        }
    }

    /// Replaces the merged options of a pin by those of the operator. Returns `None` if only others
    /// keep the pin.
    pub(super) async fn with_own_options(&self, pin: Pin) -> Result<Option<Pin>, Error> {
        match &pin.claims {
            None => return Ok(Some(pin)),
            Some(claims) if !claims.has_operator() => return Ok(None),
            Some(_) => {}
        }
        let page = if_pinned(self.client.claims(pin.cid, 1, None).await)?;
        let first = page.and_then(|mut page| page.claims.pop());
        let own = first.filter(|claim| claim.owner.kind == "operator");
        Ok(own.map(|own| Pin {
            replication_factor_min: own.replication_factor_min,
            replication_factor_max: own.replication_factor_max,
            name: own.name,
            mode: own.mode,
            expire_at: own.expire_at.unwrap_or_default(),
            metadata: Some(own.metadata).filter(|metadata| !metadata.is_empty()),
            origins: Some(own.origins),
            ..pin
        }))
    }

    /// Prints all claims on a CID, page by page.
    pub(super) async fn print_claims(&self, cid: Cid) -> Result<(), CommandError> {
        let mut cursor: Option<String> = None;
        loop {
            let page = self.client.claims(cid, PAGE_LIMIT_MAX, cursor.as_deref());
            let page = page.await?;
            for claim in &page.claims {
                self.encoding.print(claim)?;
            }
            cursor = page.cursor;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    /// Tells which claims keep a pin after an unpin.
    pub(super) async fn print_keepers(&self, pin: &Pin) -> Result<(), Error> {
        let (cid, Some(PinClaims { count, owners, .. })) = (pin.cid, &pin.claims) else {
            return Ok(());
        };
        let (count, is_tenant) = (*count, self.is_tenant().await);
        // A tenant cannot list claims.
        if let Some(owner) = owners
            .first()
            .filter(|owner| is_tenant || count == 1 && owner.kind == "operator")
        {
            let (OwnerInfo { kind, id, .. }, name) = (owner, &pin.name);
            let reason = match (kind.as_str(), owner.version) {
                ("operator" | "tenant", _) if name.is_empty() => {
                    format!("it was also stored without a name; to end that, run \"pin rm {cid}\"")
                }
                ("operator" | "tenant", _) => format!(
                    "it also has the name {name:?}; to remove all names, run \"pin rm {cid}\""
                ),
                (_, Some(number)) => format!("it is version {number} of {kind} {id}"),
                (_, None) => format!("the {kind} {id} keeps it"),
            };
            eprintln!("{}", printable(&format!("{cid} stays pinned: {reason}")));
            return Ok(());
        }
        let page = if_pinned(self.client.claims(cid, PRINTED_CLAIMS_MAX, None).await)?;
        for claim in page.iter().flat_map(|page| &page.claims) {
            eprintln!("{}", describe_kept(&cid.to_string(), claim));
        }
        if count > PRINTED_CLAIMS_MAX as u64 {
            let count = format_count(count);
            eprintln!("next: list all {count} claims: `ipfs-cluster-ctl pin ls {cid}`");
        }
        Ok(())
    }
}

/// Returns the rules of a pin, if it has any.
pub(super) fn rules_of(pin: &Pin) -> Option<&str> {
    rules_in(pin.metadata.as_ref()?)
}

pub(super) fn spec_of(pin: &Pin) -> Option<PinSpec> {
    pin.to_spec((-1, -1)).ok()
}

/// Describes the options in which a pin is weaker than another one. Returns `None` without any.
pub(super) fn weaker_options(pin: &Pin, other: &Pin) -> Option<String> {
    let found = weakenings(&spec_of(other)?, &spec_of(pin)?);
    (!found.is_empty()).then(|| found.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pin((min, max): (i32, i32), keys: &str) -> Pin {
        let json = format!(
            r#"{{"cid":"QmazuPJPW7GJSLGnJgVTNFUyEXRVng9tk5SF9AHJdyXWmi","replication_factor_min":{min},"replication_factor_max":{max}{keys}}}"#
        );
        serde_json::from_str(&json).unwrap()
    }

    #[test]
    fn only_weaker_options_are_described() {
        let strong = pin((-1, -1), r#","metadata":{"placement-on":"a=b"}"#);
        let weak = pin(
            (1, 2),
            r#","mode":"direct","expire_at":"2030-01-02T03:04:05Z""#,
        );
        assert_eq!(
            weaker_options(&weak, &strong).unwrap(),
            "fewer copies (1 to 2 instead of one on each peer), an expiry (2030-01-02T03:04:05Z), the mode direct, \
             no rules instead of a=b"
        );
        assert_eq!(weaker_options(&strong, &weak), None);
        assert_eq!(weaker_options(&weak, &weak), None);
        let earlier = pin((1, 2), r#","expire_at":"2029-01-02T03:04:05Z""#);
        assert!(weaker_options(&earlier, &weak).is_some());
    }
}
