//! Rules in the file `_redirects` of a website, for paths that the website does not contain.
//!
//! The rules only apply to websites with their own host name, see `web-redirects-file` on
//! `specs.ipfs.tech`.

use std::{collections::BTreeSet, sync::Arc};

use futures::TryStreamExt;
use hashlink::LruCache;
use http::StatusCode;
use ipfs_cluster_ipfs::{BlockSource, read};
use ipfs_cluster_protocol::api::{
    content::ContentKind,
    input::decode_file,
    query::{escape_component, unescape},
};
use parking_lot::Mutex;

/// Number of files in memory.
const CACHED_FILES_MAX: usize = 256;
/// Maximum size of the file in bytes.
const FILE_BYTES_MAX: u64 = 64 * 1024;
const STATUSES: [u16; 9] = [200, 301, 302, 303, 307, 308, 404, 410, 451];

/// Line of the file.
#[derive(Debug, Clone, Copy)]
struct Rule<'a> {
    from: &'a str,
    to: &'a str,
    status: StatusCode,
}

/// Recently used files by the paths of their websites.
#[derive(Debug)]
pub struct RuleCache(Mutex<LruCache<String, Arc<str>>>);

impl Default for RuleCache {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(CACHED_FILES_MAX)))
    }
}

impl RuleCache {
    /// Returns the target for a path and its status, or `None` without a matching rule. `base` and
    /// `path` contain escapes.
    pub async fn find(
        &self,
        source: &Arc<dyn BlockSource>,
        base: &str,
        path: &str,
    ) -> Result<Option<(StatusCode, String)>, String> {
        let cached = self.0.lock().get(base).cloned();
        if let Some(rules) = cached {
            return target(&rules, path);
        }
        // A missing file is not cached, because the peers that store it can be down.
        let Some(rules) = read_rules(source, &unescape(base).unwrap_or_default()).await? else {
            return Ok(None);
        };
        self.0.lock().insert(base.to_owned(), rules.clone());
        target(&rules, path)
    }
}

/// Returns an error if a directory has an invalid file.
pub(super) async fn check(source: &Arc<dyn BlockSource>, directory: &str) -> Result<(), String> {
    let rules = read_rules(source, directory).await?;
    target(&rules.unwrap_or_default(), "/").map(drop)
}

async fn read_rules(
    source: &Arc<dyn BlockSource>,
    directory: &str,
) -> Result<Option<Arc<str>>, String> {
    let Ok(file) = read::stat(source, &format!("{directory}/_redirects")).await else {
        return Ok(None);
    };
    let (ContentKind::File, Some(cid)) = (file.kind, file.cid) else {
        return Ok(None);
    };
    if file.size > FILE_BYTES_MAX {
        return Err(format!(
            "_redirects file size cannot exceed {FILE_BYTES_MAX} bytes"
        ));
    }
    let content = read::read_file(source, cid, (0, FILE_BYTES_MAX)).await;
    let content = content.map_err(|e| format!("failed to read _redirects: {e}"))?;
    let content: Vec<_> = content
        .try_collect()
        .await
        .map_err(|e| format!("failed to read _redirects: {e}"))?;
    Ok(Some(
        String::from_utf8_lossy(&decode_file(&content.concat())).into(),
    ))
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

/// Applies the first matching rule. The whole file must be valid.
fn target(rules: &str, path: &str) -> Result<Option<(StatusCode, String)>, String> {
    let mut found = None;
    for (number, line) in (1..).zip(rules.lines()) {
        if line.trim().is_empty() || line.trim().starts_with('#') {
            continue;
        }
        let rule = Rule::parse(line).map_err(|e| format!("_redirects, line {number}: {e}"))?;
        if found.is_none() {
            found = rule.apply(path).map(|to| (rule.status, to));
        }
    }
    Ok(found)
}

impl<'a> Rule<'a> {
    fn parse(line: &'a str) -> Result<Self, &'static str> {
        let mut fields = line
            .split_whitespace()
            .take_while(|field| !field.starts_with('#'));
        let (Some(from), Some(to)) = (fields.next(), fields.next()) else {
            return Err("use FROM TO [STATUS]");
        };
        let status = match fields.next() {
            None => Some(StatusCode::MOVED_PERMANENTLY),
            Some(status) => status
                .parse()
                .ok()
                .filter(|status| STATUSES.contains(status))
                .and_then(|status| StatusCode::from_u16(status).ok()),
        };
        let status = status
            .ok_or("unsupported status; use 200, 301, 302, 303, 307, 308, 404, 410 or 451")?;
        if fields.next().is_some() {
            return Err("use FROM TO [STATUS]");
        }
        let is_url = to.starts_with("https://") || to.starts_with("http://");
        if !from.starts_with('/') || !(to.starts_with('/') || is_url && status.is_redirection()) {
            return Err("paths must start with a slash");
        }
        if from.find('*').is_some_and(|at| at + 1 != from.len()) {
            return Err("an asterisk must be at the end");
        }
        Ok(Self { from, to, status })
    }

    /// Returns the target for a path that matches.
    fn apply(&self, path: &str) -> Option<String> {
        let mut values = Vec::new();
        let from = match self.from.strip_suffix('*') {
            Some(start) => {
                let names = start.matches('/').count();
                let at = path.match_indices('/').nth(names.checked_sub(1)?)?.0 + 1;
                let (path, rest) = path.split_at(at);
                values.push(("splat", rest));
                (start, path)
            }
            None => (self.from.trim_end_matches('/'), path.trim_end_matches('/')),
        };
        let (mut names, mut parts) = (from.0.split('/'), from.1.split('/'));
        loop {
            match (names.next(), parts.next()) {
                (None, None) => break,
                (Some(name), Some(part)) => match name.strip_prefix(':') {
                    Some(name) if !part.is_empty() => values.push((name, part)),
                    None if name == part => {}
                    None if part.contains('%')
                        && unescape(part).is_some_and(|part| part == name) => {}
                    _ => return None,
                },
                _ => return None,
            }
        }
        let mut to = String::new();
        for (n, piece) in self.to.split(':').enumerate() {
            let end = piece
                .find(|c: char| !c.is_ascii_alphanumeric() && c != '_')
                .unwrap_or(piece.len());
            let (name, rest) = piece.split_at(end);
            match values.iter().find(|(known, _)| n > 0 && *known == name) {
                Some((_, value)) => to.extend([value, rest]),
                None if n == 0 => to.push_str(piece),
                None => to.extend([":", piece]),
            }
            // Repeated placeholders multiply the length of the path.
            if to.len() as u64 > FILE_BYTES_MAX {
                return None;
            }
        }
        let is_local = self.to.starts_with('/') && !self.to.starts_with("//");
        Some(escape_unicode(&if is_local {
            on_same_host(&to)
        } else {
            to
        }))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn first_matching_rule_determines_target() {
        let rules = "# comment\r\n\
            /redirect-one /one.html\r\n\
            /302-redirect-two /two.html 302\n\
            \n\
            /posts/:year/:month/:title /articles/:month/:year/:title 301\n\
            /splat/* /redirected-splat/:splat 301\n\
            /outside/* https://example.org:8443/:splat 307\n\
            /gone/* /410.html 410\n\
            /app* /one.html 200\n\
            /* /index.html 200\n";
        for (path, status, to) in [
            ("/redirect-one", 301, "/one.html"),
            ("/redirect-one/", 301, "/one.html"),
            ("/302-redirect-two", 302, "/two.html"),
            ("/posts/2022/06/hello", 301, "/articles/06/2022/hello"),
            ("/posts/2022/06", 200, "/index.html"),
            ("/splat/a/b%20c", 301, "/redirected-splat/a/b%20c"),
            ("/outside/x", 307, "https://example.org:8443/x"),
            ("/gone/", 410, "/410.html"),
            ("/", 200, "/index.html"),
        ] {
            let found = target(rules, path).unwrap();
            let found = found.map(|(status, to)| (status.as_u16(), to));
            assert_eq!(found, Some((status, to.to_owned())), "{path}");
        }
        assert_eq!(target("/a /b", "/c"), Ok(None));
    }

    #[test]
    fn handwritten_rules_match_escaped_paths() {
        let rules = "/über/ /grün # moved\n/old/* /:splat";
        let to = |path| target(rules, path).unwrap().unwrap().1;
        assert_eq!(to("/%C3%BCber"), "/gr%C3%BCn");
        assert_eq!(to("/old//other.test"), "/other.test");
    }

    #[test]
    fn query_of_request_replaces_that_of_rule() {
        assert_eq!(with_query("/a?x=1&y=2#top", "y=3&z"), "/a?x=1&y=3&z#top");
        assert_eq!(with_query("/a", "y=3"), "/a?y=3");
        assert_eq!(with_query("/a?x=1", ""), "/a?x=1");
    }

    #[test]
    fn invalid_rules_are_rejected() {
        for rules in [
            "/a",
            "/a /b 301 x",
            "/a /b 418",
            "/a /b 0x1",
            "a /b",
            "/a b",
            "/a https://example.org 200",
            "/*/a /b",
        ] {
            let file = format!("/ok /ok\n{rules}");
            let error = target(&file, "/ok").unwrap_err();
            assert!(
                error.starts_with("_redirects, line 2: "),
                "{rules}: {error}"
            );
        }
    }

    proptest! {
        #[test]
        fn garbage_never_panics(rules in "[/:*a-b 0-3\n]{0,40}", path in "/[a-b/:*]{0,9}") {
            let _ = target(&rules, &path);
        }
    }
}
