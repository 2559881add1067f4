//! Finds the links of a block in all supported codecs, without building the values of the block.

use ipfs_cluster_core::id::Cid;

use super::{
    CBOR, DAG_CBOR, DAG_JOSE, DAG_JSON, DAG_PB, GIT_RAW, JSON, RAW,
    dag_json::{JsonScanner, Token},
    dag_pb::{DagPbError, DagPbNode},
    git,
    hash::inline_data,
    ipld::{self, CborError, Ipld},
};

/// Links of one block. More links fit into a block of 2 MiB only if their digests are shorter than
/// 32 bytes. A link in memory is up to 24 times as large as in its block.
pub(super) const BLOCK_LINKS_MAX: usize = 64 * 1024;

/// Error of finding the links of a block.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LinksError {
    /// The codec is unknown. Users see this message of Kubo as the error of a pin.
    #[error("no decoder registered for multicodec code {0} (0x{0:x})")]
    Codec(u64),
    /// The block is not valid dag-pb.
    #[error(transparent)]
    DagPb(#[from] DagPbError),
    /// The block is not valid dag-cbor.
    #[error("dag-cbor: {0}")]
    DagCbor(#[from] CborError),
    /// The block is not valid dag-json.
    #[error("dag-json: {0}")]
    DagJson(String),
    /// The block is not a Git object.
    #[error("git-raw: invalid object")]
    Git,
}

/// Returns all links of a block in their order, including repeated ones.
pub fn links(cid: &Cid, block: &[u8]) -> Result<Vec<Cid>, LinksError> {
    match cid.0.codec() {
        RAW | CBOR | JSON => Ok(vec![]),
        DAG_PB => {
            let (links, _) = DagPbNode::decode_parts(block)?;
            Ok(links.iter().map(|l| l.cid).collect())
        }
        DAG_CBOR => Ok(ipld::links(block)?),
        DAG_JSON => json_links(block),
        DAG_JOSE => jose_links(block),
        GIT_RAW => git::links(block).ok_or(LinksError::Git),
        other => Err(LinksError::Codec(other)),
    }
}

/// Fails if [`links`] does not know the codec of a CID. Kubo knows the same ones.
pub fn check_codec(cid: &Cid) -> Result<(), LinksError> {
    match links(cid, &[]) {
        Err(error @ LinksError::Codec(_)) => Err(error),
        _ => Ok(()),
    }
}

/// Returns the payload of a signature if it is a CID, and the links in the headers.
fn jose_links(block: &[u8]) -> Result<Vec<Cid>, LinksError> {
    let others = ipld::links(block)?;
    let value = ipld::decode(DAG_CBOR, block).unwrap_or(Ipld::Null);
    let payload = match value.get("payload") {
        Some(Ipld::Bytes(bytes)) => Cid::from_bytes(bytes).ok(),
        _ => None,
    };
    Ok(payload.into_iter().chain(others).collect())
}

/// Adds the links of the inline blocks in a list, which archives may omit.
#[must_use]
pub fn with_inline_links(mut cids: Vec<Cid>) -> Vec<Cid> {
    // Each inline block is shorter than its parent, so the list ends.
    let mut next = 0;
    while let Some(cid) = cids.get(next).copied() {
        cids.extend(
            inline_data(&cid)
                .and_then(|data| links(&cid, data).ok())
                .unwrap_or_default(),
        );
        next += 1;
    }
    cids
}

/// Returns the CID of each object with the form `{"/": "<CID>"}`.
fn json_links(block: &[u8]) -> Result<Vec<Cid>, LinksError> {
    let tokens = JsonScanner::new(block).map_err(|e| LinksError::DagJson(e.to_string()))?;
    let mut out = vec![];
    // Last four tokens before the current one.
    let mut window: [Option<Token<'_>>; 4] = [const { None }; 4];
    for token in tokens {
        if let (
            [
                Some(Token::Mark(b'{')),
                Some(Token::Text(key)),
                Some(Token::Mark(b':')),
                Some(Token::Text(text)),
            ],
            Token::Mark(b'}'),
        ) = (&window, &token)
            && unescape_string(key)? == "/"
        {
            let text = unescape_string(text)?;
            let cid = text
                .parse()
                .map_err(|e: ipfs_cluster_core::id::IdError| LinksError::DagJson(e.to_string()))?;
            if out.len() >= BLOCK_LINKS_MAX {
                return Err(LinksError::DagJson("too many links".into()));
            }
            out.push(cid);
        }
        window.rotate_left(1);
        window[3] = Some(token);
    }
    Ok(out)
}

fn unescape_string(quoted: &[u8]) -> Result<String, LinksError> {
    serde_json::from_slice(quoted).map_err(|e| LinksError::DagJson(e.to_string()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert_eq, proptest};

    use super::*;
    use crate::hash::build_cid;

    fn cid(codec: u64) -> Cid {
        build_cid(1, codec, 0x12, 32, &codec.to_be_bytes()).unwrap()
    }

    fn cbor_link(cid: &Cid) -> Vec<u8> {
        let bytes = cid.to_bytes();
        let mut out = vec![0xd8, 42, 0x58, bytes.len() as u8 + 1, 0];
        out.extend(bytes);
        out
    }

    #[test]
    fn cbor_links_are_found_at_any_depth() {
        // {"a": [link, 1, "x"], "b": {"c": link}, "d": -1.5, "e": null}
        let mut block = vec![0xa4, 0x61, b'a', 0x83];
        block.extend(cbor_link(&cid(RAW)));
        block.extend([1, 0x61, b'x', 0x61, b'b', 0xa1, 0x61, b'c']);
        block.extend(cbor_link(&cid(DAG_PB)));
        block.extend([
            0x61, b'd', 0xfb, 0xbf, 0xf8, 0, 0, 0, 0, 0, 0, 0x61, b'e', 0xf6,
        ]);
        assert_eq!(
            links(&cid(DAG_CBOR), &block),
            Ok(vec![cid(RAW), cid(DAG_PB)])
        );
        block.push(0);
        assert!(links(&cid(DAG_CBOR), &block).is_err());
    }

    #[test]
    fn malformed_or_deeply_nested_cbor_is_rejected() {
        let claims: [&[u8]; 6] = [
            &[0x9b, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
            &[0xbb, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
            &[0x5b, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
            &[0x9f],
            &[0xd8, 42, 0x41, 1],
            &[0xc1, 0],
        ];
        for bytes in claims {
            assert!(
                matches!(links(&cid(DAG_CBOR), bytes), Err(LinksError::DagCbor(_))),
                "{bytes:?}"
            );
        }
        let deep = vec![0x81; 1_000_000];
        assert!(links(&cid(DAG_CBOR), &deep).is_err());
    }

    #[test]
    fn json_links_are_objects_of_one_key() {
        let raw = cid(RAW);
        let block = format!(
            r#"{{ "a": [ {{"/": "{raw}"}}, "/", {{"/":{{"bytes":"AA"}}}} ], "b\"": {{ "/" : "{raw}" }},
               "c": {{"/": "not a link", "x": 1}}, "n": -1e5 }}"#
        );
        assert_eq!(links(&cid(DAG_JSON), block.as_bytes()), Ok(vec![raw, raw]));
        assert!(links(&cid(DAG_JSON), br#"{"/":"zzz"}"#).is_err());
        assert!(links(&cid(DAG_JSON), b"{").is_err());
        let deep = "[".repeat(1_000_000);
        assert!(links(&cid(DAG_JSON), deep.as_bytes()).is_err());
    }

    #[test]
    fn signature_links_to_its_payload() {
        let links_of = |key: &str, bytes: Vec<u8>| {
            let value = Ipld::Map(vec![(key.to_owned(), Ipld::Bytes(bytes))]);
            links(&cid(DAG_JOSE), &ipld::encode(DAG_CBOR, &value).unwrap())
        };
        assert_eq!(links_of("payload", cid(RAW).to_bytes()), Ok(vec![cid(RAW)]));
        assert_eq!(links_of("payload", b"{}".to_vec()), Ok(vec![]));
        assert_eq!(links_of("ciphertext", cid(RAW).to_bytes()), Ok(vec![]));
    }

    #[test]
    fn unknown_codec_is_named_in_error() {
        let error = links(&cid(0x90), b"").unwrap_err();
        assert_eq!(
            error.to_string(),
            "no decoder registered for multicodec code 144 (0x90)"
        );
        assert_eq!(check_codec(&cid(0x90)), Err(error));
        assert_eq!(check_codec(&cid(DAG_CBOR)), Ok(()));
        assert_eq!(links(&cid(RAW), b"anything"), Ok(vec![]));
    }

    proptest! {
        #[test]
        fn garbage_never_panics(bytes in any::<Vec<u8>>()) {
            for codec in [DAG_PB, DAG_CBOR, DAG_JSON, DAG_JOSE, GIT_RAW] {
                let _ = links(&cid(codec), &bytes);
            }
        }

        #[test]
        fn json_like_text_never_panics(text in r#"[\[\]{}:,"/\\ a1]{0,40}"#) {
            let _ = links(&cid(DAG_JSON), text.as_bytes());
        }

        #[test]
        fn json_scanner_finds_every_string(texts in proptest::collection::vec(".*", 0..8)) {
            let block = serde_json::to_vec(&texts).unwrap();
            let found = JsonScanner::new(&block).unwrap().filter_map(|t| match t {
                Token::Text(t) => Some(unescape_string(t).unwrap()),
                Token::Mark(_) | Token::Word(_) => None,
            });
            prop_assert_eq!(found.collect::<Vec<_>>(), texts);
        }
    }
}
