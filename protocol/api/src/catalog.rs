//! Catalogs: lists of pins that anybody can follow.

use std::{collections::BTreeMap, fmt, str::FromStr};

use ipfs_cluster_content::ipns::format_name;
use ipfs_cluster_core::{
    catalog::{Catalog, Selection},
    id::PeerId,
    limits::CATALOG_GATEWAYS_MAX,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{input::clean_value, name::parse_name, origin::gateway_multiaddr, time::Time};

/// Settings of a catalog. They need `all` or a condition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct CatalogSettings {
    /// Whether the catalog lists all pins, except those that only tenants have.
    pub all: bool,
    /// Metadata that a listed pin has.
    pub meta: BTreeMap<String, String>,
    /// Start of the name of a listed pin.
    pub name_prefix: String,
    /// Whether the catalog contains the names of the pins.
    pub with_names: bool,
    /// URLs of up to 16 gateways from which followers fetch.
    pub gateways: Vec<String>,
}

/// Catalog with its latest publication.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct CatalogInfo {
    /// Name of the catalog.
    pub name: String,
    /// Argument for `ipfs-cluster-service follow`. Empty after a dry run.
    pub address: String,
    /// Settings of the catalog.
    pub settings: CatalogSettings,
    /// Number of the listed pins, or `null` if the contacted peer cannot read the list.
    pub pins: Option<u64>,
    /// Sum of their known sizes in bytes.
    pub bytes: Option<u64>,
    /// Number of the pins whose size the peers have not measured yet. Followers wait with these.
    pub unsized_pins: Option<u64>,
    /// Time of the latest publication, or `null` before the first one.
    pub published_at: Option<Time>,
    /// Reason why the list is outdated.
    pub problem: Option<String>,
}

impl CatalogSettings {
    /// Returns the conditions. Fails unless the settings have either conditions or `all`.
    pub fn selection(&self) -> Result<Selection, &'static str> {
        let mut selection = Selection::default();
        selection.metadata.clone_from(&self.meta);
        selection.name_prefix.clone_from(&self.name_prefix);
        match (self.all, selection == Selection::default()) {
            (true, false) => Err("select either all pins or those with a name prefix or metadata"),
            (false, true) => Err("select the pins by metadata or a name prefix, or select all"),
            _ => Ok(selection),
        }
    }

    /// Returns the URLs of the gateways in their normal form, each once.
    pub fn gateway_urls(&self) -> Result<Vec<String>, String> {
        let mut urls = Vec::new();
        for text in &self.gateways {
            let url = parse_gateway(text)?;
            if !urls.contains(&url) {
                urls.push(url);
            }
            if urls.len() > CATALOG_GATEWAYS_MAX {
                return Err(format!(
                    "too many gateways: the limit is {CATALOG_GATEWAYS_MAX}"
                ));
            }
        }
        Ok(urls)
    }
}

impl From<&Catalog> for CatalogInfo {
    fn from(catalog: &Catalog) -> Self {
        let address = CatalogAddress {
            key: catalog.key.clone(),
            gateway: catalog.gateways.first().cloned(),
        };
        Self {
            name: catalog.name.clone(),
            address: address.to_string(),
            settings: CatalogSettings {
                all: catalog.selection == Selection::default(),
                meta: catalog.selection.metadata.clone(),
                name_prefix: catalog.selection.name_prefix.clone(),
                with_names: catalog.with_names,
                gateways: catalog.gateways.clone(),
            },
            ..Self::default()
        }
    }
}

/// Returns the URL of a gateway without a path.
pub fn parse_gateway(text: &str) -> Result<String, String> {
    let url = clean_value(text);
    gateway_multiaddr(url).map_err(|cause| format!("invalid gateway: {cause}"))?;
    let mut parts = url.splitn(4, '/');
    let (scheme, authority) = (
        parts.next().unwrap_or_default(),
        parts.nth(1).unwrap_or_default(),
    );
    Ok(format!("{scheme}//{authority}").to_lowercase())
}

/// Address that a follower needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
#[non_exhaustive]
pub struct CatalogAddress {
    /// Key that signs the catalog.
    pub key: PeerId,
    /// URL of the first gateway to ask.
    pub gateway: Option<String>,
}

impl FromStr for CatalogAddress {
    type Err = String;

    /// Accepts the forms in which gateways, browsers and Kubo show a name.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = clean_value(text)
            .trim_start_matches('<')
            .trim_end_matches(['>', '.']);
        let text = text.split(['?', '#']).next().unwrap_or_default();
        let text = text.trim_end_matches('/');
        let (gateway, name) = match (text.split_once("/ipns/"), text.split_once("://")) {
            (Some(("", name)), _) | (None, Some(("ipns", name))) => (None, name),
            (Some((host, name)), None) => (Some(format!("https://{host}")), name),
            (Some((gateway, name)), _) => (Some(gateway.to_owned()), name),
            (None, Some((scheme, host))) => match host.split_once(".ipns.") {
                Some((name, host)) => (Some(format!("{scheme}://{host}")), name),
                None => (None, ""),
            },
            (None, None) => (None, text),
        };
        let key = parse_name(name).map_err(|_| {
            "the address of a catalog ends with its whole key, as in \
             https://gateway.example.org/ipns/k51…; ask the operator for the output of \"catalog ls\""
        })?;
        let gateway = gateway.as_deref().map(parse_gateway).transpose()?;
        Ok(Self { key, gateway })
    }
}

impl fmt::Display for CatalogAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let gateway = self.gateway.as_deref().unwrap_or_default();
        write!(f, "{gateway}/ipns/{}", format_name(&self.key))
    }
}

impl TryFrom<String> for CatalogAddress {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<CatalogAddress> for String {
    fn from(address: CatalogAddress) -> Self {
        address.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_people_paste_them() {
        let id = "12D3KooWD3eckifWpRn9wQpMG9R9hX3sD158z7EqHWmweQAJU5SA";
        let key = format_name(&id.parse().unwrap());
        for (text, gateway) in [
            ("https://a.test/ipns/KEY", "https://a.test"),
            (" <HTTPS://A.test/ipns/KEY/>\r\n", "https://a.test"),
            (
                "http://a.test:8080/ipns/KEY?format=ipns-record",
                "http://a.test:8080",
            ),
            ("https://KEY.ipns.a.test/", "https://a.test"),
            ("a.test/ipns/KEY", "https://a.test"),
            ("ipns://KEY", ""),
            ("/ipns/KEY", ""),
            ("KEY", ""),
            (id, ""),
        ] {
            let address: CatalogAddress = text.replace("KEY", &key).parse().unwrap();
            assert_eq!(
                address.to_string(),
                format!("{gateway}/ipns/{key}"),
                "{text}"
            );
        }
        for (text, cause) in [
            ("https://a.test", "whole key"),
            ("https://a.test/ipns/a.test", "whole key"),
            ("https://a.test/ipns/KEY/page", "whole key"),
            ("https://a.test/sub/ipns/KEY", "contains a path"),
            ("ftp://a.test/ipns/KEY", "starts with http"),
        ] {
            let error = text
                .replace("KEY", &key)
                .parse::<CatalogAddress>()
                .unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }

    #[test]
    fn selection_has_no_default() {
        let selection = |json| {
            serde_json::from_str::<CatalogSettings>(json)
                .unwrap()
                .selection()
        };
        assert_eq!(selection(r#"{"all":true}"#), Ok(Selection::default()));
        assert_eq!(
            selection(r#"{"name_prefix":"a"}"#).unwrap().name_prefix,
            "a"
        );
        for json in [
            "{}",
            r#"{"name_prefix":""}"#,
            r#"{"all":true,"name_prefix":"a"}"#,
        ] {
            assert!(selection(json).is_err(), "{json}");
        }
    }
}
