//! Names in a Kubo node that both a peer and an import rely on.

/// Label of the key that is the identity of the node.
pub const OWN_KEY: &str = "self";

/// Entry of the mutable files during a collection. It links to incomplete content, so nothing may copy a root with it.
pub const SPARED_PATH: &str = "/.ipfs-cluster-gc";

/// Returns the problem and the next step if the mutable files have that entry.
#[must_use]
pub fn spared_entry() -> (String, String) {
    let next = format!(
        "wait for the end of that collection, or after an interruption run `ipfs files rm -r {SPARED_PATH}`"
    );
    (
        "the mutable files have the entry of an `ipfs gc`".to_owned(),
        next,
    )
}
