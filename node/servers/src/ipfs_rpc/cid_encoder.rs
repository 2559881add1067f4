//! Format of the CIDs in a response, as the options of its request select it.

use ipfs_cluster_protocol::id::{Cid, WideCid};
use multibase::Base;

use super::IpfsRequest;
use crate::error::ApiError;

impl IpfsRequest {
    /// Returns the format of CIDs in the response.
    pub(crate) fn cid_encoder(&self) -> Result<CidEncoder, ApiError> {
        let base = match self.text("cid-base") {
            "" => None,
            name => Some(base_by_name(name).ok_or_else(|| {
                ApiError::bad_request(format_args!("unsupported multibase encoding: {name}"))
            })?),
        };
        let upgrades = match self.text("upgrade-cidv0-in-output") {
            "" => base.is_some(),
            flag => flag == "true",
        };
        Ok(CidEncoder { base, upgrades })
    }
}

/// Format of CIDs in a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct CidEncoder {
    /// Base of CIDs with version 1. `None`: base32.
    base: Option<Base>,
    /// Whether CIDs of version 0 are converted to version 1.
    upgrades: bool,
}

impl CidEncoder {
    /// Returns the format of the CID in a path, which `resolve` also uses for the result.
    pub(super) fn of_path(path: &str) -> Self {
        let namespaces = ["", "ipfs", "ipld"];
        let root = path.split('/').find(|part| !namespaces.contains(part));
        let root = root.filter(|root| !root.starts_with("Qm"));
        let base = root.and_then(|root| Some(multibase::decode(root).ok()?.0));
        Self {
            base,
            upgrades: base.is_some(),
        }
    }

    pub(crate) fn encode(self, cid: &Cid) -> String {
        let wide = match self.upgrades {
            true => WideCid::new_v1(cid.0.codec(), *cid.0.hash()),
            false => cid.0,
        };
        match self.base {
            Some(base) if u64::from(wide.version()) != 0 => {
                multibase::encode(base, wide.to_bytes())
            }
            _ => Cid(wide).to_string(),
        }
    }
}

/// Returns a base by the name in the multibase table, or by its prefix.
pub(super) fn base_by_name(name: &str) -> Option<Base> {
    const NAMES: [(&str, char); 23] = [
        ("base2", '0'),
        ("base8", '7'),
        ("base10", '9'),
        ("base16", 'f'),
        ("base16upper", 'F'),
        ("base32", 'b'),
        ("base32upper", 'B'),
        ("base32pad", 'c'),
        ("base32padupper", 'C'),
        ("base32hex", 'v'),
        ("base32hexupper", 'V'),
        ("base32hexpad", 't'),
        ("base32hexpadupper", 'T'),
        ("base32z", 'h'),
        ("base36", 'k'),
        ("base36upper", 'K'),
        ("base58btc", 'z'),
        ("base58flickr", 'Z'),
        ("base64", 'm'),
        ("base64pad", 'M'),
        ("base64url", 'u'),
        ("base64urlpad", 'U'),
        ("base256emoji", '🚀'),
    ];
    let mut names = NAMES.iter();
    let code = names.find_map(|(known, code)| (*known == name).then_some(*code));
    let mut characters = name.chars();
    let code = code.or_else(|| characters.next().filter(|_| characters.next().is_none()))?;
    Base::from_code(code).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cids_are_encoded_like_kubo() {
        let v0: Cid = "QmdfTbBqBPQ7VNxZEYEj14VmRuZBkqFbiwReogJgS1zR1n"
            .parse()
            .unwrap();
        let v1 = "bafybeihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyku";
        let encode = |base: &str, upgrades: bool| {
            let base = base_by_name(base);
            CidEncoder { base, upgrades }.encode(&v0)
        };
        assert_eq!(encode("none", false), v0.to_string());
        assert_eq!(encode("none", true), v1);
        assert_eq!(encode("base32", true), v1);
        assert_eq!(encode("b", true), v1);
        assert_eq!(encode("base32upper", true), v1.to_ascii_uppercase());
        assert_eq!(
            CidEncoder::of_path(&format!("/ipfs/{v1}/a")).encode(&v0),
            v1
        );
        let unchanged = CidEncoder::of_path(&format!("{v0}/bar"));
        assert_eq!(unchanged.encode(&v0), v0.to_string());
    }
}
