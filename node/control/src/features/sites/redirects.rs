//! Rules in the file `_redirects`.
//!
//! Websites of the cluster have the rules of Netlify, as far as a static server can follow them. All other
//! hosts follow `web-redirects-file` on `specs.ipfs.tech`.

use std::collections::BTreeSet;

use http::StatusCode;
use ipfs_cluster_protocol::api::{error::truncate_for_error, query::escape_component};

use super::{
    pattern::{PLACEHOLDERS_MAX, Pattern, Visit, normalize, split_extension, split_url},
    rule_file::{Errors, check_encoding},
};

pub(super) const FILE: &str = "_redirects";
const STATUSES: [u16; 9] = [200, 301, 302, 303, 307, 308, 404, 410, 451];

/// Set of the permitted rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Dialect {
    /// Rules of the specification, for CIDs, DNSLinks and IPNS names.
    Specification,
    /// Rules of the websites of the cluster, which can be forced and can have a host.
    Site,
}

/// Line of the file.
#[derive(Debug, Clone)]
struct Rule {
    from: Pattern,
    to: String,
    status: StatusCode,
    /// Whether the rule also applies to paths with a file.
    is_forced: bool,
}

/// Valid rules of a file.
#[derive(Debug, Clone)]
pub(super) struct Redirects {
    rules: Vec<Rule>,
    dialect: Dialect,
}

/// Result of a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) status: StatusCode,
    /// Path or URL, with escapes.
    pub(super) to: String,
}

impl Redirects {
    pub(super) fn parse(text: &str, dialect: Dialect, errors: &mut Errors) -> Self {
        let mut rules = Vec::new();
        errors.parse_lines(FILE, text, |line| {
            Rule::parse(line, dialect).map(|rule| rules.extend(rule))
        });
        Self { rules, dialect }
    }

    /// Applies the first rule that matches. For a path with a file, only forced rules count.
    pub(super) fn find(&self, visit: Visit<'_>, has_file: bool) -> Option<Target> {
        // On Netlify, `/news/*` also matches `/news`.
        let with_slash = (self.dialect == Dialect::Site && !visit.path.ends_with('/'))
            .then(|| format!("{}/", visit.path));
        let mut rules = self.rules.iter().filter(|rule| rule.is_forced || !has_file);
        rules.find_map(|rule| {
            let as_directory = || {
                rule.from.matches(Visit::new(
                    visit.host,
                    with_slash.as_deref().filter(|_| rule.from.has_splat())?,
                ))
            };
            let values = rule.from.matches(visit).or_else(as_directory)?;
            let to = match self.dialect {
                Dialect::Site => values.without_extensions()?.fill(&rule.to)?,
                Dialect::Specification => values.fill(&rule.to)?,
            };
            let is_local = rule.to.starts_with('/') && !rule.to.starts_with("//");
            let to = escape_unicode(&if is_local { on_same_host(&to) } else { to });
            // Rules for the scheme or for a final slash match their own target, too.
            let is_loop = self.dialect == Dialect::Site
                && rule.status.is_redirection()
                && local_path(&to, visit.host).is_some_and(|path| path == visit.path);
            (!is_loop).then_some(Target {
                status: rule.status,
                to,
            })
        })
    }

    /// Returns a path for each rule that redirects.
    pub(super) fn redirected_paths(&self) -> impl Iterator<Item = String> {
        self.rules
            .iter()
            .filter(|rule| rule.status.is_redirection())
            .filter_map(|rule| rule.from.example())
    }

    /// Returns the paths without placeholders that rules show in place of other ones.
    pub(super) fn shown_paths(&self) -> BTreeSet<&str> {
        let shown = self
            .rules
            .iter()
            .filter(|rule| !rule.status.is_redirection() && !rule.to.contains(':'));
        shown.map(|rule| rule.to.as_str()).collect()
    }
}

/// Returns the normalized path of a target without its query, unless the target is on another host.
pub(super) fn local_path(to: &str, host: &str) -> Option<String> {
    let path = match split_url(to) {
        Some((other, path)) => other.eq_ignore_ascii_case(host).then_some(path)?,
        None => Some(to).filter(|to| to.starts_with('/') && !to.starts_with("//"))?,
    };
    Some(normalize(&format!("/{}", path.split(['?', '#']).next()?)))
}

impl Rule {
    /// Returns `None` for a rule that the specification permits, and that never has an effect.
    fn parse(line: &str, dialect: Dialect) -> Result<Option<Self>, String> {
        let fields = Vec::from_iter(
            line.split_whitespace()
                .take_while(|field| !field.starts_with('#')),
        );
        let [from, to, options @ ..] = &fields[..] else {
            return Err("the target is missing; use FROM TO [STATUS]".into());
        };
        let is_url = |text: &str| {
            text.split_once("://").is_some_and(|(scheme, _)| {
                ["http", "https", "ipfs", "ipns"].contains(&&*scheme.to_ascii_lowercase())
            })
        };
        if !to.starts_with('/') && !is_url(to) {
            return Err(match to.contains('=') {
                true => format!(
                    "conditions on the query, such as {}, are not supported; use FROM TO [STATUS]",
                    truncate_for_error(to)
                ),
                false => {
                    "TO must start with a slash or with https://; write a space in a path as %20"
                        .into()
                }
            });
        }
        let (status, is_forced) = parse_options(options)?;
        if from.find('*').is_some_and(|at| at + 1 != from.len()) {
            return Err("an asterisk must be at the end of FROM".into());
        }
        let is_proxy = !status.is_redirection() && (is_url(to) || to.starts_with("//"));
        match dialect {
            Dialect::Specification if is_forced => {
                return Err("forced rules with \"!\" are only supported on sites".into());
            }
            Dialect::Specification if !from.starts_with('/') => {
                return Err("FROM must start with a slash".into());
            }
            Dialect::Specification if is_proxy || from.ends_with('*') && !from.ends_with("/*") => {
                return Ok(None);
            }
            Dialect::Specification => {}
            Dialect::Site if is_proxy => {
                return Err(format!(
                    "a proxy to another host, with status {}, is not supported; redirect with status 302",
                    status.as_u16()
                ));
            }
            Dialect::Site if from.contains('?') => return Err("FROM cannot have a query".into()),
            Dialect::Site if to.starts_with("/.netlify/") => {
                return Err("functions of Netlify are not supported".into());
            }
            Dialect::Site => {
                fields.iter().try_for_each(|field| check_encoding(field))?;
                check_placeholders(from, to)?;
            }
        }
        Ok(Some(Self {
            from: Pattern::parse(from)?,
            to: (*to).to_owned(),
            status,
            is_forced,
        }))
    }
}

/// Refuses a target that would send visitors to the name of a placeholder instead of its value.
fn check_placeholders(from: &str, to: &str) -> Result<(), String> {
    if from.ends_with('*') && to.ends_with("/*") {
        return Err("write :splat instead of the asterisk in TO".into());
    }
    let (host, path) = split_url(from).unwrap_or(("", from));
    let keys = host
        .split('.')
        .chain(path.split('/'))
        .filter_map(|name| name.strip_prefix(':'))
        .map(|key| split_extension(key).map_or(key, |(name, _)| name));
    let keys = Vec::from_iter(keys.take(PLACEHOLDERS_MAX));
    let is_known = |used: &str| {
        keys.iter()
            .chain(&["splat"])
            .any(|key| used.starts_with(key))
    };
    match to
        .split("/:")
        .skip(1)
        .find(|used| !keys.is_empty() && !is_known(used))
    {
        Some(used) => Err(format!(
            "FROM has no placeholder :{}; a placeholder is a whole name between slashes, or its part before an extension",
            truncate_for_error(used.split('/').next().unwrap_or_default())
        )),
        None => Ok(()),
    }
}

/// Parses the fields after the target: the status, and whether the rule is forced.
fn parse_options(options: &[&str]) -> Result<(StatusCode, bool), String> {
    if let Some(condition) = options.iter().find(|option| option.contains('=')) {
        return Err(format!(
            "conditions such as {} are not supported",
            truncate_for_error(condition)
        ));
    }
    let text = match options {
        [] => "301",
        [status] if !status.starts_with('/') => status,
        _ => {
            return Err(
                "too many fields; use FROM TO [STATUS], and write a space in a path as %20".into(),
            );
        }
    };
    let number = text.strip_suffix('!');
    let status = number
        .unwrap_or(text)
        .parse()
        .ok()
        .filter(|status| STATUSES.contains(status));
    let status = status.and_then(|status| StatusCode::from_u16(status).ok());
    let unsupported = || {
        format!(
            "unsupported status {}; use 200, 301, 302, 303, 307, 308, 404, 410 or 451",
            truncate_for_error(text)
        )
    };
    Ok((status.ok_or_else(unsupported)?, number.is_some()))
}

/// Adds the query of a request to the target of a redirect. Parameters of the request replace those
/// of the rule.
#[must_use]
pub fn with_query(to: &str, query: &str) -> String {
    fn name(parameter: &str) -> Option<&str> {
        parameter.split('=').next()
    }
    if query.is_empty() {
        return to.to_owned();
    }
    let (to, fragment) = to.split_at(to.find('#').unwrap_or(to.len()));
    let (path, own) = to.split_once('?').unwrap_or((to, ""));
    let given: BTreeSet<_> = query.split('&').map(name).collect();
    let kept = own
        .split('&')
        .filter(|own| !own.is_empty() && !given.contains(&name(own)));
    let all: Vec<&str> = kept.chain([query]).collect();
    format!("{path}?{}{fragment}", all.join("&"))
}

/// Removes further slashes from the start of a path, because browsers would read a host name there.
#[must_use]
pub fn on_same_host(path: &str) -> String {
    format!("/{}", path.trim_start_matches(['/', '\\']))
}

/// Escapes the characters that people write in rules but URLs cannot contain.
fn escape_unicode(text: &str) -> String {
    let escape = |c: char| match c.is_ascii_graphic() {
        true => c.to_string(),
        false => escape_component(&c.to_string()),
    };
    text.chars().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(text: &str, dialect: Dialect) -> (Redirects, String) {
        let mut errors = Errors::default();
        (
            Redirects::parse(text, dialect, &mut errors),
            errors.to_string(),
        )
    }

    fn find(rules: &Redirects, path: &str, has_file: bool) -> Option<(u16, String)> {
        let found = rules.find(Visit::new("www.a.test", &normalize(path)), has_file)?;
        Some((found.status.as_u16(), found.to))
    }

    #[test]
    fn first_matching_rule_determines_target() {
        let text = "# comment\r\n\
            /redirect-one /one.html\r\n\
            /302-redirect-two\t/two.html 302\n\
            \n\
            /posts/:year/:month/:title /articles/:month/:year/:title 301\n\
            /splat/* /redirected-splat/:splat 301\n\
            /outside/* https://example.org:8443/:splat 307\n\
            /new ipns://example.org/ 302\n\
            /gone/* /410.html 410\n\
            /über/ /grün # moved\n\
            /old/* /:splat\n\
            /* /index.html 200\n";
        for dialect in [Dialect::Specification, Dialect::Site] {
            let (rules, errors) = parse(text, dialect);
            assert_eq!(errors, "");
            for (path, status, to) in [
                ("/redirect-one", 301, "/one.html"),
                ("/redirect-one/", 301, "/one.html"),
                ("/302-redirect-two", 302, "/two.html"),
                ("/posts/2022/06/hello", 301, "/articles/06/2022/hello"),
                ("/posts/2022/06", 200, "/index.html"),
                ("/splat/a/b%20c", 301, "/redirected-splat/a/b%20c"),
                ("/outside/x", 307, "https://example.org:8443/x"),
                ("/new", 302, "ipns://example.org/"),
                ("/gone/", 410, "/410.html"),
                ("/%C3%BCber", 301, "/gr%C3%BCn"),
                ("/old//other.test", 301, "/other.test"),
                ("/", 200, "/index.html"),
            ] {
                assert_eq!(
                    find(&rules, path, false),
                    Some((status, to.to_owned())),
                    "{path}"
                );
                assert_eq!(find(&rules, path, true), None);
            }
        }
    }

    #[test]
    fn unknown_placeholder_is_an_error() {
        for (line, cause) in [
            ("/:year/:slug-x /blog/:slug", "no placeholder :slug;"),
            ("/:name.:end /x/:name", "no placeholder :name;"),
            ("/o/:a /blog/:b/c", "no placeholder :b;"),
            ("/o/* /blog/*", "write :splat"),
        ] {
            assert!(parse(line, Dialect::Site).1.contains(cause), "{line}");
            assert_eq!(parse(line, Dialect::Specification).1, "");
        }
        assert_eq!(
            parse(
                "/a https://b.test/:f:/g\n/:a/* /:a.html/:splat",
                Dialect::Site
            )
            .1,
            ""
        );
    }

    #[test]
    fn only_sites_have_the_rules_of_netlify() {
        let text = "http://www.a.test/* https://www.a.test/:splat 301!\r/a /a/ 301!\r/news/* /blog/:splat\r\
            /app* /app.html 200\rhttps://www.a.test/shop/* https://a.test/:splat 308!\r/p/:slug.html /:slug";
        let (rules, errors) = parse(text, Dialect::Site);
        assert_eq!(errors, "");
        for (path, has_file, target) in [
            ("/a", true, Some((301, "/a/"))),
            ("/a/", true, None),
            ("/p/x.html", false, Some((301, "/x"))),
            ("/p/x.png", false, None),
            ("/p/.html", false, None),
            ("/news", false, Some((301, "/blog/"))),
            ("/apple", false, Some((200, "/app.html"))),
            ("/shop/x", true, Some((308, "https://a.test/x"))),
        ] {
            assert_eq!(
                find(&rules, path, has_file),
                target.map(|(status, to)| (status, to.to_owned())),
                "{path}"
            );
        }
        let (rules, errors) = parse(text, Dialect::Specification);
        assert!(
            errors.starts_with("_redirects, line 1: forced rules"),
            "{errors}"
        );
        assert_eq!(
            [find(&rules, "/news", false), find(&rules, "/apple", false)],
            [None, None]
        );
        assert_eq!(
            parse("/api/* https://b.test/:splat 200", Dialect::Specification).1,
            ""
        );
    }

    #[test]
    fn query_of_request_replaces_that_of_rule() {
        assert_eq!(with_query("/a?x=1&y=2#top", "y=3&z"), "/a?x=1&y=3&z#top");
        assert_eq!(with_query("/a", "y=3"), "/a?y=3");
        assert_eq!(with_query("/a?x=1", ""), "/a?x=1");
    }

    #[test]
    fn errors_name_line_and_cause() {
        for (rule, cause) in [
            ("/a", "target is missing"),
            ("/a /b 301 x", "too many fields"),
            ("/a /b /c", "%20"),
            ("/a /b 418", "unsupported status 418"),
            ("/a /b 0x1", "unsupported status"),
            ("a /b", "start with a slash"),
            ("/a b", "TO must start"),
            ("/a https://example.org 200", "proxy"),
            ("/*/a /b", "asterisk"),
            ("/store id=:id /blog/:id 301", "query, such as id=:id"),
            ("/a?b=1 /b", "query"),
            ("/ /de 302! Language=de", "Language=de"),
            ("/api/* /.netlify/functions/:splat 200", "functions"),
            ("/\u{fffd}ber /b", "not UTF-8"),
        ] {
            let (rules, errors) = parse(&format!("/ok /b\n{rule}"), Dialect::Site);
            assert!(
                errors.starts_with("_redirects, line 2: ") && errors.contains(cause),
                "{rule}: {errors}"
            );
            assert!(find(&rules, "/ok", false).is_some());
        }
        assert!(
            parse(&"x\n".repeat(9), Dialect::Site)
                .1
                .ends_with("; and 4 more")
        );
    }

    proptest! {
        #[test]
        fn garbage_never_panics(rules in "[/:*a-b 0-3!\n]{0,40}", path in "/[a-b/:*]{0,9}") {
            find(&parse(&rules, Dialect::Site).0, &path, false);
        }
    }
}
