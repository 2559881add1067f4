//! Websites, and their hosts and targets as people type them.

use std::time::Duration;

use ipfs_cluster_content::ipns::format_name;
use ipfs_cluster_core::{
    limits::{HOST_BYTES_MAX, HOST_LABEL_BYTES_MAX, SITE_TARGET_BYTES_MAX},
    records::version::Version,
    site::Preview,
    stable_hash::StableHasher,
    time_text::parse_go_duration,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{link::ContentLink, name::parse_name, time::Time};

/// Website that the gateways of the cluster serve.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SiteInfo {
    /// Host name in lower-case ASCII.
    pub host: String,
    /// Content: `/ipfs/CID` or `/ipns/NAME`, optionally followed by a path.
    pub target: String,
    /// Target before the last change, or `null`.
    pub previous: Option<String>,
    /// Time of the last change of the target.
    pub updated_at: Time,
    /// Whether the target starts with a CID that has no recursive pin.
    pub unpinned: bool,
    /// Address for browsers, or `null` if the contacted peer has no gateway.
    pub url: Option<String>,
    /// Whether a denylist of the contacted peer refuses the target.
    #[serde(default)]
    pub denied: bool,
    /// Number of the live version, or `null` while a peer is too old for versions.
    #[serde(default)]
    pub version: Option<u64>,
    /// Number of the versions in the history.
    #[serde(default)]
    pub versions: u64,
    /// Tenant that owns the site. Absent for sites of the operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Errors that visitors get from the contacted peer.
    #[serde(flatten)]
    pub health: SiteHealth,
    /// Certificate that the contacted peer has for the host, or `null`.
    #[serde(default)]
    pub certificate: Option<SiteCertificate>,
    /// Previews in the order of their hosts.
    #[serde(default)]
    pub previews: Vec<PreviewInfo>,
}

/// Result of the checks of a website by one peer. The checks do not cover DNS.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct SiteHealth {
    /// Causes of errors for visitors.
    pub problems: Vec<SiteProblem>,
    /// Whether the peer has read the front page and the rules. Peers with Kubo do not.
    pub checked: bool,
    /// Lines of `_redirects` that have no effect, or another one than they seem to have. After a deployment, also a message that is not stored. Absent if empty.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Cause of errors for the visitors of a website.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct SiteProblem {
    /// Description in one sentence, without the host.
    pub message: String,
    /// Next step. A command comes last, after a colon.
    pub hint: String,
}

impl SiteProblem {
    /// Describes a problem.
    pub fn new(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            hint: hint.into(),
        }
    }
}

/// Certificate that contains the host of a website.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct SiteCertificate {
    /// End of the validity.
    pub expires_at: Time,
    /// Whether the peers order and renew the certificate. Otherwise it comes from a file.
    pub ordered: bool,
}

impl SiteCertificate {
    /// Describes a certificate.
    #[must_use]
    pub fn new(expires_at: Time, ordered: bool) -> Self {
        Self {
            expires_at,
            ordered,
        }
    }
}

/// Version of a website with its own address, which ends by itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct PreviewInfo {
    /// Name among the previews of the website.
    pub name: String,
    /// Host name: `NAME.preview.HOST`.
    pub host: String,
    /// Address for browsers, or `null` if the contacted peer has no gateway.
    pub url: Option<String>,
    /// Content: `/ipfs/CID` or `/ipns/NAME`, optionally followed by a path.
    pub target: String,
    /// Time of the last change of the target.
    pub updated_at: Time,
    /// Time at which the preview ends.
    pub expires_at: Time,
    /// Errors that visitors get from the contacted peer.
    #[serde(flatten)]
    pub health: SiteHealth,
}

impl PreviewInfo {
    /// Describes a preview. `site` describes its host.
    #[must_use]
    pub fn new(preview: Preview, site: SiteInfo) -> Self {
        Self {
            name: preview.name,
            host: site.host,
            url: site.url,
            target: site.target,
            updated_at: site.updated_at,
            expires_at: preview.until.into(),
            health: site.health,
        }
    }
}

/// Default time after which a preview ends.
pub const PREVIEW_LIFETIME: Duration = Duration::from_secs(7 * 24 * 3600);
/// Maximum time after which a preview ends.
const PREVIEW_LIFETIME_MAX: Duration = Duration::from_secs(90 * 24 * 3600);

/// Parses the time after which a preview ends, such as `48h` or `30d`.
pub fn parse_preview_lifetime(text: &str) -> Result<Duration, String> {
    let is_allowed =
        |time: &Duration| (Duration::from_secs(1)..=PREVIEW_LIFETIME_MAX).contains(time);
    let time = parse_go_duration(text).ok().filter(is_allowed);
    time.ok_or_else(|| "invalid lifetime of a preview: use 1s to 90d, such as 48h".to_owned())
}

/// Converts a text such as the name of a branch to the name of a preview, which is part of a host name.
pub fn parse_preview_name(text: &str) -> Result<String, String> {
    let text = text.to_ascii_lowercase();
    let words = text
        .split(|c: char| !c.is_ascii_alphanumeric())
        .filter(|word| !word.is_empty());
    let mut name = Vec::from_iter(words).join("-");
    if name.is_empty() {
        return Err("invalid name of a preview: use letters or digits, such as pr-42".to_owned());
    }
    // Names that differ only in a lost part must not replace each other.
    if name.len() > HOST_LABEL_BYTES_MAX || !text.is_ascii() {
        let mut hasher = StableHasher::new(0);
        hasher.write(text.as_bytes());
        name.truncate(HOST_LABEL_BYTES_MAX - 9);
        name = format!(
            "{}-{:08x}",
            name.trim_end_matches('-'),
            hasher.finish() >> 32
        );
    }
    Ok(name)
}

/// Maximum number of versions in a page of a history.
pub const VERSION_PAGE_MAX: usize = 1000;

/// Version in the history of a website or a folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct VersionInfo {
    /// Number within the website, starting at 1.
    pub number: u64,
    /// Content: `/ipfs/CID` or `/ipns/NAME`, optionally followed by a path.
    pub target: String,
    /// Time of the deployment.
    pub deployed_at: Time,
    /// Token or user that deployed. `null` without a login, and for the scope `read`.
    pub by: Option<String>,
    /// Size of the pin in bytes, or `null` if it is unknown.
    pub size: Option<u64>,
    /// Whether the website serves this version.
    pub live: bool,
    /// Whether the target starts with a CID that has no recursive pin.
    pub unpinned: bool,
    /// Whether a denylist of the contacted peer refuses the target.
    pub denied: bool,
    /// Bytes that the version needs in addition to an earlier one. Absent if it shares none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub added: Option<u64>,
    /// Text that the client gave the version. Absent if empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// Whether the client could not read some files of the folder. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub incomplete: bool,
}

impl From<Version> for VersionInfo {
    fn from(version: Version) -> Self {
        Self {
            number: version.number,
            target: version.target,
            deployed_at: version.deployed_at.into(),
            by: Some(version.by).filter(|by| !by.is_empty()),
            size: None,
            live: false,
            added: None,
            message: version.message,
            incomplete: version.is_incomplete,
            unpinned: false,
            denied: false,
        }
    }
}

/// Request to create or change a website.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetSiteRequest {
    /// CID, `/ipfs/CID/PATH`, or `/ipns/NAME` with a key, a website or a DNSLink.
    pub target: String,
    /// Whether to accept content that is not pinned or not available.
    #[serde(default)]
    pub force: bool,
}

/// Returns whether a text is a domain in lower-case ASCII with at least two labels. IP addresses are
/// not domains.
#[must_use]
pub fn is_domain(name: &str) -> bool {
    let is_label = |label: &str| {
        let is_allowed = |b: u8| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
        (1..=HOST_LABEL_BYTES_MAX).contains(&label.len())
            && label.bytes().all(is_allowed)
            && label.trim_matches('-') == label
    };
    let last = name.rsplit_once('.').map_or("", |(_, last)| last);
    name.len() <= HOST_BYTES_MAX
        && !last.bytes().all(|b| b.is_ascii_digit())
        && name.split('.').all(is_label)
}

/// Converts a domain or its URL to the name that browsers send.
pub fn parse_host(text: &str) -> Result<String, String> {
    let text = text.trim();
    let lower = text.to_ascii_lowercase();
    let name = lower
        .trim_start_matches("https://")
        .trim_start_matches("http://");
    let name = name.trim_end_matches('/');
    let name = name.strip_suffix('.').unwrap_or(name);
    let cause = match idna::domain_to_ascii(name) {
        Ok(host) if is_domain(&host) => return Ok(host),
        _ if name.contains('*') => "wildcards are not supported; set each name",
        _ if name.contains([':', '/']) => "use a domain without a port and a path",
        _ => "use a domain such as example.org, or blog.localhost on this machine",
    };
    let text = &text[..text.floor_char_boundary(HOST_BYTES_MAX)];
    Err(format!("invalid host {text:?}: {cause}"))
}

/// Converts a CID, a path or a link to the target of a website or a name.
pub fn parse_target(text: &str) -> Result<String, String> {
    if text.len() > SITE_TARGET_BYTES_MAX {
        return Err(format!(
            "invalid target: the limit is {SITE_TARGET_BYTES_MAX} bytes"
        ));
    }
    let invalid = |cause: &str| format!("invalid target {:?}: {cause}", text.trim());
    let link = text
        .trim_end_matches(char::is_control)
        .parse::<ContentLink>();
    let link = link.map_err(|e| invalid(&format!("{e}; use a CID or /ipns/NAME")))?;
    let path = link.to_string();
    if path.starts_with("/ipld/") || path.contains(char::is_control) {
        return Err(invalid("use a CID, /ipfs/CID/PATH or /ipns/NAME"));
    }
    let Some((name, rest)) = split_name(&path) else {
        return Ok(path);
    };
    if !name.contains('.') {
        let id = parse_name(name).map_err(|_| invalid("use a domain or a key after /ipns/"))?;
        return Ok(format!("/ipns/{}{rest}", format_name(&id)));
    }
    Ok(format!("/ipns/{}{rest}", parse_host(name)?))
}

/// Splits `/ipns/NAME/PATH` into `NAME` and `/PATH`. Returns `None` for other paths.
#[must_use]
pub fn split_name(path: &str) -> Option<(&str, &str)> {
    let path = path.strip_prefix("/ipns/")?;
    Some(path.split_at(path.find('/').unwrap_or(path.len())))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn names_of_branches_become_distinct_labels() {
        assert_eq!(
            parse_preview_name(" Fix/the__Menu!").unwrap(),
            "fix-the-menu"
        );
        assert!(parse_preview_name("../").is_err());
        let long = "dependabot/".repeat(9);
        let names = [long.clone() + "a", long + "b", "a/日".into(), "a/本".into()]
            .map(|text| parse_preview_name(&text).unwrap());
        assert!(names[0] != names[1] && names[2] != names[3], "{names:?}");
        for name in names {
            assert!(is_domain(&format!("{name}.test")));
            assert_eq!(parse_preview_name(&name).unwrap(), name);
        }
    }

    #[test]
    fn typed_hosts_are_cleaned_or_rejected() {
        for text in [
            " Example.ORG.\r\n",
            "HTTPS://example.org/",
            "\u{feff}example.org",
        ] {
            assert_eq!(parse_host(text).unwrap(), "example.org", "{text:?}");
        }
        assert_eq!(parse_host("Bücher.de").unwrap(), "xn--bcher-kva.de");
        for (text, cause) in [
            ("", "such as"),
            ("localhost", "such as"),
            ("127.0.0.1", "such as"),
            ("a..org", "such as"),
            ("a b.org", "such as"),
            ("*.example.org", "wildcards"),
            ("example.org:8080", "port"),
            ("example.org/blog", "path"),
        ] {
            assert!(parse_host(text).unwrap_err().contains(cause), "{text}");
        }
    }

    #[test]
    fn typed_targets_become_paths() {
        for (text, path) in [
            (" bafkqaaa\n", "/ipfs/bafkqaaa"),
            ("ipfs://bafkqaaa/a%20b/", "/ipfs/bafkqaaa/a b"),
            ("/ipns/Example.org/Docs/", "/ipns/example.org/Docs"),
        ] {
            assert_eq!(parse_target(text).unwrap(), path);
        }
        for text in ["", "./public", "/ipns/k51", "/ipld/bafkqaaa"] {
            assert!(parse_target(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn garbage_never_panics(text in "(/ipns/)?\\PC{0,300}") {
            let _ = (parse_host(&text), parse_target(&text));
        }
    }
}
