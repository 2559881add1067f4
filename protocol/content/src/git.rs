//! Finds the links of Git objects (git-raw). Like Kubo, it includes the commits of submodules.

use ipfs_cluster_core::id::{Cid, CidHash, WideCid};

use super::{GIT_RAW, links::BLOCK_LINKS_MAX};

/// Multihash code of SHA-1, and the size of its digest.
const SHA1: u64 = 0x11;
const SHA1_BYTES: usize = 20;

fn split_at_zero(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let at = bytes.iter().position(|byte| *byte == 0)?;
    Some((&bytes[..at], &bytes[at + 1..]))
}

fn link(digest: &[u8]) -> Option<Cid> {
    let hash = CidHash::wrap(SHA1, digest).ok();
    let hash = hash.filter(|_| digest.len() == SHA1_BYTES)?;
    Some(Cid(WideCid::new_v1(GIT_RAW, hash)))
}

/// Returns `None` for an invalid object.
pub(super) fn links(block: &[u8]) -> Option<Vec<Cid>> {
    let (header, body) = split_at_zero(block)?;
    let links = match header.split(|byte| *byte == b' ').next()? {
        b"blob" => Vec::new(),
        b"tree" => entries(body)?,
        b"commit" => named(body, &[b"tree ", b"parent ", b"mergetag object "])?,
        b"tag" => named(body, &[b"object "])?,
        _ => return None,
    };
    (links.len() <= BLOCK_LINKS_MAX).then_some(links)
}

/// Reads a tree. An entry has a mode, a name, a zero and a digest.
fn entries(mut rest: &[u8]) -> Option<Vec<Cid>> {
    let mut links = Vec::new();
    while !rest.is_empty() {
        let (digest, next) = split_at_zero(rest)?.1.split_at_checked(SHA1_BYTES)?;
        links.push(link(digest)?);
        rest = next;
    }
    Some(links)
}

/// Reads the lines with these starts before the message.
fn named(body: &[u8], starts: &[&[u8]]) -> Option<Vec<Cid>> {
    let lines = body.split(|byte| *byte == b'\n');
    let lines = lines.take_while(|line| !line.is_empty());
    let digests = lines.filter_map(|line| starts.iter().find_map(|s| line.strip_prefix(*s)));
    let decode = |text| {
        multibase::Base::Base16Lower
            .decode(str::from_utf8(text).ok()?)
            .ok()
    };
    digests.map(|text| link(&decode(text)?)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_link_to_their_parts() {
        let ([a, b, c], hex) = ([1, 2, 3].map(|n| link(&[n; 20]).unwrap()), |n: u8| {
            format!("0{n}").repeat(20)
        });
        let tree = [
            &b"tree 0\x00100644 a b\0"[..],
            &[1; 20],
            b"40000 d\0",
            &[0; 20],
        ]
        .concat();
        assert_eq!(links(&tree), Some(vec![a, link(&[0; 20]).unwrap()]));
        let commit = format!(
            "commit 0\0tree {}\nparent {}\nauthor x\nmergetag object {}\n type commit\n \n parent x\n\nparent x\n",
            hex(1),
            hex(2),
            hex(3)
        );
        assert_eq!(links(commit.as_bytes()), Some(vec![a, b, c]));
        let tag = format!("tag 0\0object {}\ntype commit\n\nobject x", hex(2));
        assert_eq!(links(tag.as_bytes()), Some(vec![b]));
        assert_eq!(links(b"blob 7\0tree x\n"), Some(vec![]));
        for invalid in [&b""[..], b"other 0\0", b"commit 0\0tree 01\n", &tree[..30]] {
            assert_eq!(links(invalid), None, "{invalid:?}");
        }
    }
}
