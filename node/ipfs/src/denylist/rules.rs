//! Rules of one file.
//!
//! Each rule becomes a hash with its position, so a rule without `*` takes 36 bytes of memory.

use std::{
    fmt,
    iter::{repeat, zip},
};

use ipfs_cluster_protocol::{
    api::{
        deny::{EXCEPTION_MARKS, RuleLine, lenient_rule_lines},
        input::decode_file,
        link::{site_path, split_scheme, unescape_path},
    },
    content::hash::HashFunction,
    deny::RuleHash,
    id::CidHash,
};
use multibase::Base;

use super::subject::{Subject, join, rule_path, sha256};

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

/// Text that replaces the root in the hash of a rule for a path below all roots.
const ANY_ROOT: &str = "*";
/// Minimum length of a word that is a mistyped CID rather than a file name.
const CID_LIKE_BYTES_MIN: usize = 40;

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
    /// Whether a rule is a SHA-256, which can also cover the legacy text of a path.
    has_legacy_hashes: bool,
    /// Number of valid lines. An ambiguous line has several entries.
    rules: usize,
    /// Number of rules for a path below all roots.
    rootless_rules: usize,
    /// Number of those rules that are a single word.
    words: usize,
    /// Number of rules that are links.
    links: usize,
    invalid_lines: u64,
}

impl fmt::Debug for RuleList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RuleList").field(&self.name).finish()
    }
}

/// Returns whether a rule that names no content can be a path. For Kubo, any text is one.
fn is_rootless_path(rule: &str) -> bool {
    let first = rule
        .trim_start_matches('/')
        .split('/')
        .next()
        .unwrap_or_default();
    let is_like_cid = first.len() >= CID_LIKE_BYTES_MIN
        && ["Qm", "baf", "k51"]
            .iter()
            .any(|start| first.starts_with(start));
    let is_root = is_like_cid || ["ipfs", "ipld", "ipns"].contains(&&*first.to_ascii_lowercase());
    let is_markup = rule.contains(['<', '>', '{', '}', '"', ':', ';', '\\']);
    !is_root && !is_markup && rule.contains(|c: char| c.is_alphanumeric() || c == '*')
}

/// Returns the paths that a rule can mean, and whether the rule ends with `*`. For Kubo, a query is
/// part of the name.
fn decode(rule: &str) -> Result<(Vec<String>, bool), String> {
    let prefix = rule.strip_suffix('*');
    let rule = prefix.unwrap_or(rule);
    let mut paths = vec![rule_path(rule)?];
    if rule.contains('?') && split_scheme(rule).is_none() {
        paths.push(unescape_path(rule));
    }
    // Without its query, a prefix would match unrelated names.
    if prefix.is_some() {
        paths.drain(..paths.len() - 1);
    }
    // The host of a website serves its own files, also at paths with a CID.
    paths.extend(site_path(rule).filter(|page| !paths.contains(page)));
    Ok((paths, prefix.is_some()))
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
        for (number, line) in lenient_rule_lines(&file)? {
            if let Err(error) = line.and_then(|line| list.add(&line)) {
                list.invalid_lines += 1;
                if list.invalid_lines <= LOGGED_LINES_MAX {
                    tracing::warn!(list = name, line = number, error, "skipped invalid rule");
                }
            }
            if list.exact.len() + list.prefixes.len() > RULES_MAX
                || list.prefixes.len() > PREFIX_RULES_MAX
            {
                return Err(format!(
                    "more than {RULES_MAX} rules, or {PREFIX_RULES_MAX} with *; divide the list"
                ));
            }
        }
        // Some lines of any text look like paths, such as `/*` in a style sheet.
        let is_other_text = list.invalid_lines > 0 || (list.words > 0 && list.words == list.rules);
        if list.rules == list.rootless_rules + list.links && is_other_text {
            return Err("no valid rule; use one /ipfs/CID or /ipns/NAME in each line".to_owned());
        }
        list.exact.sort_unstable();
        list.exact.shrink_to_fit();
        list.prefixes.sort_unstable();
        Ok(list)
    }

    fn add(&mut self, line: &RuleLine<'_>) -> Result<(), String> {
        if line.rule.len() > RULE_BYTES_MAX {
            return Err(format!("longer than {RULE_BYTES_MAX} bytes"));
        }
        let exception = line.rule.strip_prefix(EXCEPTION_MARKS);
        let verdict = Verdict((self.rules as u32) << 1 | u32::from(exception.is_none()));
        let rule = exception.unwrap_or(line.rule);
        if let Some(hash) = rule.strip_prefix("//") {
            let hash = self.parse_hash(hash).ok_or("invalid or unsupported hash")?;
            self.exact.push((hash, verdict));
        } else {
            self.add_path(rule, line.loose_text(), verdict)?;
        }
        self.rules += 1;
        Ok(())
    }

    /// Adds each reading of a path. Kubo ends a path at a space, and reads `+` as a space. The author
    /// of the line may mean both literally.
    fn add_path(&mut self, rule: &str, loose_text: &[u8], verdict: Verdict) -> Result<(), String> {
        let rootless = match Subject::parse(&rule_path(rule.trim_end_matches('*'))?) {
            Ok(_) => false,
            Err(_) if loose_text.is_empty() && is_rootless_path(rule) => true,
            Err(error) => return Err(error),
        };
        self.rootless_rules += usize::from(rootless);
        self.links += usize::from(split_scheme(rule).is_some());
        self.words +=
            usize::from(rootless && !rule.trim_end_matches('.').contains(['/', '.', '*']));
        let with_spaces = rule.contains('+').then(|| rule.replace('+', " "));
        let has_text = (1..RULE_BYTES_MAX).contains(&loose_text.len());
        let with_text = has_text.then(|| [rule, &String::from_utf8_lossy(loose_text)].concat());
        let spellings = [Some(rule), with_spaces.as_deref(), with_text.as_deref()];
        let readings = spellings.into_iter().flatten().flat_map(decode);
        let readings = readings.flat_map(|(paths, is_prefix)| zip(paths, repeat(is_prefix)));
        for (text, is_prefix) in readings {
            let (root, path) = match Subject::parse(&text) {
                Ok(subject) => (subject.root_text(), subject.path().to_owned()),
                Err(_) if rootless => (ANY_ROOT.to_owned(), join(text.split('/'))),
                Err(_) => continue,
            };
            match is_prefix {
                true => self.prefixes.push((sha256(root), verdict, path.into())),
                false => self.exact.push((sha256(root + &path), verdict)),
            }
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
            self.has_legacy_hashes = true;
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
        let path = subject.path();
        let below_any = (self.rootless_rules > 0 && !path.is_empty()).then_some(ANY_ROOT);
        let hashes = hashes.chain(below_any.map(|root| sha256([root, path].concat())));
        let exact = hashes.filter_map(|hash| {
            let end = self.exact.partition_point(|(other, _)| *other <= hash);
            let (last, verdict) = self.exact[..end].last()?;
            (*last == hash).then_some(*verdict)
        });
        let roots = below_any.into_iter().chain([&*root]);
        let last = exact
            .chain(roots.filter_map(|root| self.last_prefix(root, path)))
            .max();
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
        self.rules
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
