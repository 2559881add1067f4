//! References to content as people copy them: CIDs, paths, `ipfs://` URLs and links of gateways.
//!
//! Commands, denylists and the gateway share this reader. A part of a link counts as the root only if it has the form of
//! one, so the name of a host, such as `gateway.ipfs.io`, decides nothing.

use std::{borrow::Cow, fmt, str::FromStr};

use ipfs_cluster_core::id::{Cid, PeerId};

use super::{
    error::{CidError, parse_cid},
    query::{Query, unescape_bytes},
    site::is_domain,
};

/// Schemes that only wrap a path. Programs also put them in front of whole links.
const PATH_SCHEMES: [&str; 2] = ["dweb", "fs"];
const NAMESPACES: [&str; 3] = ["ipfs", "ipld", "ipns"];

/// Content that a text refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ContentLink {
    /// CID without a path.
    Cid(Cid),
    /// Path that an IPFS node resolves: `/ipfs/CID/…`, `/ipld/CID…` or `/ipns/NAME…`.
    Path(String),
}

impl fmt::Display for ContentLink {
    /// Formats the link as a path.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cid(cid) => write!(f, "/ipfs/{cid}"),
            Self::Path(path) => f.write_str(path),
        }
    }
}

impl FromStr for ContentLink {
    type Err = CidError;

    fn from_str(text: &str) -> Result<Self, CidError> {
        if let Some(path) = path_with_blank_end(text) {
            return parse_path(path);
        }
        let text = unwrap_link(text.trim());
        let text = text.trim();
        let Some((scheme, rest)) = split_scheme(text) else {
            // Browsers show addresses without their scheme.
            let is_link = has_host(text)
                && ["/ipfs/", "/ipns/", ".ipfs.", ".ipns."]
                    .iter()
                    .any(|mark| text.contains(mark));
            return parse_path(text).or_else(|error| match is_link {
                true => parse_web_link(&decode(text)).map_err(|_| error),
                false => Err(error),
            });
        };
        // Web applications, such as the WebUI of Kubo, have the path in the fragment.
        let fragment = rest.split_once("#/").map(|(_, path)| path);
        let rest = decode(rest);
        match &*scheme {
            "http" | "https" => match (parse_web_link(&rest), fragment) {
                (Err(error), Some(path)) if error == no_root() => {
                    parse_web_link(&format!("/{}", decode(path))).map_err(|_| error)
                }
                (link, _) => link,
            },
            known if NAMESPACES.contains(&known) => parse_path(&format!("/{known}/{rest}")),
            known if PATH_SCHEMES.contains(&known) => parse_path(&format!("/{rest}")),
            _ => Err(CidError(format!("unknown scheme {scheme:?}"))),
        }
    }
}

/// Returns a plain path whose last name ends with a blank. Readers keep it, because another file can have the name without it.
#[doc(hidden)]
#[must_use]
pub fn path_with_blank_end(text: &str) -> Option<&str> {
    let (text, trimmed) = (text.trim_start(), text.trim());
    let blanks = text[trimmed.len()..].split(['\r', '\n']).next()?;
    let text = &text[..trimmed.len() + blanks.len()];
    if trimmed == text || trimmed.ends_with('/') || has_host(text) || handled_url(text).is_some() {
        return None;
    }
    let has_name = |link: &ContentLink| link.to_string().matches('/').count() > 2;
    parse_path(text).ok().filter(has_name).map(|_| text)
}

/// Returns the scheme of a link in lower case, and the text after its slashes.
#[doc(hidden)]
#[must_use]
pub fn split_scheme(text: &str) -> Option<(String, &str)> {
    let (scheme, rest) = text
        .split_once(':')
        .filter(|(scheme, _)| !scheme.contains('/'))?;
    let scheme = scheme.to_ascii_lowercase().replace("web+", "");
    let is_known = NAMESPACES.contains(&&*scheme) || PATH_SCHEMES.contains(&&*scheme);
    (is_known || rest.starts_with("//")).then(|| (scheme, rest.trim_start_matches('/')))
}

/// Decodes the escapes of a path. A path with another `%` has no escapes.
#[doc(hidden)]
#[must_use]
pub fn unescape_path(path: &str) -> String {
    let bytes = unescape_bytes(path.as_bytes());
    String::from_utf8_lossy(bytes.as_deref().unwrap_or(path.as_bytes())).into()
}

/// Removes the brackets that mails put around a link, and the address of a protocol handler.
fn unwrap_link(text: &str) -> Cow<'_, str> {
    let inner = text
        .strip_prefix('<')
        .and_then(|rest| rest.strip_suffix('>'));
    let text = inner.unwrap_or(text);
    handled_url(text).map_or(text.into(), Cow::Owned)
}

/// Returns whether a text starts with a scheme or a host.
fn has_host(text: &str) -> bool {
    let first = text.split('/').next();
    first.is_some_and(|first| first.contains(['.', ':']))
}

/// Removes the query and the fragment. Names of files also contain `?` and `#`, so only `?KEY=…` ends a bare path.
fn without_query(text: &str, is_link: bool) -> &str {
    if is_link {
        return text.split(['?', '#']).next().unwrap_or_default();
    }
    let is_key = |key: &str| !key.is_empty() && !key.contains(['/', ' ']);
    let is_query = |query: &str| query.split_once('=').is_some_and(|(key, _)| is_key(key));
    let parts = text.split_once('?').filter(|(_, query)| is_query(query));
    parts.map_or(text, |(path, _)| path)
}

/// Removes the query, the fragment and the escapes.
fn decode(link: &str) -> String {
    unescape_path(without_query(link, true))
}

/// Returns the path that a gateway reads for a link or for a copied path, without escapes and without the query.
/// A link without a root names a website. The result of a bare path is not checked.
#[doc(hidden)]
pub fn requested_path(text: &str) -> Result<String, CidError> {
    let text = &*unwrap_link(text);
    if split_scheme(text).is_some() {
        let content = || text.parse().map(|link: ContentLink| link.to_string());
        return plain_site_path(text).map_or_else(content, Ok);
    }
    let text = without_query(text, false);
    let link = text.parse::<ContentLink>().ok().filter(|_| has_host(text));
    Ok(link.map_or_else(|| unescape_path(text), |link| link.to_string()))
}

/// Returns whether a gateway shows `index.html` for a path or a link.
#[doc(hidden)]
#[must_use]
pub fn is_page(text: &str) -> bool {
    let text = &*unwrap_link(text);
    let is_link = split_scheme(text).is_some();
    let text = without_query(text, is_link);
    text.ends_with('/') || (is_link && text.matches('/').count() == 2)
}

/// Returns the URL in a link or a path `/ipfs/?uri=URL`, with which browsers pass `ipfs://` URLs to a gateway.
/// The handler for `ipns://` uses `/ipns/`.
#[doc(hidden)]
#[must_use]
pub fn handled_url(link: &str) -> Option<String> {
    let is_web = |scheme: &str| ["http", "https"].contains(&scheme);
    let rest = match split_scheme(link) {
        Some((scheme, rest)) => is_web(&scheme).then_some(rest)?,
        None => link,
    };
    let (place, query) = rest.split('#').next()?.split_once('?')?;
    let (host, path) = split_host(place);
    let url = Query::parse(query).get("uri").to_owned();
    let is_handled = ["/ipfs/", "/ipns/"].contains(&path)
        && !host.split('.').any(is_like_cid)
        && split_scheme(&url).is_some_and(|(scheme, _)| !is_web(&scheme));
    is_handled.then_some(url)
}

/// Splits a link without its scheme into the host in lower case, without login and port, and the path.
fn split_host(link: &str) -> (String, &str) {
    let (authority, path) = link.split_at(link.find('/').unwrap_or(link.len()));
    let host = authority
        .rsplit('@')
        .next()
        .and_then(|host| host.split(':').next());
    (
        host.unwrap_or_default()
            .trim_end_matches('.')
            .to_ascii_lowercase(),
        path,
    )
}

/// Returns `/ipns/HOST/PATH`, which a link means if its host is a website.
#[doc(hidden)]
#[must_use]
pub fn site_path(link: &str) -> Option<String> {
    let (_, rest) =
        split_scheme(link.trim()).filter(|(scheme, _)| ["http", "https"].contains(&&**scheme))?;
    let rest = decode(rest);
    let (host, path) = split_host(&rest);
    Some(format!(
        "/ipns/{}{path}",
        super::site::parse_host(&host).ok()?
    ))
}

/// Returns the path of a link to a website. Returns `None` if the link has a root, even a damaged one.
#[doc(hidden)]
#[must_use]
pub fn plain_site_path(link: &str) -> Option<String> {
    site_path(link).filter(|_| link.parse::<ContentLink>() == Err(no_root()))
}

/// Decodes a name in a subdomain. A domain in one label has `-` for a dot, and `--` for a hyphen.
#[doc(hidden)]
#[must_use]
pub fn name_of_label(label: &str) -> String {
    match label.contains('.') {
        true => label.to_owned(),
        false => Vec::from_iter(label.split("--").map(|part| part.replace('-', "."))).join("-"),
    }
}

fn no_root() -> CidError {
    CidError("the link contains no CID".into())
}

/// Returns whether a name is a CID, or looks like a damaged one.
fn is_like_cid(name: &str) -> bool {
    let has_start = ["Qm", "qm", "baf"]
        .iter()
        .any(|start| name.starts_with(start));
    has_start && name.len() >= 40 && name.bytes().all(|b| b.is_ascii_alphanumeric())
        || name.parse::<Cid>().is_ok()
}

/// Parses `ROOT.ipfs.HOST/…` or `HOST/…/ipfs/ROOT/…`, both also with `ipns`, or `HOST/CID/…`.
fn parse_web_link(link: &str) -> Result<ContentLink, CidError> {
    let (host, path) = split_host(link);
    let is_key = |name: &str| name.parse::<PeerId>().is_ok();
    let names = Vec::from_iter(path.split('/').filter(|name| !name.is_empty()));
    let from = |at: usize| names[at..].join("/");
    let is_root = |pair: &[&str]| match pair {
        ["ipfs", root] => is_like_cid(root),
        ["ipns", root] => is_key(root),
        _ => false,
    };
    let root_at = names.windows(2).position(is_root);
    let has_namespace = names
        .first()
        .is_some_and(|first| NAMESPACES.contains(first));
    if let Some((label, _)) = host.split_once(".ipns.") {
        let name = name_of_label(label);
        if is_key(&name) || is_domain(&name) && root_at != Some(0) {
            return parse_path(&format!("/ipns/{name}{path}"));
        }
    }
    if let Some((label, _)) = host
        .split_once(".ipfs")
        .filter(|(label, _)| is_like_cid(label))
    {
        return parse_path(&format!("/ipfs/{label}{path}"));
    }
    match (&names[..], root_at) {
        _ if has_namespace => parse_path(&format!("/{}", from(0))),
        ([root, ..], _) if is_like_cid(root) => parse_path(&from(0)),
        (_, Some(at)) => parse_path(&format!("/{}", from(at))),
        (["files" | "gateway", root, ..], _) if is_like_cid(root) => parse_path(&from(1)),
        _ => Err(no_root()),
    }
}

/// Parses `CID`, `CID/…` or a path with a namespace. Skips empty names, as Kubo does.
///
/// Programs put the prefix of a gateway in front of paths and links that have one, so the last namespace counts.
fn parse_path(text: &str) -> Result<ContentLink, CidError> {
    let mut names = text.split('/').filter(|name| !name.is_empty()).peekable();
    let mut known = names.next_if(|name| NAMESPACES.contains(name));
    while known.is_some() {
        if names
            .next_if(|name| matches!(*name, "http:" | "https:"))
            .is_some()
        {
            // Further links within this one would make the recursion as deep as the text is long.
            let inner = Vec::from_iter(names).join("/");
            return if inner.contains(":/") {
                Err(no_root())
            } else {
                parse_web_link(&inner)
            };
        }
        match names.next_if(|name| NAMESPACES.contains(&name.trim_end_matches(':'))) {
            Some(inner) => known = Some(inner.trim_end_matches(':')),
            None => break,
        }
    }
    let Some(namespace) = known.or((!text.starts_with('/')).then_some("ipfs")) else {
        return Err(parse_cid(text)
            .err()
            .unwrap_or_else(|| CidError(text.into())));
    };
    let root = names.next().unwrap_or_default();
    let is_path = names.peek().is_some();
    match namespace {
        "ipns" if root.is_empty() => return Err(CidError("the name is missing".into())),
        "ipns" => {}
        _ => {
            let cid = parse_cid(root)?;
            if namespace == "ipfs" && !is_path {
                return Ok(ContentLink::Cid(cid));
            }
        }
    }
    let rest = names.map(|name| format!("/{name}"));
    Ok(ContentLink::Path(format!(
        "/{namespace}/{root}{}",
        rest.collect::<String>()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    const V0: &str = "QmdfTbBqBPQ7VNxZEYEj14VmRuZBkqFbiwReogJgS1zR1n";
    const V1: &str = "bafybeigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi";

    fn parse(text: &str) -> Result<String, String> {
        let link = text.parse::<ContentLink>();
        link.map(|link| link.to_string()).map_err(|e| e.to_string())
    }

    #[test]
    fn only_the_name_of_a_file_keeps_its_blanks() {
        for (end, path) in [
            ("/x ", "/x "),
            ("/x\t\n", "/x\t"),
            ("/x\r\n ", "/x"),
            ("/ ", ""),
        ] {
            assert_eq!(
                parse(&format!(" {V1}{end}")),
                Ok(format!("/ipfs/{V1}{path}"))
            );
        }
        assert_eq!(parse("/ipns/a.test \n"), Ok("/ipns/a.test".to_owned()));
        assert_eq!(
            parse(&format!("ipfs://{V1}/x ")),
            Ok(format!("/ipfs/{V1}/x"))
        );
    }

    #[test]
    fn copied_links_refer_to_their_cid() {
        for text in [
            V1.to_owned(),
            format!(" {V1}\r\n"),
            format!("/ipfs/{V1}"),
            format!("/ipfs/{V1}/"),
            format!("ipfs/{V1}"),
            format!("ipfs://{V1}"),
            format!("ipfs://ipfs/{V1}/"),
            format!("https://ipfs.io/ipfs/{V1}?filename=a%20b.jpg"),
            format!("http://127.0.0.1:8080/ipfs/{V1}/#top"),
            format!("https://{V1}.ipfs.dweb.link/"),
            format!("http://{V1}.ipfs.localhost:8080"),
            format!("/ipfs/ipfs/{V1}"),
            format!("IPFS:{V1}"),
            format!("ipfs:///ipfs/{V1}"),
            format!("dweb:/ipfs/{V1}"),
            format!("web+ipfs://{V1}"),
            format!("ipfs://https://ipfs.io/ipfs/{V1}"),
            format!("https://ipfs.io/ipfs/ipfs://{V1}"),
            format!("https://ipfs.io/ipfs/https://{V1}.ipfs.w3s.link"),
            format!("https://gateway.ipfs.io/ipfs/{V1}"),
            format!("https://my-gateway.ipns.example/ipfs/{V1}"),
            format!("https://user:secret@files.example//ipfs/{V1}"),
            format!("https://files.example/api/gateway/ipfs/{V1}"),
            format!("https://files.example/{V1}"),
            format!("https://a.mypinata.cloud/files/{V1}?X-Expires=30"),
            format!("https://{}.IPFS.cf-ipfs.com", V1.to_uppercase()),
            format!("https://{V1}.ipfs-public.example/"),
            format!("http://[::1]:8080/ipfs/{V1}"),
            format!("ipfs.io/ipfs/{V1}?filename=a"),
            format!("{V1}.ipfs.dweb.link"),
            format!("<https://ipfs.io/ipfs/{V1}>"),
            format!("https://webui.example/#/ipfs/{V1}"),
            format!("https://dweb.link/ipfs/?uri=ipfs%3A%2F%2F{V1}%3Fa%3Db&c=d"),
        ] {
            let cid = V1.parse().unwrap();
            assert_eq!(text.parse(), Ok(ContentLink::Cid(cid)), "{text}");
        }
    }

    #[test]
    fn paths_below_a_cid_are_kept() {
        for (text, path) in [
            (format!("{V0}/a//b/"), format!("/ipfs/{V0}/a/b")),
            (
                format!("/ipfs/{V0}/100%/a?b"),
                format!("/ipfs/{V0}/100%/a?b"),
            ),
            (
                format!("https://{V1}.ipfs.dweb.link/a%20b.txt?x=1"),
                format!("/ipfs/{V1}/a b.txt"),
            ),
            (
                format!("https://a.example/ipfs/{V0}/x"),
                format!("/ipfs/{V0}/x"),
            ),
            (
                format!("https://{V1}.ipfs.a.example/ipfs/{V0}"),
                format!("/ipfs/{V1}/ipfs/{V0}"),
            ),
            (
                format!("https://a.example/ipfs/{V0}/ipfs/?uri=ipfs://{V1}"),
                format!("/ipfs/{V0}/ipfs"),
            ),
            (
                "https://a.example/ipns/?a=b&uri=ipns%3A%2F%2Fa.test%2Fb".to_owned(),
                "/ipns/a.test/b".to_owned(),
            ),
            (format!("ipfs://{V0}/100%"), format!("/ipfs/{V0}/100%")),
            (
                "https://my--a-test.ipns.dweb.link/p".to_owned(),
                "/ipns/my-a.test/p".to_owned(),
            ),
            ("ipfs://ipns/a.test".to_owned(), "/ipns/a.test".to_owned()),
            (format!("/ipld/{V1}"), format!("/ipld/{V1}")),
            ("/ipns/x".to_owned(), "/ipns/x".to_owned()),
            (
                "ipns://en.wikipedia-on-ipfs.org/".to_owned(),
                "/ipns/en.wikipedia-on-ipfs.org".to_owned(),
            ),
        ] {
            assert_eq!(parse(&text), Ok(path), "{text}");
        }
    }

    #[test]
    fn text_without_cid_is_rejected() {
        let unknown = "invalid cid: selected encoding not supported";
        for (text, error) in [
            ("abc", unknown),
            ("/foo/bar", unknown),
            ("/ipfs/abc", unknown),
            ("", "invalid cid: cid too short"),
            ("/ipns/", "invalid cid: the name is missing"),
            (
                "https://example.org/a",
                "invalid cid: the link contains no CID",
            ),
            ("ftp://example.org/", "invalid cid: unknown scheme \"ftp\""),
        ] {
            assert_eq!(parse(text).unwrap_err(), error, "{text}");
        }
    }

    #[test]
    fn only_link_without_root_names_a_website() {
        for (link, path) in [
            (
                "https://Docs.ipfs.tech:443/concepts/ipns/a%20b.html?x".to_owned(),
                Some("/ipns/docs.ipfs.tech/concepts/ipns/a b.html"),
            ),
            (format!("https://a.example/{V0}"), None),
            (format!("https://a.example/{}", &V0[..45]), None),
            (
                format!("https://{}.ipfs.a.example", V0.to_lowercase()),
                None,
            ),
            ("http://127.0.0.1/a".to_owned(), None),
        ] {
            assert_eq!(plain_site_path(&link).as_deref(), path, "{link}");
        }
        assert!(parse(&"ipfs://https://a/".repeat(100_000)).is_err());
        assert!(parse(&format!("{V0}.png")).is_err());
    }

    proptest::proptest! {
        #[test]
        fn parsed_links_parse_back(text in "(https?://|ipfs://|/ipns/|/ipfs/)?[a-z0-9./%?#Q]{0,30}") {
            if let Ok(link) = text.parse::<ContentLink>() {
                proptest::prop_assert_eq!(link.to_string().parse(), Ok(link));
            }
        }
    }
}
