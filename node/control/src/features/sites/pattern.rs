//! Patterns for the URLs of requests, as `_redirects` and `_headers` contain them.
//!
//! A match takes linear time, because the owners of websites choose the patterns and visitors the paths.

use std::fmt::Write;

use http::{Request, header};
use ipfs_cluster_protocol::api::{query::unescape, site::parse_host};

/// Maximum length of a text after its placeholders are replaced. Repeated ones multiply the length of a path.
const FILLED_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of placeholders in a path.
pub(super) const PLACEHOLDERS_MAX: usize = 64;

/// Returns the same form for all spellings of a path, so that no spelling evades a rule.
#[must_use]
pub fn normalize(path: &str) -> String {
    let (mut normal, mut rest) = (String::with_capacity(path.len()), path.as_bytes());
    while let [first, after @ ..] = rest {
        let mut decoded = [0];
        let escape = after
            .get(..2)
            .filter(|digits| *first == b'%' && hex::decode_to_slice(digits, &mut decoded).is_ok());
        let byte = escape.map_or(*first, |_| decoded[0]);
        rest = &after[escape.map_or(0, <[u8]>::len)..];
        let is_plain = byte.is_ascii_alphanumeric()
            || b"-._~/".contains(&byte)
            || escape.is_none() && byte.is_ascii_graphic() && byte != b'%';
        if !is_plain {
            let _ = write!(normal, "%{byte:02X}");
        } else if byte != b'/' || !normal.ends_with('/') {
            normal.push(byte.into());
        }
    }
    normal
}

/// Host and path of a request. The path is [normalized](normalize).
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Visit<'a> {
    /// Host in lower case, without a port.
    pub host: &'a str,
    /// Path with escapes, without the query.
    pub path: &'a str,
    pub(super) query: &'a str,
    /// Preferred language of the visitor, such as `de-AT`.
    pub(super) language: &'a str,
}

impl<'a> Visit<'a> {
    /// Describes a request.
    #[must_use]
    pub fn new(host: &'a str, path: &'a str) -> Self {
        Self {
            host,
            path,
            query: "",
            language: "",
        }
    }

    /// Adds the parts of a request on which rules can have conditions. As on Netlify, a cookie can select the language.
    #[doc(hidden)]
    #[must_use]
    pub fn of_request<B>(self, request: &'a Request<B>) -> Self {
        let values = |name| {
            request
                .headers()
                .get_all(name)
                .into_iter()
                .flat_map(|value| value.to_str())
        };
        let mut cookies = values(header::COOKIE).flat_map(|cookies| cookies.split(';'));
        let chosen = cookies.find_map(|cookie| cookie.trim().strip_prefix("nf_lang="));
        let accepted = values(header::ACCEPT_LANGUAGE).find_map(|all| all.split([',', ';']).next());
        Self {
            query: request.uri().query().unwrap_or_default(),
            language: chosen.or(accepted).unwrap_or_default().trim(),
            ..self
        }
    }
}

/// Splits an HTTP URL into its host with the port, and the rest.
pub(super) fn split_url(url: &str) -> Option<(&str, &str)> {
    let (scheme, rest) = url.split_once("://")?;
    let is_http = ["http", "https"]
        .iter()
        .any(|http| scheme.eq_ignore_ascii_case(http));
    is_http.then(|| rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len())))
}

/// Path with `*` for any text and `:NAME` for one name, optionally with a host.
#[derive(Debug, Clone)]
pub(super) struct Pattern {
    host: Option<String>,
    /// Path up to the first asterisk.
    start: String,
    /// Texts after each asterisk.
    after: Vec<String>,
}

/// Names and values of the placeholders of a pattern.
#[derive(Debug, Default)]
pub(super) struct Values<'a>(pub(super) Vec<(&'a str, &'a str)>);

impl Pattern {
    /// Parses a path or a URL. The scheme has no effect, because a reverse proxy can hide it.
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let pattern = Self::parse_for_names(text)?;
        match pattern.after.last().is_some_and(|end| end.contains("/:")) {
            true => Err("a placeholder must come before the asterisk"),
            false => Ok(pattern),
        }
    }

    /// Parses a pattern for [`Self::matches_names`], which can also end with placeholders.
    pub(super) fn parse_for_names(text: &str) -> Result<Self, &'static str> {
        let (host, path) = match split_url(text) {
            Some((host, path)) => (Some(host), if path.is_empty() { "/" } else { path }),
            None => (None, text),
        };
        if !path.starts_with('/') {
            return Err("the path must start with a slash");
        }
        let host = host.map(|host| match host.rsplit_once(':') {
            Some((name, port)) if port.parse::<u16>().is_ok() => name,
            _ => host,
        });
        let host = host.map(|host| parse_host(host).unwrap_or_else(|_| host.to_owned()));
        let path = normalize(path);
        // Each placeholder takes time for each colon of a target, and each asterisk takes memory.
        if path.matches("/:").count() > PLACEHOLDERS_MAX || path.matches('*').count() > 8 {
            return Err("a path has at most 64 placeholders and 8 asterisks");
        }
        let mut pieces = path.split('*').map(str::to_owned);
        let (start, after) = (pieces.next().unwrap_or_default(), Vec::from_iter(pieces));
        match after.iter().rev().skip(1).any(|piece| piece.contains("/:")) {
            true => Err("a placeholder between two asterisks is not supported"),
            false => Ok(Self { host, start, after }),
        }
    }

    /// Returns the values of the placeholders if a request matches. A final slash makes no difference.
    pub(super) fn matches<'a>(&'a self, visit: Visit<'a>) -> Option<Values<'a>> {
        let mut values = self.values_of_host(visit)?;
        let Some((end, between)) = self.after.split_last() else {
            let names = |path: &'a str| path.trim_end_matches('/').split('/');
            return values
                .take_all(names(&self.start), names(visit.path))
                .map(|()| values);
        };
        let (directory, begin) = self.start.rsplit_once('/')?;
        let mut rest = visit.path;
        for wanted in directory.split('/') {
            let name;
            (name, rest) = rest.split_once('/')?;
            values.take(wanted, name)?;
        }
        let splat = rest.strip_prefix(begin)?.strip_suffix(end.as_str())?;
        between
            .iter()
            .try_fold(splat, |rest, text| Some(rest.split_once(text.as_str())?.1))?;
        values.0.push(("splat", splat));
        Some(values)
    }

    /// Matches like the redirects of Netlify: each asterisk ends a name, and stands for any number of further names, also for
    /// none. The first one takes as many as it can, and is the value of `:splat`.
    pub(super) fn matches_names<'a>(&'a self, visit: Visit<'a>) -> Option<Values<'a>> {
        let Some((end, between)) = self.after.split_last() else {
            return self.matches(visit);
        };
        let (mut values, mut rest) = (self.values_of_host(visit)?, visit.path);
        let (directory, begin) = self.start.rsplit_once('/')?;
        for wanted in directory.split('/').skip(1) {
            let (name, below) = rest
                .strip_prefix('/')
                .map(|rest| rest.split_at(rest.find('/').unwrap_or(rest.len())))?;
            values.take(wanted, name)?;
            rest = below;
        }
        if !begin.is_empty() {
            rest = rest.strip_prefix('/')?.strip_prefix(begin)?;
        }
        for wanted in end.rsplit('/').filter(|name| !name.is_empty()) {
            let name;
            (rest, name) = rest.trim_end_matches('/').rsplit_once('/')?;
            values.take(wanted, name)?;
        }
        for text in between.iter().rev().filter(|text| *text != "/") {
            let at_end = rest.strip_suffix(text.trim_end_matches('/'));
            rest = at_end.or_else(|| Some(rest.rsplit_once(text.as_str())?.0))?;
        }
        values
            .0
            .push(("splat", rest.strip_prefix('/').unwrap_or(rest)));
        Some(values)
    }

    fn values_of_host<'a>(&'a self, visit: Visit<'a>) -> Option<Values<'a>> {
        let mut values = Values::default();
        if let Some(host) = &self.host {
            values.take_all(host.split('.'), visit.host.split('.'))?;
        }
        Some(values)
    }

    /// Returns a path that matches, unless the pattern has a host.
    pub(super) fn example(&self) -> Option<String> {
        let rest = self.after.iter().flat_map(|text| ["page", text.as_str()]);
        self.host
            .is_none()
            .then(|| self.start.clone() + &String::from_iter(rest))
    }
}

impl<'a> Values<'a> {
    fn take(&mut self, wanted: &'a str, name: &'a str) -> Option<()> {
        let is_same = || {
            name.len() <= 3 * wanted.len()
                && (wanted.contains('%') || name.contains('%'))
                && unescape(name).is_some_and(|name| Some(name) == unescape(wanted))
        };
        match wanted.strip_prefix(':').filter(|key| !key.is_empty()) {
            Some(key) => (!name.is_empty()).then(|| self.0.push((key, name))),
            None => (wanted == name || wanted == "*" || is_same()).then_some(()),
        }
    }

    fn take_all(
        &mut self,
        wanted: impl Iterator<Item = &'a str>,
        mut names: impl Iterator<Item = &'a str>,
    ) -> Option<()> {
        for wanted in wanted {
            self.take(wanted, names.next()?)?;
        }
        names.next().is_none().then_some(())
    }

    /// Reads `:name.js` as the placeholder `name` with an extension, which the value must have.
    pub(super) fn without_extensions(mut self) -> Option<Self> {
        for (key, value) in &mut self.0 {
            if let Some((name, extension)) = split_extension(key) {
                let stem = value.strip_suffix(extension)?.strip_suffix('.');
                (*key, *value) = (name, stem.filter(|stem| !stem.is_empty())?);
            }
        }
        Some(self)
    }

    /// Replaces the placeholders in a text. Without an asterisk in the pattern, `:splat` is empty.
    pub(super) fn fill(&self, text: &str) -> Option<String> {
        let mut pieces = text.split(':');
        let mut filled = pieces.next()?.to_owned();
        for piece in pieces {
            let known = [("splat", "")].into_iter().chain(self.0.iter().copied());
            match known
                .filter(|(key, _)| piece.starts_with(key))
                .max_by_key(|(key, _)| key.len())
            {
                Some((key, value)) => filled.extend([value, &piece[key.len()..]]),
                None => filled.extend([":", piece]),
            }
            if filled.len() > FILLED_BYTES_MAX {
                return None;
            }
        }
        Some(filled)
    }
}

/// Splits a placeholder such as `name.js` into its name and its extension.
pub(super) fn split_extension(key: &str) -> Option<(&str, &str)> {
    key.split_once('.').filter(|_| !key.contains(':'))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn fill(pattern: &str, url: &str, text: &str) -> Option<String> {
        let (host, path) = url.split_at(url.find('/')?);
        Pattern::parse(pattern)
            .ok()?
            .matches(Visit::new(host, &normalize(path)))?
            .fill(text)
    }

    #[test]
    fn patterns_match_as_on_other_hosts() {
        for (pattern, url, text, filled) in [
            ("/a/", "h/a", "x", Some("x")),
            ("/a", "h/ab", "x", None),
            ("/*.jpg", "h/a/b.jpg", ":splat", Some("a/b")),
            ("/*.jpg", "h/b.jpg.txt", "x", None),
            ("/**/*.js", "h/a/b.js", "x", Some("x")),
            ("/app*", "h/apple", ":splat", Some("le")),
            (
                "/u/:user-id/:user",
                "h/u/1/2",
                ":user-id-:user.html:splat",
                Some("1-2.html"),
            ),
            ("/m/:title", "h/m/", "x", None),
            (
                "https://:project.pages.dev/*",
                "a.pages.dev/x",
                "https://b:8/:project",
                Some("https://b:8/a"),
            ),
            ("http://WWW.a.test:80", "www.a.test/", "x", Some("x")),
            ("https://www.a.test/*", "a.test/", "x", None),
        ] {
            assert_eq!(
                fill(pattern, url, text).as_deref(),
                filled,
                "{pattern} {url}"
            );
        }
    }

    #[test]
    fn no_spelling_of_a_path_evades_a_rule() {
        for path in [
            "/%61dmin/ü@x/1",
            "//admin//%c3%bc%40x/1",
            "/admin%2f%C3%BC@x/1",
        ] {
            assert_eq!(
                fill("/admin/ü@x/*", &format!("h{path}"), ":splat").as_deref(),
                Some("1"),
                "{path}"
            );
        }
        assert_eq!(normalize("/a%20b%3f%0d%25%%32%46"), "/a%20b%3F%0D%25%252F");
    }

    #[test]
    fn placeholders_and_asterisks_are_limited() {
        for (part, max) in [("/:a", 64), ("/*", 8)] {
            assert!(Pattern::parse(&part.repeat(max)).is_ok());
            assert!(Pattern::parse(&part.repeat(max + 1)).is_err());
        }
    }

    proptest! {
        #[test]
        fn garbage_never_panics(pattern in "(http://)?[/:*%a0ü]{0,12}", url in "h/[a/:*%0ü]{0,9}") {
            fill(&pattern, &url, &pattern);
        }
    }
}
