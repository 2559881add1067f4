//! Paths that rules name, and their hashes.

use std::{fmt, sync::LazyLock};

use ipfs_cluster_protocol::{
    api::{
        deny::{BLANK_END, EXCEPTION_MARKS, typed_path_with_blank_end},
        error::truncate_for_error,
        input::clean_value,
        link::{self, ContentLink, site_path, unescape_path},
        site::parse_host,
    },
    content::{ipns, path::ContentPath},
    deny::RuleHash,
    id::{Cid, PeerId, WideCid},
    limits::PATH_DEPTH_MAX,
};
use multibase::Base;
use sha2::{Digest, Sha256};

/// Start of a multihash with SHA-256.
pub(super) const SHA256_PREFIX: [u8; 2] = [0x12, 32];

/// Maximum depth of a directory whose rule in a list also applies below it.
const DIRECTORIES_MAX: usize = 32;

/// Blocks without content, which unrelated DAGs share. Kubo ignores rules for the same blocks.
static EMPTY_BLOCKS: LazyLock<Vec<Cid>> = LazyLock::new(|| {
    let cids = [
        // UnixFS directory, also inlined.
        ipfs_cluster_protocol::content::EMPTY_DIRECTORY,
        "bafyaabakaieac",
        // Raw block, also inlined.
        "bafkreihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyku",
        "bafkqaaa",
        // UnixFS file.
        "QmbFMke1KXqnYyBBWxB74N4c5SBnJMVAiMNRcGu6x1AwQH",
        // Map in dag-cbor and in dag-json.
        "bafyreigbtj4x7ip5legnfznufuopl4sg4knzc2cof6duas4b3q2fy6swua",
        "baguqeeraiqjw7i2vwntyuekgvulpp2det2kpwt6cd7tx5ayqybqpmhfk76fa",
    ];
    cids.iter().filter_map(|cid| cid.parse().ok()).collect()
});

/// Content at a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subject {
    root: Root,
    /// Names below the root, each after a slash and without escapes.
    path: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "nearly all of them are CIDs")]
enum Root {
    Cid(Cid),
    Key(PeerId),
    Domain(String),
}

pub(super) fn sha256(bytes: impl AsRef<[u8]>) -> RuleHash {
    RuleHash(Sha256::digest(bytes).into())
}

pub(super) fn join<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names = names.filter(|name| !name.is_empty());
    names.flat_map(|name| ["/", name]).collect()
}

/// Returns a path without empty names, `.` and `..`. Each name follows a slash.
#[must_use]
pub fn clean_path(path: &str) -> String {
    join(clean_names(path).into_iter())
}

/// Returns the names of a path without `.` and `..`, which Kubo resolves before it reads a block.
fn clean_names(path: &str) -> Vec<&str> {
    let mut names = Vec::new();
    for name in path.split('/') {
        match name {
            "" | "." => {}
            ".." => drop(names.pop()),
            name => names.push(name),
        }
    }
    names
}

/// Returns whether Kubo reads the names of a path as fields, also in a directory.
pub(crate) fn is_ipld(path: &str) -> bool {
    clean_names(path).first() == Some(&"ipld")
}

/// Parses a domain. A DNSLink can have a name that is invalid for a host, such as one with `_`.
fn parse_domain(text: &str) -> Result<String, String> {
    let is_dns_name = text
        .bytes()
        .all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
    parse_host(text).or_else(|error| match is_dns_name {
        true => Ok(text.trim_end_matches('.').to_ascii_lowercase()),
        false => Err(error),
    })
}

/// Parses the name of a key. Kubo accepts a CID with any codec.
fn parse_key(text: &str) -> Result<PeerId, String> {
    let of_cid = |cid: Cid| Base::Base58Btc.encode(cid.0.hash().to_bytes());
    let key = text.parse().map_or_else(|_| text.to_owned(), of_cid);
    key.parse().map_err(|e| format!("{e}"))
}

/// Returns whether a gateway shows `index.html` for a path or a link.
#[must_use]
pub fn is_page(text: &str) -> bool {
    link::is_page(clean_value(text))
}

/// Returns the path in the text of a rule. Commands and lists share this reading.
pub(super) fn rule_path(text: &str) -> Result<String, String> {
    let path = link::requested_path(text).map_err(|error| error.to_string())?;
    Ok(match Subject::parse(&path) {
        // The path may have a second namespace.
        Err(_) => path
            .parse()
            .map_or(path, |link: ContentLink| link.to_string()),
        Ok(_) => path,
    })
}

impl Subject {
    pub(super) fn of_cid(cid: Cid) -> Self {
        let (root, path) = (Root::Cid(cid), String::new());
        Self { root, path }
    }

    pub(super) fn of_name(id: PeerId) -> Self {
        let (root, path) = (Root::Key(id), String::new());
        Self { root, path }
    }

    /// Returns the subject of a path below a CID.
    #[must_use]
    pub fn of_path(path: &ContentPath) -> Self {
        Self {
            root: Root::Cid(path.root),
            path: join(path.segments.iter().map(String::as_str)),
        }
    }

    /// Parses `CID/…`, `/ipfs/CID/…` or `/ipns/NAME/…` without escapes.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut names = clean_names(text).into_iter().peekable();
        let namespace = names.next_if(|name| ["ipfs", "ipld", "ipns"].contains(name));
        let root = names.next().unwrap_or_default();
        let root = match namespace {
            Some("ipns") if root.contains('.') => Root::Domain(parse_domain(root)?),
            Some("ipns") => Root::Key(parse_key(root)?),
            _ => Root::Cid(root.parse().map_err(|e| format!("{e}"))?),
        };
        let path = join(names.take(PATH_DEPTH_MAX + 1));
        Ok(Self { root, path })
    }

    /// Parses a path or a link as a gateway does: decodes the escapes, and ignores the query.
    pub fn parse_link(text: &str) -> Result<Self, String> {
        if let Some(path) = typed_path_with_blank_end(text) {
            let path = truncate_for_error(path);
            return Err(format!("invalid rule {path:?}: {BLANK_END}"));
        }
        let path = rule_path(clean_value(text));
        let parsed = path.and_then(|path| Self::parse(&path).or_else(|_| Self::parse_copy(&path)));
        parsed.map_err(|cause| {
            let text = truncate_for_error(text);
            format!("invalid rule {text:?}: {cause}; use a CID, /ipfs/CID/PATH, /ipns/NAME or a link with https://")
        })
    }

    /// Parses a path without escapes. The error explains typical mistakes in a copied CID.
    fn parse_copy(text: &str) -> Result<Self, String> {
        let link = text.parse::<ContentLink>().map_err(|e| e.to_string())?;
        Self::parse(&link.to_string())
    }

    /// Returns the root as `/ipns/NAME`, or `None` for a CID.
    pub(super) fn name(&self) -> Option<String> {
        let root = self.parent_root();
        (!matches!(self.root, Root::Cid(_))).then(|| root.as_ref().unwrap_or(self).to_string())
    }

    /// Returns whether the root is an empty file, directory or block, to which no rule applies.
    #[must_use]
    pub fn is_empty_block(&self) -> bool {
        let Root::Cid(cid) = &self.root else {
            return false;
        };
        (EMPTY_BLOCKS.iter()).any(|empty| empty.0.hash() == cid.0.hash())
    }

    /// Returns the page that a gateway shows for this path if the path ends with a slash.
    #[must_use]
    pub fn index_page(&self) -> Self {
        Self {
            root: self.root.clone(),
            path: format!("{}/index.html", self.path),
        }
    }

    /// Returns the whole path. `Display` shortens long paths.
    #[must_use]
    pub fn to_path(&self) -> String {
        let root = self.parent_root();
        format!("{}{}", root.as_ref().unwrap_or(self), self.path)
    }

    /// Returns the first directories between the root and the content, the deepest first.
    pub(super) fn directories(&self) -> impl Iterator<Item = Self> {
        let ends = self.path.match_indices('/').skip(1).take(DIRECTORIES_MAX);
        Vec::from_iter(ends).into_iter().rev().map(|(end, _)| Self {
            root: self.root.clone(),
            path: self.path[..end].to_owned(),
        })
    }

    /// Returns the root of a longer path.
    pub(super) fn parent_root(&self) -> Option<Self> {
        (!self.path.is_empty()).then(|| Self {
            root: self.root.clone(),
            path: String::new(),
        })
    }

    pub(super) fn path(&self) -> &str {
        &self.path
    }

    /// Returns the root as rules with a multihash cover it. All CIDs of a block have the same text.
    pub(super) fn root_text(&self) -> String {
        match &self.root {
            Root::Cid(cid) => Base::Base58Btc.encode(cid.0.hash().to_bytes()),
            Root::Key(id) => id.to_string(),
            Root::Domain(domain) => format!("/ipns/{domain}"),
        }
    }

    /// Returns the path as rules with a hexadecimal hash cover it.
    pub(super) fn legacy_text(&self) -> String {
        let root = match &self.root {
            Root::Cid(cid) => Cid(WideCid::new_v1(cid.0.codec(), *cid.0.hash())).to_string(),
            Root::Key(id) => ipns::name_cid(id).to_string(),
            Root::Domain(domain) => domain.clone(),
        };
        format!("{root}/{}", self.path.trim_start_matches('/'))
    }

    /// Returns the rule of the cluster that denies this subject.
    #[doc(hidden)]
    #[must_use]
    pub fn hash(&self) -> RuleHash {
        sha256(self.root_text() + &self.path)
    }

    /// Returns the hashes of the root and of each path from there to the content.
    pub(super) fn hashes_up_to_root(&self) -> impl Iterator<Item = RuleHash> {
        let mut hasher = Sha256::new_with_prefix(self.root_text());
        self.path.split('/').map(move |name| {
            if !name.is_empty() {
                hasher.update("/");
                hasher.update(name);
            }
            RuleHash(hasher.clone().finalize().into())
        })
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = truncate_for_error(&self.path);
        match &self.root {
            Root::Cid(cid) => write!(f, "/ipfs/{cid}{path}"),
            Root::Key(id) => write!(f, "/ipns/{}{path}", ipns::format_name(id)),
            Root::Domain(domain) => write!(f, "/ipns/{domain}{path}"),
        }
    }
}

/// Parses a rule for the cluster: a path, a link, or the result of [`format_rule`].
pub fn parse_rule(typed: &str) -> Result<RuleHash, String> {
    let text = clean_value(typed);
    let only_in_files = |what: &str| {
        let text = truncate_for_error(text);
        format!("invalid rule {text:?}: {what} work only in the files of cluster.denylists")
    };
    if text.starts_with(EXCEPTION_MARKS) || text.ends_with('*') {
        return Err(only_in_files("exceptions and rules with *"));
    }
    let Some(hash) = text.strip_prefix("//").filter(|hash| !hash.contains('/')) else {
        return Ok(Subject::parse_link(typed)?.hash());
    };
    let bytes = Base::Base58Btc.decode(truncate_for_error(hash));
    let bytes = bytes.unwrap_or_default();
    let digest = bytes.strip_prefix(&SHA256_PREFIX).unwrap_or_default();
    let hash = digest.try_into().map(RuleHash);
    hash.map_err(|_| only_in_files("hashes other than //Qm…"))
}

/// Returns the rules that earlier versions stored for a text. They kept the query of a path and the
/// escapes of an argument, and took some gateways for websites.
#[must_use]
pub fn former_rules(text: &str) -> Vec<RuleHash> {
    let text = clean_value(text);
    let subjects = [
        text,
        &unescape_path(text),
        &site_path(text).unwrap_or_default(),
    ]
    .map(Subject::parse);
    subjects.iter().flatten().map(Subject::hash).collect()
}

/// Returns a rule of the cluster as a line of a denylist.
#[must_use]
pub fn format_rule(hash: &RuleHash) -> String {
    hash.to_string()
}
