//! Rules in the file `_redirects`.
//!
//! Websites of the cluster have the rules of Netlify, which `netlify.rs` reads. All other
//! hosts follow `web-redirects-file` on `specs.ipfs.tech`.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
};

use http::StatusCode;
use ipfs_cluster_protocol::api::{
    error::truncate_for_error,
    query::{Query, escape_component},
};

use super::{
    netlify::{self, Conditions},
    pattern::{Pattern, Visit, normalize, split_url},
    rule_file::Errors,
};

pub(super) const FILE: &str = "_redirects";
pub(super) const STATUSES: [u16; 9] = [200, 301, 302, 303, 307, 308, 404, 410, 451];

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
pub(super) struct Rule {
    pub(super) from: Pattern,
    pub(super) to: String,
    pub(super) status: StatusCode,
    /// Whether the rule also applies to paths with a file.
    pub(super) is_forced: bool,
    pub(super) conditions: Conditions,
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
        errors.parse_lines(FILE, text, |line, warning| {
            let fields = Vec::from_iter(
                line.split_whitespace()
                    .take_while(|field| !field.starts_with('#')),
            );
            rules.extend(match dialect {
                Dialect::Specification => Rule::parse(&fields)?,
                Dialect::Site => netlify::parse(&fields, warning)?,
            });
            Ok(())
        });
        Self { rules, dialect }
    }

    /// Applies the first rule that matches. For a path with a file, only forced rules count.
    pub(super) fn find(&self, visit: Visit<'_>, has_file: bool) -> Option<Target> {
        let query = LazyCell::new(|| {
            let query = Query::parse(visit.query);
            BTreeMap::from_iter(
                query
                    .pairs()
                    .map(|(key, value)| (key.to_owned(), escape_component(value))),
            )
        });
        let mut needs_role = false;
        let mut rules = self
            .rules
            .iter()
            .filter(|rule| rule.is_forced || !has_file || rule.conditions.needs_role);
        let found = rules.find_map(|rule| {
            let to = match self.dialect {
                Dialect::Site => {
                    let mut values = rule.from.matches_names(visit)?.without_extensions()?;
                    rule.conditions.check(visit, || &*query, &mut values)?;
                    needs_role |= rule.conditions.needs_role;
                    values
                        .fill(&rule.to)
                        .filter(|_| !rule.conditions.needs_role)?
                }
                Dialect::Specification => rule.from.matches(visit)?.fill(&rule.to)?,
            };
            let is_local = rule.to.starts_with('/') && !rule.to.starts_with("//");
            let to = escape_unicode(&if is_local { on_same_host(&to) } else { to });
            // Rules for the scheme or for a final slash match their own target, too.
            let is_loop = self.dialect == Dialect::Site
                && rule.status.is_redirection()
                && (rule.conditions.query.is_empty() || !to.contains('?'))
                && local_path(&to, visit.host).is_some_and(|path| path == visit.path);
            (!is_loop).then_some(Target {
                status: rule.status,
                to,
            })
        });
        // No visitor has a role.
        found.or_else(|| {
            needs_role.then(|| Target {
                status: StatusCode::NOT_FOUND,
                to: "/404.html".to_owned(),
            })
        })
    }

    /// Returns whether visitors with other languages can get another response.
    pub(super) fn depends_on_language(&self, visit: Visit<'_>) -> bool {
        let mut rules = self
            .rules
            .iter()
            .filter(|rule| !rule.conditions.languages.is_empty());
        rules.any(|rule| rule.from.matches_names(visit).is_some())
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
        let shown = self.rules.iter().filter(|rule| {
            !rule.status.is_redirection() && !rule.to.contains(':') && !rule.conditions.needs_role
        });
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
    fn parse(fields: &[&str]) -> Result<Option<Self>, String> {
        let (from, to, status) = match *fields {
            [from, to] => (from, to, "301"),
            [from, to, status] => (from, to, status),
            _ => return Err("use FROM TO [STATUS], and write a space in a path as %20".into()),
        };
        let known = status
            .parse()
            .ok()
            .filter(|status| STATUSES.contains(status));
        let cause = match known.and_then(|status| StatusCode::from_u16(status).ok()) {
            _ if status.ends_with('!') => "forced rules with \"!\" are only supported on sites",
            _ if !is_target(to) => "TO must start with a slash or with https://",
            _ if !from.starts_with('/') => "FROM must start with a slash",
            _ if from.find('*').is_some_and(|at| at + 1 != from.len()) => {
                "an asterisk must be at the end of FROM"
            }
            None => &format!(
                "unsupported status {}; use 200, 301, 302, 303, 307, 308, 404, 410 or 451",
                truncate_for_error(status)
            ),
            Some(status)
                if is_proxy(status, to) || from.ends_with('*') && !from.ends_with("/*") =>
            {
                return Ok(None);
            }
            Some(status) => {
                return Ok(Some(Self {
                    from: Pattern::parse(from)?,
                    to: to.to_owned(),
                    status,
                    is_forced: false,
                    conditions: Conditions::default(),
                }));
            }
        };
        Err(cause.to_owned())
    }
}

/// Returns whether a field is a path or a URL.
pub(super) fn is_target(field: &str) -> bool {
    let scheme = field
        .split_once("://")
        .map(|(scheme, _)| scheme.to_ascii_lowercase());
    field.starts_with('/') || matches!(scheme.as_deref(), Some("http" | "https" | "ipfs" | "ipns"))
}

/// Returns whether a rule shows the content of another host.
pub(super) fn is_proxy(status: StatusCode, to: &str) -> bool {
    !status.is_redirection() && (!to.starts_with('/') || to.starts_with("//"))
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
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        let request =
            http::Request::get(format!("/?{query}")).header("accept-language", "de-AT,en;q=0.5");
        let (path, request) = (normalize(path), request.body(()).unwrap());
        let found = rules.find(
            Visit::new("www.a.test", &path).of_request(&request),
            has_file,
        )?;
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
    fn rules_lead_to_the_same_addresses_as_on_netlify() {
        // The targets are those of the package `netlify-redirector` 0.5.0.
        for (rule, path, to) in [
            (
                "/shop/*/reviews /r/:splat",
                "/shop/a/b/reviews/",
                Some("/r/a/b"),
            ),
            ("/shop/*/reviews /r/:splat", "/shop/reviews", Some("/r/")),
            ("/shop/*/reviews /r/:splat", "/shop/hat/x", None),
            ("/*/docs/* /x/:splat", "/a/b/docs/c/d", Some("/x/a/b")),
            ("/*/docs/* /x/:splat", "/a/docs", Some("/x/a")),
            (
                "/a/*/:id/c /x/:splat/-/:id",
                "/a/1/2/3/c",
                Some("/x/1/2/-/3"),
            ),
            ("/a/v*/b /x/:splat", "/a/v1/b", Some("/x/1")),
            ("/a/*/ /x/:splat", "/a/b/c", Some("/x/b/c")),
            ("/app* /b/:splat", "/app/x", Some("/b/x")),
            ("/*.htm /:splat.html", "/a.htm", None),
            ("* /x/:splat", "/a/b", Some("/x/a/b")),
            (":lang/a /b/:lang 302 x", "/de/a", Some("/b/de")),
            ("/a/* 200", "/a/b", Some("/a/b")),
            ("/o/* /blog/*", "/o/a", Some("/blog/*")),
            (
                "/store id=:id /blog/:id",
                "/store?b=2&id=a/b",
                Some("/blog/a%2Fb"),
            ),
            ("/store id=:id /blog/:id", "/store", None),
            ("/ p=4 /blog", "/?p=4", Some("/blog")),
            ("/ p=4 /blog", "/?p=5", None),
            (
                "/ /en 302 Language=en\n/ /de 302 Language=fr,de",
                "/",
                Some("/de"),
            ),
            ("/ /de 302 Country=de", "/", None),
            (
                "/a/* 200! Role=admin\n/a/* /login 401!",
                "/a/b",
                Some("/login"),
            ),
        ] {
            let (rules, errors) = parse(rule, Dialect::Site);
            let found = find(&rules, path, false).map(|found| found.1);
            assert_eq!((found.as_deref(), &*errors), (to, ""), "{rule} for {path}");
        }
        let (rules, _) = parse("/a/* /a/:splat 200 Role=admin", Dialect::Site);
        assert_eq!(find(&rules, "/a/b", true).unwrap().0, 404);
    }

    #[test]
    fn rules_without_their_effect_get_warnings() {
        for (line, cause) in [
            ("/a", "target is missing"),
            ("/a b 301", "TO must start"),
            ("/a b /c", "%20"),
            ("/a https://example.org 200", "proxy"),
            ("/*.htm /b", "asterisk"),
            ("/a?b=1 /b", "query"),
            ("/a#b /c", "fragment"),
            ("/ /de 302! Country=de", "Country=de"),
            ("/a/* 200! Role=admin", "public"),
            ("/api/* /.netlify/functions/:splat 200", "functions"),
            ("/:year/:slug-x /blog/:slug", "no placeholder :slug;"),
            ("/o/* /blog/*", "write :splat"),
            ("/a https://b.test/:f:/g", ""),
            ("/:a/* b=:b /:a.html/:b/:splat", ""),
        ] {
            let mut errors = Errors::default();
            Redirects::parse(line, Dialect::Site, &mut errors);
            let warnings = errors.warnings().concat();
            assert!(
                errors.is_empty() && warnings.contains(cause),
                "{line}: {errors} {warnings}"
            );
            assert_eq!(
                warnings.starts_with("_redirects, line 1: "),
                !cause.is_empty(),
                "{warnings}"
            );
        }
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
            ("/a /b /c", "%20"),
            ("/a /b 418", "unsupported status 418"),
            ("/a /b 3011", "unsupported status"),
            ("/a /b 0x1", "unsupported status"),
            ("/a /b Language=de", "unsupported status"),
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
            parse(&"/a /b x\n".repeat(9), Dialect::Site)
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
