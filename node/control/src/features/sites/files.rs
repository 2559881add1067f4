//! Decides which file or redirect answers a request to a website. The gateway, the check of a deployment and
//! the health of a website use the same decisions.

use std::sync::Arc;

use futures::TryStreamExt;
use http::StatusCode;
use ipfs_cluster_ipfs::{BlockSource, IpfsError, read};
use ipfs_cluster_protocol::{
    api::{input::decode_file, query::unescape},
    content::{
        DAG_PB,
        list::{EntryKind, entry_info},
        path::ContentPath,
        resolver::PathResolver,
    },
    id::Cid,
};

use super::{
    headers::{self, Headers, OwnHeaders},
    pattern::Visit,
    redirects::{self, Dialect, Redirects, Target, local_path},
    rule_file::Errors,
};

/// Pages for missing paths: the name that Kubo uses, and the name that site generators use.
pub const ERROR_PAGES: [&str; 2] = ["/ipfs-404.html", "/404.html"];
/// Number of directories below the top one that can have their own error page.
const ERROR_PAGE_DEPTH_MAX: usize = 3;

/// Content of `_redirects` and `_headers`.
#[derive(Debug)]
pub struct Rules {
    redirects: Redirects,
    headers: Headers,
    pub(super) errors: Errors,
    /// Size of the files in bytes.
    bytes: usize,
}

/// Response to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Decision {
    /// File at this path, with this status.
    File(StatusCode, String),
    /// List of the requested directory.
    Listing,
    /// Redirect to this path or URL.
    Redirect(StatusCode, String),
    /// Error without a page.
    Error(StatusCode),
}

/// Origin of a [`Decision`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Basis {
    /// The website has content at the path.
    Content,
    /// A forced rule hides the content at the path.
    Forced,
    /// The website has no content at the path.
    Fallback,
}

/// Content at a path.
#[derive(Debug, PartialEq, Eq)]
enum Found {
    File(String),
    /// Page whose address has a final slash in contrast to the path, or vice versa.
    Elsewhere {
        address: String,
        file: String,
    },
    /// Directory without a page.
    Directory,
    Nothing,
}

/// Files of one version of a website.
#[derive(Debug)]
pub struct Files<'a> {
    source: &'a Arc<dyn BlockSource>,
    /// `/ipfs/CID` or `/ipfs/CID/PATH`, without escapes.
    base: &'a str,
}

impl Rules {
    /// Returns the headers for a request.
    #[must_use]
    pub fn headers(&self, visit: Visit<'_>) -> OwnHeaders {
        self.headers.of(visit)
    }

    /// Returns the status and the target for a path without a file, or the errors of the rules.
    pub fn for_missing(&self, visit: Visit<'_>) -> Result<Option<(StatusCode, String)>, String> {
        match self.errors.is_empty() {
            true => Ok(self
                .redirects
                .find(visit, false)
                .map(|found| (found.status, found.to))),
            false => Err(self.errors.to_string()),
        }
    }

    /// Returns whether visitors with other languages can get another response.
    #[doc(hidden)]
    #[must_use]
    pub fn depends_on_language(&self, visit: Visit<'_>) -> bool {
        self.redirects.depends_on_language(visit)
    }

    /// Returns the forced error for a page, with or without its extension.
    fn hiding(&self, file: &str, host: &str) -> Option<Target> {
        let clean = file
            .strip_suffix("/index.html")
            .or(file.strip_suffix(".html"));
        let clean = clean.filter(|clean| !clean.is_empty())?;
        let rules = [file, clean].map(|path| self.redirects.find(Visit::new(host, path), true));
        rules
            .into_iter()
            .flatten()
            .find(|rule| rule.status.is_client_error())
    }

    /// Returns the estimated memory in bytes.
    #[must_use]
    pub fn memory(&self) -> usize {
        1024 + 3 * self.bytes + 256 * self.errors.lines
    }
}

impl<'a> Files<'a> {
    /// Opens the files below a path without escapes.
    #[must_use]
    pub fn new(source: &'a Arc<dyn BlockSource>, base: &'a str) -> Self {
        Self { source, base }
    }

    /// Returns the CID at a path with escapes, and whether it is a directory. In contrast to
    /// [`read::stat`], a missing block is an error and a missing name is not.
    async fn entry(&self, path: &str) -> Result<Option<(Cid, bool)>, IpfsError> {
        let Some(path) = unescape(path)
            .and_then(|path| ContentPath::parse(&format!("{}{path}", self.base)).ok())
        else {
            return Ok(None);
        };
        let mut resolver = PathResolver::new(path);
        loop {
            self.source.check_path(resolver.rest())?;
            let Some(cid) = resolver.next_block() else {
                break;
            };
            if resolver.push_block(&self.source.get(&cid).await?).is_err() {
                return Ok(None);
            }
        }
        let cid = resolver.rest().root;
        let is_directory = cid.0.codec() == DAG_PB
            && entry_info(&cid, &self.source.get(&cid).await?)
                .is_ok_and(|info| matches!(info.kind, EntryKind::Directory));
        Ok(resolver
            .rest()
            .segments
            .is_empty()
            .then_some((cid, is_directory)))
    }

    async fn file(&self, path: String) -> Result<Option<String>, IpfsError> {
        Ok(matches!(self.entry(&path).await?, Some((_, false))).then_some(path))
    }

    /// Reads the rules. A missing block is an error, so that no page lacks its security headers.
    pub async fn rules(&self, dialect: Dialect) -> Result<Rules, IpfsError> {
        let mut errors = Errors::default();
        let bytes_max = match dialect {
            Dialect::Specification => 64 * 1024,
            Dialect::Site => 1024 * 1024,
        };
        let redirects = self.text(redirects::FILE, bytes_max, &mut errors).await?;
        let headers = match dialect {
            Dialect::Specification => String::new(),
            Dialect::Site => self.text(headers::FILE, bytes_max, &mut errors).await?,
        };
        Ok(Rules {
            redirects: Redirects::parse(&redirects, dialect, &mut errors),
            headers: Headers::parse(&headers, &mut errors),
            errors,
            bytes: redirects.len() + headers.len(),
        })
    }

    async fn text(
        &self,
        name: &str,
        bytes_max: u64,
        errors: &mut Errors,
    ) -> Result<String, IpfsError> {
        let Some((cid, false)) = self.entry(&format!("/{name}")).await? else {
            return Ok(String::new());
        };
        let content = read::read_file(self.source, cid, (0, bytes_max + 1)).await?;
        let content = content.try_collect::<Vec<_>>().await?.concat();
        if content.len() as u64 > bytes_max {
            errors.add(format!("{name} file size cannot exceed {bytes_max} bytes"));
            return Ok(String::new());
        }
        Ok(String::from_utf8_lossy(&decode_file(&content)).into_owned())
    }

    /// Finds the page for a normalized path. `/about` prefers `about.html`, and `/about/` the directory.
    async fn find(&self, path: &str) -> Result<Found, IpfsError> {
        let (bare, has_slash) = (path.trim_end_matches('/'), path.ends_with('/'));
        if [redirects::FILE, headers::FILE].contains(&bare.trim_start_matches('/')) {
            return Ok(Found::Nothing);
        }
        let index = match self.entry(path).await? {
            // With a final slash, a file would evade rules such as `/*.svg`.
            Some((_, false)) if has_slash && !bare.is_empty() => {
                let (address, file) = (bare.to_owned(), bare.to_owned());
                return Ok(Found::Elsewhere { address, file });
            }
            Some((_, false)) => return Ok(Found::File(path.to_owned())),
            Some((_, true)) => Some(self.file(format!("{bare}/index.html")).await?),
            None => None,
        };
        let page = match bare.is_empty() || has_slash && matches!(index, Some(Some(_))) {
            true => None,
            false => self.file(format!("{bare}.html")).await?,
        };
        Ok(match (page, index, has_slash) {
            (Some(file), _, false) | (None, Some(Some(file)), true) => Found::File(file),
            (Some(file), _, true) => Found::Elsewhere {
                address: bare.to_owned(),
                file,
            },
            (None, Some(Some(file)), false) => Found::Elsewhere {
                address: format!("{bare}/"),
                file,
            },
            (None, Some(None), _) => Found::Directory,
            (None, None, _) => Found::Nothing,
        })
    }

    /// Returns the file that has a normalized path as its address, with or without a final slash.
    pub async fn page(&self, path: &str) -> Result<Option<String>, IpfsError> {
        Ok(match self.find(path).await? {
            Found::File(file) | Found::Elsewhere { file, .. } => Some(file),
            Found::Directory | Found::Nothing => None,
        })
    }

    /// Decides the response to a request.
    pub async fn decide(
        &self,
        rules: &Rules,
        visit: Visit<'_>,
    ) -> Result<(Decision, Basis), IpfsError> {
        let own = match self.find(visit.path).await? {
            Found::File(file) => Some(Decision::File(StatusCode::OK, file)),
            Found::Elsewhere { address, .. } => Some(Decision::Redirect(
                StatusCode::MOVED_PERMANENTLY,
                redirects::on_same_host(&address),
            )),
            Found::Directory if rules.headers(visit).lists_directory() => Some(Decision::Listing),
            Found::Directory | Found::Nothing => None,
        };
        let rule = rules.redirects.find(visit, own.is_some());
        let rule = match (rule, &own) {
            (None, Some(Decision::File(_, file))) => rules.hiding(file, visit.host),
            (rule, _) => rule,
        };
        let is_forced =
            rule.is_some() && (own.is_some() || rule == rules.redirects.find(visit, true));
        let basis = if is_forced {
            Basis::Forced
        } else {
            Basis::Fallback
        };
        let status = match (rule, own) {
            (None, Some(own)) => return Ok((own, Basis::Content)),
            (None, None) => StatusCode::NOT_FOUND,
            (Some(Target { status, to }), _) if status.is_redirection() => {
                return Ok((Decision::Redirect(status, to), basis));
            }
            (Some(Target { status, to }), _) => match self
                .page(&local_path(&to, visit.host).unwrap_or_default())
                .await
            {
                Ok(Some(file)) => return Ok((Decision::File(status, file), basis)),
                Ok(None) | Err(IpfsError::Denied { .. }) if !status.is_success() => status,
                Ok(None) => StatusCode::NOT_FOUND,
                Err(error) => return Err(error),
            },
        };
        let page = self.error_page(visit.path).await?;
        Ok((
            page.map_or(Decision::Error(status), |file| Decision::File(status, file)),
            basis,
        ))
    }

    /// Returns the error page in the nearest directory above a path.
    async fn error_page(&self, path: &str) -> Result<Option<String>, IpfsError> {
        let ends = Vec::from_iter(path.match_indices('/').skip(1).take(ERROR_PAGE_DEPTH_MAX));
        let near = Vec::from_iter(
            ends.iter()
                .rev()
                .map(|(end, _)| format!("{}/404.html", &path[..*end])),
        );
        for page in near.into_iter().chain(ERROR_PAGES.map(str::to_owned)) {
            match self.file(page).await {
                Ok(None) | Err(IpfsError::Denied { .. }) => {}
                found => return found,
            }
        }
        Ok(None)
    }

    /// Returns the first path that a rule shows, and that has no file.
    pub(super) async fn first_missing(
        &self,
        rules: &Rules,
        limit: usize,
    ) -> Result<Option<String>, IpfsError> {
        for to in rules.redirects.shown_paths().into_iter().take(limit) {
            if self
                .page(&local_path(to, "").unwrap_or_default())
                .await?
                .is_none()
            {
                return Ok(Some(to.to_owned()));
            }
        }
        Ok(None)
    }

    /// Returns the first path of a rule whose redirects never end.
    pub(super) async fn first_loop(
        &self,
        rules: &Rules,
        host: &str,
        limit: usize,
    ) -> Result<Option<String>, IpfsError> {
        for path in Vec::from_iter(rules.redirects.redirected_paths().take(limit)) {
            match self.follow(rules, host, &path).await {
                Ok(Decision::Error(StatusCode::LOOP_DETECTED)) => return Ok(Some(path)),
                Ok(_) | Err(IpfsError::Denied { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Follows the redirects of a path within the website, and returns the last response.
    pub(super) async fn follow(
        &self,
        rules: &Rules,
        host: &str,
        path: &str,
    ) -> Result<Decision, IpfsError> {
        let mut path = path.to_owned();
        // Browsers give up after this number of redirects.
        for _ in 0..20 {
            let (decision, _) = self.decide(rules, Visit::new(host, &path)).await?;
            let Decision::Redirect(_, to) = &decision else {
                return Ok(decision);
            };
            let Some(next) = local_path(to, host) else {
                return Ok(decision);
            };
            path = next;
        }
        Ok(Decision::Error(StatusCode::LOOP_DETECTED))
    }
}
