//! Rules that restrict the peers of a pin by their tags.
//!
//! A rule without a number, such as `region=eu`, applies to all copies. Rules with the same key are
//! alternatives. A rule with a number, such as `region=eu:2`, reserves copies for peers with the
//! tag. Each copy counts for one such rule, so the copies and the rules form a bipartite matching.

use std::{collections::BTreeMap, fmt, str::FromStr};

use super::TAG_PREFIX;
use crate::limits::LABEL_BYTES_MAX;

/// Maximum number of rules of a pin.
const RULES_MAX: usize = 16;
/// Maximum number of copies that the rules of a pin reserve.
const RESERVED_COPIES_MAX: usize = 32;

/// Values of the tags of a peer, by the names of their metrics.
pub type Tags = BTreeMap<String, String>;

/// Condition on one tag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// Name of the metric, with [`TAG_PREFIX`].
    metric: String,
    value: String,
    /// Number of reserved copies, or 0 if the rule applies to all copies.
    copies: usize,
}

/// Rules of a pin. The default permits all peers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rules(Vec<Rule>);

/// Error for invalid rules.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RuleError {
    /// The text is not a rule.
    #[error("invalid rule {0:?}: use TAG=VALUE or TAG=VALUE:COPIES, such as region=eu:1")]
    Syntax(String),
    /// The text after the colon is not a valid number.
    #[error("invalid rule {0:?}: the number of copies must be 1 to {RESERVED_COPIES_MAX}")]
    Copies(String),
    /// A rule repeats or contradicts another one.
    #[error("rule {0} conflicts with rule {1}; give each value of the tag one number of copies")]
    Conflict(String, String),
    /// The rules exceed a limit.
    #[error("too many rules: the limits are {RULES_MAX} rules and {RESERVED_COPIES_MAX} copies")]
    TooMany,
}

fn is_same(a: &str, b: &str) -> bool {
    a.trim().eq_ignore_ascii_case(b)
}

impl Rule {
    /// Returns whether a peer has the tag. The case of ASCII letters does not matter.
    #[must_use]
    pub fn matches(&self, tags: &Tags) -> bool {
        let mut tags = tags.iter();
        tags.any(|(name, value)| is_same(name, &self.metric) && is_same(value, &self.value))
    }
}

impl FromStr for Rule {
    type Err = RuleError;

    fn from_str(text: &str) -> Result<Self, RuleError> {
        let syntax = || RuleError::Syntax(text.to_owned());
        let (key, rest) = text.split_once('=').ok_or_else(syntax)?;
        let (value, copies) = match rest.split_once(':') {
            None => (rest, Some(0)),
            Some((value, copies)) => {
                let is_valid = |copies: &usize| (1..=RESERVED_COPIES_MAX).contains(copies);
                (value, copies.trim().parse().ok().filter(is_valid))
            }
        };
        let key = key.strip_prefix(TAG_PREFIX).unwrap_or(key).trim();
        let is_word = |word: &str| {
            let is_reserved = |c: char| c.is_control() || "=!".contains(c);
            (1..=LABEL_BYTES_MAX).contains(&word.len()) && !word.contains(is_reserved)
        };
        if !is_word(key) || !is_word(value.trim()) || rest.contains('=') {
            return Err(syntax());
        }
        Ok(Self {
            metric: format!("{TAG_PREFIX}{key}"),
            value: value.trim().to_owned(),
            copies: copies.ok_or_else(|| RuleError::Copies(text.to_owned()))?,
        })
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = self.metric.strip_prefix(TAG_PREFIX).unwrap_or_default();
        match self.copies {
            0 => write!(f, "{key}={}", self.value),
            copies => write!(f, "{key}={}:{copies}", self.value),
        }
    }
}

impl FromStr for Rules {
    type Err = RuleError;

    /// Parses at least one rule. Commas separate the rules.
    fn from_str(text: &str) -> Result<Self, RuleError> {
        let texts = text.split(',').map(str::trim).filter(|t| !t.is_empty());
        let rules = texts.take(RULES_MAX + 1).map(str::parse);
        let rules = Self(rules.collect::<Result<_, _>>()?);
        if rules.is_empty() {
            return Err(RuleError::Syntax(text.to_owned()));
        }
        if rules.0.len() > RULES_MAX || rules.reserved_copies() > RESERVED_COPIES_MAX {
            return Err(RuleError::TooMany);
        }
        for (at, rule) in rules.0.iter().enumerate().filter(|(_, r)| r.copies > 0) {
            let has_value = |other: &Rule| is_same(&other.value, &rule.value);
            let mut earlier = rules.0.iter().take(at).filter(|other| other.copies > 0);
            let repeated = earlier.find(|o| is_same(&o.metric, &rule.metric) && has_value(o));
            let excluding = rules.alternatives(rule).next();
            let excluding = excluding.filter(|_| !rules.alternatives(rule).any(has_value));
            if let Some(other) = repeated.or(excluding) {
                return Err(RuleError::Conflict(rule.to_string(), other.to_string()));
            }
        }
        Ok(rules)
    }
}

impl fmt::Display for Rules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let texts: Vec<String> = self.0.iter().map(Rule::to_string).collect();
        f.write_str(&texts.join(","))
    }
}

impl Rules {
    /// Rules of a pin that any peer may store.
    pub const NONE: &'static Self = &Self(Vec::new());

    /// Returns whether any peer may store the pin.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the sum of the numbers in the rules.
    #[must_use]
    pub fn reserved_copies(&self) -> usize {
        self.0.iter().map(|rule| rule.copies).sum()
    }

    /// Returns the rules that apply to all copies.
    fn general(&self) -> impl Iterator<Item = &Rule> {
        self.0.iter().filter(|rule| rule.copies == 0)
    }

    /// Returns the rules for all copies that have the key of `rule`.
    fn alternatives(&self, rule: &Rule) -> impl Iterator<Item = &Rule> {
        let general = self.general();
        general.filter(|other| is_same(&other.metric, &rule.metric))
    }

    /// Returns whether a peer with these tags may store a copy.
    #[must_use]
    pub fn permit(&self, tags: &Tags) -> bool {
        let is_met = |rule| self.alternatives(rule).any(|rule| rule.matches(tags));
        self.general().all(is_met)
    }

    /// Returns the rule of each reserved copy that these peers cannot provide.
    #[must_use]
    pub fn vacancies<'a>(&self, peers: impl IntoIterator<Item = &'a Tags>) -> Vec<&Rule> {
        if self.reserved_copies() == 0 {
            return Vec::new();
        }
        let peers: Vec<&Tags> = peers.into_iter().filter(|tags| self.permit(tags)).collect();
        let mut assigned = vec![None; peers.len()];
        let rules = self.0.iter();
        let copies = rules.flat_map(|rule| std::iter::repeat_n(rule, rule.copies));
        copies
            .filter(|rule| !assign(rule, &peers, &mut assigned, &mut vec![false; peers.len()]))
            .collect()
    }

    /// Returns the rule that prevents `min` copies on these peers.
    #[must_use]
    pub fn unmet(&self, peers: &[&Tags], min: usize) -> Option<UnmetRule> {
        let permitted = peers.iter().filter(|tags| self.permit(tags)).count();
        if permitted < min && self.general().next().is_some() {
            return Some(UnmetRule {
                rule: Self(self.general().cloned().collect()),
                needed: min,
                available: permitted,
            });
        }
        let vacancies = self.vacancies(peers.iter().copied());
        let rule = *vacancies.first()?;
        let vacant = vacancies.iter().filter(|other| **other == rule).count();
        Some(UnmetRule {
            rule: Self(vec![rule.clone()]),
            needed: rule.copies,
            available: rule.copies - vacant,
        })
    }
}

/// Assigns a peer to a rule. Takes the peer of another rule if that rule finds a replacement.
fn assign<'a>(
    rule: &'a Rule,
    peers: &[&Tags],
    assigned: &mut [Option<&'a Rule>],
    visited: &mut [bool],
) -> bool {
    for (at, tags) in peers.iter().enumerate() {
        if visited[at] || !rule.matches(tags) {
            continue;
        }
        visited[at] = true;
        if assigned[at].is_none_or(|other| assign(other, peers, assigned, visited)) {
            assigned[at] = Some(rule);
            return true;
        }
    }
    false
}

/// Rule for which too few peers are available.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("rule {rule} cannot be met: {available} of {needed} required peers are available")]
pub struct UnmetRule {
    /// One rule with a number, or all rules without one.
    rule: Rules,
    needed: usize,
    available: usize,
}

impl UnmetRule {
    /// Returns the name of the metric with the first tag of the rule.
    #[must_use]
    pub fn metric(&self) -> &str {
        self.rule.0.first().map_or("", |rule| &rule.metric)
    }

    /// Returns whether a peer has the tags that the rule requires.
    #[must_use]
    pub fn concerns(&self, tags: &Tags) -> bool {
        self.rule.permit(tags) && self.rule.0.iter().any(|rule| rule.matches(tags))
    }
}
