//! Rules in the file `_headers`, in the format of Netlify and Cloudflare Pages.
//!
//! All rules that match a request apply in their order. Their values for one header are joined, as on
//! Cloudflare Pages. For a header that can have only one value, the last rule wins, as on Netlify.

use http::{HeaderMap, HeaderName, HeaderValue, header};
use ipfs_cluster_protocol::api::error::truncate_for_error;
use sha2::{Digest, Sha256};

use super::{
    pattern::{Pattern, Visit, split_url},
    rule_file::{Errors, check_encoding},
};

pub(super) const FILE: &str = "_headers";
/// Line with which a website asks for lists of its directories. Responses do not contain it.
const LISTING: HeaderName = HeaderName::from_static("directory-listing");
/// Maximum size of a line in bytes.
const LINE_BYTES_MAX: usize = 16 * 1024;
/// Maximum size of the headers for one response in bytes.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;
/// Headers that describe the connection or the body, or that reverse proxies execute.
const RESERVED: [&str; 11] = [
    "connection",
    "content-length",
    "content-range",
    "etag",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "x-sendfile",
];
/// Headers that a list of values makes invalid or contradictory.
const SINGLE: [&str; 16] = [
    "access-control-allow-credentials",
    "access-control-allow-origin",
    "access-control-max-age",
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-type",
    "cross-origin-embedder-policy",
    "cross-origin-opener-policy",
    "cross-origin-resource-policy",
    "directory-listing",
    "expires",
    "referrer-policy",
    "strict-transport-security",
    "x-content-type-options",
    "x-frame-options",
];

/// Valid rules of a file.
#[derive(Debug, Clone, Default)]
pub(super) struct Headers(Vec<Rule>);

#[derive(Debug, Clone)]
struct Rule {
    /// `None` if the pattern is invalid. The lines below it must not join the rule before.
    pattern: Option<Pattern>,
    removed: Vec<HeaderName>,
    added: Vec<(HeaderName, String)>,
}

/// Headers that a website wants for one request.
#[derive(Debug, Default)]
pub struct OwnHeaders {
    removed: Vec<HeaderName>,
    added: HeaderMap,
}

impl Headers {
    pub(super) fn parse(text: &str, errors: &mut Errors) -> Self {
        let mut rules = Vec::<Rule>::new();
        errors.parse_lines(FILE, text, |line, _| {
            if !line.starts_with(['/', '*']) && split_url(line).is_none() {
                let rule = rules
                    .last_mut()
                    .ok_or("a path such as /* must come before the headers")?;
                return rule.add(line);
            }
            // As a rule of its own, a wrapped source of a policy would take the headers below it.
            let last = rules.last().and_then(|rule| rule.added.last());
            if split_url(line).is_some_and(|(_, path)| path.is_empty())
                && last.is_some_and(|(name, _)| name.as_str().contains("-policy"))
            {
                return Err(
                    "write the whole value of a header on one line, or add a path to this URL"
                        .into(),
                );
            }
            let pattern = parse_path(line);
            rules.push(Rule {
                pattern: pattern.clone().ok(),
                removed: Vec::new(),
                added: Vec::new(),
            });
            Ok(pattern.map(drop)?)
        });
        Self(rules)
    }

    pub(super) fn of(&self, visit: Visit<'_>) -> OwnHeaders {
        let (mut own, mut bytes) = (OwnHeaders::default(), 0);
        for rule in &self.0 {
            let Some(values) = rule
                .pattern
                .as_ref()
                .and_then(|pattern| pattern.matches(visit)?.without_extensions())
            else {
                continue;
            };
            let replaced = rule
                .added
                .iter()
                .map(|(name, _)| name)
                .filter(|name| SINGLE.contains(&name.as_str()));
            for name in replaced.chain(&rule.removed) {
                own.added.remove(name);
            }
            own.removed.extend_from_slice(&rule.removed);
            for (name, value) in &rule.added {
                let Some(value) = values.fill(value) else {
                    continue;
                };
                bytes += name.as_str().len() + value.len() + 4;
                if bytes > RESPONSE_BYTES_MAX {
                    return own;
                }
                own.join(name, &value);
            }
        }
        own
    }
}

fn parse_path(line: &str) -> Result<Pattern, &'static str> {
    let mut fields = line
        .split_whitespace()
        .take_while(|field| !field.starts_with('#'));
    let path = fields.next().unwrap_or_default();
    check_encoding(path)?;
    match (fields.next(), path.starts_with('*')) {
        (Some(_), _) => {
            Err("put each header on a line of its own, and write a space in a path as %20")
        }
        _ if path.contains('?') => Err("the path cannot have a query"),
        _ if path.contains('{') && path.contains(',') => {
            Err("lists in braces are not supported; write a rule for each path")
        }
        (None, true) => Pattern::parse(&format!("/{path}")),
        (None, false) => Pattern::parse(path),
    }
}

impl Rule {
    fn add(&mut self, line: &str) -> Result<(), String> {
        check_encoding(line)?;
        if line.len() > LINE_BYTES_MAX {
            return Err(format!("the line is longer than {LINE_BYTES_MAX} bytes"));
        }
        if let Some(name) = line.strip_prefix('!') {
            self.removed.push(parse_name(name)?);
            return Ok(());
        }
        let (name, value) = line
            .split_once(':')
            .ok_or("use NAME: VALUE on one line, or a path that starts with a slash")?;
        let (name, value) = (parse_name(name)?, value.trim());
        if HeaderValue::from_bytes(value.as_bytes()).is_err() {
            return Err(format!("the value of {name} contains a control character"));
        }
        // Browsers would ignore the whole header.
        let has_comment = value.split_whitespace().any(|word| word.starts_with('#'));
        if has_comment && !value.contains('"') && SINGLE.contains(&name.as_str()) {
            return Err("put the comment on a line of its own".into());
        }
        if name == LISTING && !["on", "off"].contains(&value) {
            return Err(format!("the value of {name} must be on or off"));
        }
        self.added.push((name, value.to_owned()));
        Ok(())
    }
}

fn parse_name(text: &str) -> Result<HeaderName, String> {
    let invalid = |_| {
        format!(
            "{:?} is not the name of a header; use NAME: VALUE on one line",
            truncate_for_error(text)
        )
    };
    let name = HeaderName::try_from(text.trim()).map_err(invalid)?;
    match name.as_str() {
        "basic-auth" => Err("Basic-Auth is not supported, because all content is public".into()),
        known if RESERVED.contains(&known) || known.starts_with("x-accel-") => {
            Err(format!("only the server can set {name}; remove the line"))
        }
        _ => Ok(name),
    }
}

impl OwnHeaders {
    fn join(&mut self, name: &HeaderName, value: &str) {
        let value = match self.added.get(name).filter(|_| name != header::SET_COOKIE) {
            Some(old) if old == value => return,
            Some(old) => [old.as_bytes(), b", ", value.as_bytes()].concat(),
            None => value.into(),
        };
        match HeaderValue::try_from(value) {
            Ok(value) if name == header::SET_COOKIE => drop(self.added.append(name, value)),
            Ok(value) => drop(self.added.insert(name, value)),
            Err(_) => {}
        }
    }

    /// Returns a short text that changes with the headers, or `None` if there are none.
    #[doc(hidden)]
    #[must_use]
    pub fn fingerprint(&self) -> Option<String> {
        let mut hash = Sha256::new();
        self.removed
            .iter()
            .for_each(|name| hash.update(format!("!{name}\n")));
        for (name, value) in &self.added {
            hash.update([name.as_str().as_bytes(), b":", value.as_bytes(), b"\n"].concat());
        }
        (!self.removed.is_empty() || !self.added.is_empty())
            .then(|| hex::encode(&hash.finalize()[..6]))
    }

    /// Returns whether the website asks for a list of the requested directory.
    pub(super) fn lists_directory(&self) -> bool {
        self.added.get(LISTING).is_some_and(|value| value == "on")
    }

    /// Changes the headers of a response. Only the requested file gets those about its type and its lifetime,
    /// because browsers would otherwise keep an error page in place of a script.
    pub fn apply(&self, headers: &mut HeaderMap, is_requested_file: bool) {
        let of_file = [
            header::CACHE_CONTROL,
            header::CONTENT_DISPOSITION,
            header::CONTENT_ENCODING,
            header::CONTENT_TYPE,
            header::EXPIRES,
        ];
        let applies =
            |name: &HeaderName| name != LISTING && (is_requested_file || !of_file.contains(name));
        for name in self
            .removed
            .iter()
            .chain(self.added.keys())
            .filter(|name| applies(name))
        {
            headers.remove(name);
        }
        for (name, value) in self.added.iter().filter(|(name, _)| applies(name)) {
            headers.append(name, value.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn headers(text: &str, path: &str, is_requested_file: bool) -> (Vec<String>, String) {
        let (mut errors, mut headers) = (Errors::default(), HeaderMap::new());
        headers.insert(
            header::ACCESS_CONTROL_ALLOW_ORIGIN,
            HeaderValue::from_static("*"),
        );
        Headers::parse(text, &mut errors)
            .of(Visit::new("a.test", path))
            .apply(&mut headers, is_requested_file);
        let mut lines =
            Vec::from_iter(headers.iter().map(|(name, value)| {
                format!("{name}: {}", String::from_utf8_lossy(value.as_bytes()))
            }));
        lines.sort();
        (lines, errors.to_string())
    }

    #[test]
    fn wrapped_policy_is_an_error() {
        let text =
            "/*\n Content-Security-Policy: default-src\n  https://b.test\n X-Frame-Options: DENY";
        let (lines, errors) = headers(text, "/", true);
        assert!(errors.contains("on one line"), "{errors}");
        assert!(lines.contains(&"x-frame-options: DENY".to_owned()));
    }

    #[test]
    fn placeholder_with_extension_matches_only_such_files() {
        let own = |path| {
            headers("/:name.js\n X-Name: :name", path, true)
                .0
                .split_off(1)
        };
        assert_eq!(own("/app.min.js"), ["x-name: app.min"]);
        assert_eq!(own("/app.html"), [""; 0]);
    }

    #[test]
    fn rules_without_their_effect_are_errors() {
        for (text, cause) in [
            (
                "/*\n X-Frame-Options: DENY # note",
                "line 2: put the comment",
            ),
            ("/*.{js,css}\n X-A: 1", "line 1: lists in braces"),
        ] {
            let errors = headers(text, "/", true).1;
            assert!(errors.contains(cause), "{errors}");
        }
    }

    #[test]
    fn all_matching_rules_apply() {
        let text = "\u{feff}# all\r\n/*\r\n  ! Access-Control-Allow-Origin\r\n\tCache-Control: no-cache\r\nX-Robots-Tag : nosnippet\r\n  X-Old: 1\r\n\r\n\
            /static/:name # files\n  cache-control: public\n  # long\n  cache-control: max-age=9\n  ! X-Old\n  Link: <https://b.test/:name>\n\
            https://a.test/*\n  X-Robots-Tag: noindex\n  Set-Cookie: a=1\n  Set-Cookie: b=2\n  Directory-Listing: on\n\
            https://b.test/*\n  X-Other: 1";
        let all = [
            "cache-control: public, max-age=9",
            "link: <https://b.test/x>",
            "set-cookie: a=1",
            "set-cookie: b=2",
            "x-robots-tag: nosnippet, noindex",
        ];
        let (lines, errors) = headers(text, "/static/x", true);
        assert_eq!((lines, &*errors), (all.map(String::from).to_vec(), ""));
        assert_eq!(headers(text, "/static/x", false).0, all[1..]);
        assert!(headers(text, "/", true).0.contains(&"x-old: 1".to_owned()));
    }

    #[test]
    fn errors_name_line_and_cause() {
        for (line, cause) in [
            ("X-Frame-Options DENY", "NAME: VALUE"),
            (
                "script-src 'self' https://b.test;",
                "not the name of a header",
            ),
            ("Basic-Auth: a:b", "all content is public"),
            ("Content-Length: 1", "only the server"),
            ("X-Accel-Redirect: /internal", "only the server"),
            ("X: a\u{7}", "control character"),
            ("Directory-Listing: yes", "on or off"),
            ("/a X-Frame-Options: DENY", "line of its own"),
        ] {
            let (lines, errors) = headers(&format!("/*\n{line}"), "/", true);
            assert!(
                errors.starts_with("_headers, line 2: ") && errors.contains(cause),
                "{line}: {errors}"
            );
            assert_eq!(lines.len(), 1);
        }
        assert!(headers("X: 1", "/", true).1.contains("must come before"));
        assert_eq!(headers("/*\n/a b\nX: 1", "/", true).0.len(), 1);
    }

    #[test]
    fn headers_of_a_response_are_limited() {
        let lines = String::from_iter((0..40_000).map(|n| format!("x{n}: :splat\n")));
        let lines = headers(&format!("/*\n{lines}"), "/abc", true).0;
        assert!(lines.len() > 1000 && lines.concat().len() < RESPONSE_BYTES_MAX);
    }

    proptest! {
        #[test]
        fn garbage_never_panics(text in "[/:*a!ü #\n]{0,40}", path in "/[a/:*]{0,9}") {
            headers(&text, &path, true);
        }
    }
}
