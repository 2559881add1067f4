//! Codecs that clients can name as a format.

use ipfs_cluster_protocol::content::{CBOR, DAG_CBOR, DAG_JSON, JSON};

/// Codec of structured data.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Codec {
    /// Value of the option `format`.
    pub(super) name: &'static str,
    pub(super) media_type: &'static str,
    /// Code in CIDs.
    code: u64,
    /// Code of the variant with links.
    with_links: Option<u64>,
    /// File extension.
    pub(super) extension: &'static str,
    /// Whether browsers can display the data.
    pub(super) is_text: bool,
}

const CODECS: [Codec; 4] = [
    Codec {
        name: "json",
        media_type: "application/json",
        code: JSON,
        with_links: Some(DAG_JSON),
        extension: "json",
        is_text: true,
    },
    Codec {
        name: "cbor",
        media_type: "application/cbor",
        code: CBOR,
        with_links: Some(DAG_CBOR),
        extension: "cbor",
        is_text: false,
    },
    Codec {
        name: "dag-json",
        media_type: "application/vnd.ipld.dag-json",
        code: DAG_JSON,
        with_links: None,
        extension: "json",
        is_text: true,
    },
    Codec {
        name: "dag-cbor",
        media_type: "application/vnd.ipld.dag-cbor",
        code: DAG_CBOR,
        with_links: None,
        extension: "cbor",
        is_text: false,
    },
];

impl Codec {
    pub(super) fn by_name(name: &str) -> Option<&'static Self> {
        CODECS.iter().find(|c| c.name == name)
    }

    pub(super) fn by_media_type(text: &str) -> Option<&'static Self> {
        CODECS.iter().find(|c| c.media_type == text)
    }

    pub(super) fn by_code(code: u64) -> Option<&'static Self> {
        CODECS.iter().find(|c| c.code == code)
    }

    /// Returns whether blocks with this code need no conversion. Data with links is also valid
    /// without.
    pub(super) fn accepts(&self, code: u64) -> bool {
        self.code == code || self.with_links == Some(code)
    }

    pub(super) fn has_links(&self) -> bool {
        self.with_links.is_none()
    }

    /// Returns whether a request for this codec also gets files, with their own types.
    pub(super) fn accepts_files(&self) -> bool {
        self.with_links.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_accepts_dag_json_but_not_vice_versa() {
        let json = Codec::by_name("json").unwrap();
        let linked = Codec::by_media_type("application/vnd.ipld.dag-json").unwrap();
        assert!(json.accepts(JSON) && json.accepts(DAG_JSON) && json.accepts_files());
        assert!(linked.accepts(DAG_JSON) && !linked.accepts(JSON) && !linked.accepts_files());
        assert!(!json.accepts(DAG_CBOR) && !linked.accepts(DAG_CBOR));
        assert_eq!(Codec::by_code(DAG_CBOR).unwrap().name, "dag-cbor");
        assert!(Codec::by_name("dag-pb").is_none());
    }
}
