//! Rules of one file.
//!
//! Each rule becomes a hash with its position, so a rule without `*` takes 36 bytes of memory.

use std::fmt;

use ipfs_cluster_protocol::{
    api::{deny::rule_lines, input::decode_file, query::unescape},
    content::hash::HashFunction,
    deny::RuleHash,
    id::CidHash,
};
use multibase::Base;

use super::subject::{Subject, sha256};

/// Maximum number of rules in a file.
const RULES_MAX: usize = 5_000_000;
/// Maximum number of rules with `*` in a file. A request compares all those of its root.
const PREFIX_RULES_MAX: usize = 100_000;
/// Maximum length of a rule in bytes.
const RULE_BYTES_MAX: usize = 8 * 1024;
/// Maximum length of a hash in bytes. The time to decode base58 is quadratic.
const HASH_BYTES_MAX: usize = 128;
/// Number of invalid lines that the log names.
const LOGGED_LINES_MAX: u64 = 10;

/// Position of a rule in the high bits, and whether it denies in the lowest bit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Verdict(u32);

/// Rules of a file.
#[derive(Default)]
pub struct RuleList {
    name: String,
    /// Rules for whole paths, sorted.
    exact: Vec<(RuleHash, Verdict)>,
    /// Rules for the start of paths with the hashes of their roots, sorted.
    prefixes: Vec<(RuleHash, Verdict, Box<str>)>,
    /// Functions of hashed rules, other than SHA-256.
    functions: Vec<HashFunction>,
    has_legacy_hashes: bool,
    invalid_lines: u64,
}

impl fmt::Debug for RuleList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RuleList").field(&self.name).finish()
    }
}

impl RuleList {
    /// Parses a file. Logs and skips invalid lines. `name` appears in the errors of denied requests.
    ///
    /// # Errors
    /// Rejects a file with only invalid lines, such as the error page of a server.
    pub fn parse(name: &str, file: &[u8]) -> Result<Self, String> {
        let file = decode_file(file);
        let mut list = Self {
            name: name.to_owned(),
            ..Self::default()
        };
        for (number, line) in rule_lines(&file)? {
            if let Err(error) = line.and_then(|line| list.add(line.rule)) {
                list.invalid_lines += 1;
                if list.invalid_lines <= LOGGED_LINES_MAX {
                    tracing::warn!(list = name, line = number, error, "skipped invalid rule");
                }
            }
            if list.len() > RULES_MAX || list.prefixes.len() > PREFIX_RULES_MAX {
                return Err(format!(
                    "more than {RULES_MAX} rules, or {PREFIX_RULES_MAX} with *; divide the list"
                ));
            }
        }
        if list.is_empty() && list.invalid_lines > 0 {
            return Err("no valid rule; use one /ipfs/CID or /ipns/NAME in each line".to_owned());
        }
        list.exact.sort_unstable();
        list.exact.shrink_to_fit();
        list.prefixes.sort_unstable();
        Ok(list)
    }

    fn add(&mut self, rule: &str) -> Result<(), String> {
        if rule.len() > RULE_BYTES_MAX {
            return Err(format!("longer than {RULE_BYTES_MAX} bytes"));
        }
        let exception = rule.strip_prefix('!');
        let verdict = Verdict((self.len() as u32) << 1 | u32::from(exception.is_none()));
        let rule = exception.unwrap_or(rule);
        if let Some(hash) = rule.strip_prefix("//") {
            let hash = self.parse_hash(hash).ok_or("invalid or unsupported hash")?;
            self.exact.push((hash, verdict));
            return Ok(());
        }
        let prefix = rule.strip_suffix('*');
        let path = unescape(prefix.unwrap_or(rule)).ok_or("invalid escape")?;
        let subject = Subject::parse(&path)?;
        match prefix {
            Some(_) => {
                let root = sha256(subject.root_text());
                self.prefixes.push((root, verdict, subject.path().into()));
            }
            None => self.exact.push((subject.hash(), verdict)),
        }
        Ok(())
    }

    /// Parses a hexadecimal SHA-256, or a multihash in base58.
    fn parse_hash(&mut self, text: &str) -> Option<RuleHash> {
        let text = Some(text).filter(|text| text.len() <= HASH_BYTES_MAX)?;
        let hexadecimal = Base::Base16Lower.decode(text.to_ascii_lowercase());
        if let Some(digest) = hexadecimal.ok().and_then(|bytes| bytes.try_into().ok()) {
            self.has_legacy_hashes = true;
            return Some(RuleHash(digest));
        }
        let hash = CidHash::from_bytes(&Base::Base58Btc.decode(text).ok()?).ok()?;
        let function = HashFunction::by_code(hash.code())?;
        if function == HashFunction::SHA2_256 {
            return hash.digest().try_into().ok().map(RuleHash);
        }
        if function.digest(b"").size() != hash.size() {
            return None;
        }
        if !self.functions.contains(&function) {
            self.functions.push(function);
        }
        Some(sha256(hash.to_bytes()))
    }

    /// Returns whether the last matching rule denies a path, or `None` if no rule matches.
    pub(super) fn denies(&self, subject: &Subject) -> Option<bool> {
        let root = subject.root_text();
        let text = [&root, subject.path()].concat();
        let others = self.functions.iter();
        let others = others.map(|function| sha256(function.digest(text.as_bytes()).to_bytes()));
        let legacy = self.has_legacy_hashes.then(|| subject.legacy_text());
        let hashes = others.chain(legacy.map(sha256)).chain([sha256(&text)]);
        let exact = hashes.filter_map(|hash| {
            let end = self.exact.partition_point(|(other, _)| *other <= hash);
            let (last, verdict) = self.exact[..end].last()?;
            (*last == hash).then_some(*verdict)
        });
        let last = exact.chain(self.last_prefix(&root, subject.path())).max();
        last.map(|verdict| verdict.0 & 1 == 1)
    }

    fn last_prefix(&self, root: &str, path: &str) -> Option<Verdict> {
        self.prefixes.first()?;
        let root = sha256(root);
        let end = self.prefixes.partition_point(|(other, ..)| *other <= root);
        let rules = self.prefixes[..end].iter().rev();
        let mut rules = rules.take_while(|(other, ..)| *other == root);
        rules.find_map(|(_, verdict, prefix)| path.starts_with(&**prefix).then_some(*verdict))
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the number of rules.
    #[must_use]
    pub fn len(&self) -> usize {
        self.exact.len() + self.prefixes.len()
    }

    /// Returns whether the list has no rules.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of skipped lines.
    #[must_use]
    pub fn invalid_lines(&self) -> u64 {
        self.invalid_lines
    }
}
