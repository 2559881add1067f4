//! `site`: publishes, lists, rolls back and removes websites.

mod text;

use std::{
    num::NonZeroU64,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Args, Subcommand};

use futures::TryFutureExt;
use ipfs_cluster_ctl::client::{
    Consistency, EntryContent, Error,
    upload::{UploadGoal, UploadJob},
};
use ipfs_cluster_protocol::{
    api::{
        add::AddParams,
        copies::CopiesGoal,
        pin::{Pin, PinOptions},
        site::{
            PREVIEW_LIFETIME, PreviewInfo, SetSiteRequest, SiteInfo, VERSION_PAGE_MAX, VersionInfo,
            parse_host, parse_preview_lifetime, parse_preview_name, split_name,
        },
    },
    id::Cid,
    limits::VERSIONS_PER_SITE_MAX,
    records::folder::check_message,
    site::{Preview, target_root},
    trash::Removal,
    units::format_size,
};

pub(super) use self::text::marked_target;
use self::text::{SiteTable, VersionTable, print_problems};
use super::{
    CommandContext,
    claims::weaker_options,
    flags::optional_duration,
    ignore::IgnoreRules,
    tree::{UploadTree, WalkOptions, note_omitted},
    upload::{UploadDisplay, with_unpin_hint},
};
use crate::{
    args::help,
    exit::{CommandError, ExitReason},
    output::{advice::shell_word, format_time, table::printable},
};

/// Directories into which site generators write.
const OUTPUT_DIRECTORIES: [&str; 5] = ["dist", "build", "_site", "out", "public"];

const NO_INDEX_HINT: &str = "build the site first, or ask for a list of the files with \"Directory-Listing: on\" in _headers";

/// Files with the rules of a site.
const RULE_FILES: [&str; 2] = ["_headers", "_redirects"];

#[derive(Debug, Subcommand)]
pub(crate) enum SiteArgs {
    /// Upload a directory, serve it under a domain, and print the URL
    ///
    /// The site switches after the new version has its copies. Without --keep, earlier
    /// versions stay pinned.
    Deploy(DeployArgs),
    /// Serve pinned content under a domain
    Set {
        /// Serve the content under this domain, such as example.org
        host: String,
        /// Serve this pin, CID, /ipfs/CID/PATH, or the content of a key or another domain: /ipns/NAME
        target: String,
        #[command(flatten)]
        switch: SwitchFlags,
    },
    /// List the sites with their content, their health and their previews
    Ls,
    /// List the versions of a site, the newest first
    History {
        /// List the versions of the site with this domain
        host: String,
    },
    /// Serve an earlier version again
    Rollback {
        /// Change the site with this domain
        host: String,
        /// Serve the version with this number or CID [default: the one before the live version]
        #[arg(id = "site_version", value_name = "VERSION")]
        version: Option<String>,
        /// Switch without checking the content
        #[arg(short, long)]
        force: bool,
    },
    /// Stop serving a domain; without --unpin, the content stays pinned
    Rm {
        /// Remove the site with this domain
        host: String,
        /// Unpin the versions that nothing else needs
        #[arg(long)]
        unpin: bool,
        /// Remove only the preview with this name, and its content
        #[arg(long, value_name = "NAME", value_parser = parse_preview_name, conflicts_with = "unpin")]
        preview: Option<String>,
    },
}

/// Arguments of `site deploy`.
#[derive(Debug, Args)]
pub(crate) struct DeployArgs {
    /// Upload this directory, which contains index.html
    directory: PathBuf,
    /// Serve the directory under this domain, such as example.org
    host: String,
    /// Store this many copies; -1 for one copy on each peer, 0 for the configured default
    #[arg(
        long,
        value_name = "N",
        default_value_t = 0,
        hide_default_value = true,
        allow_negative_numbers = true
    )]
    replication: i32,
    /// Include hidden files; .well-known is always included
    #[arg(short = 'H', long)]
    hidden: bool,
    /// Ignore entries of directories by name, like .gitignore; can be repeated
    #[arg(long, value_name = "RULE")]
    ignore: Vec<String>,
    /// Upload the files that symbolic links point to
    #[arg(long)]
    dereference_symlinks: bool,
    /// Serve the directory at NAME.preview.HOST, and leave the site unchanged
    #[arg(long, value_name = "NAME", value_parser = parse_preview_name, conflicts_with_all = ["keep", "message"])]
    preview: Option<String>,
    /// Remove the preview after this time, at most 90d [default: 7d]
    #[arg(long, value_name = "DURATION", value_parser = parse_preview_lifetime, requires = "preview")]
    expire_in: Option<Duration>,
    #[command(flatten)]
    switch: SwitchFlags,
}

/// Conditions for the switch to new content.
#[derive(Debug, Args)]
pub(crate) struct SwitchFlags {
    /// Switch without checking the content and without waiting for copies
    #[arg(short, long)]
    force: bool,
    /// Stop waiting for the copies after this time; 0 to wait forever
    #[arg(long, default_value = "10m")]
    wait_timeout: String,
    /// Keep this many versions, including the new one, and unpin older ones [default: all]
    #[arg(long, value_name = "N", value_parser = parse_keep)]
    keep: Option<NonZeroU64>,
    /// Describe the version with this text
    #[arg(short, long, value_parser = parse_message)]
    message: Option<String>,
}

fn parse_message(text: &str) -> Result<String, String> {
    check_message(text).map(|()| text.to_owned())
}

fn parse_keep(text: &str) -> Result<NonZeroU64, &'static str> {
    text.parse()
        .map_err(|_| "use 1 or more, because the new version counts")
}

impl SwitchFlags {
    fn timeout(&self) -> Result<Option<Duration>, CommandError> {
        optional_duration("parsing wait-timeout", &self.wait_timeout)
    }
}

/// Reads all pages of a history.
pub(super) async fn all_versions<F: Future<Output = Result<Vec<VersionInfo>, Error>>>(
    page_before: impl Fn(u64) -> F,
) -> Result<Vec<VersionInfo>, Error> {
    let mut versions = Vec::<VersionInfo>::new();
    loop {
        let page = page_before(versions.last().map_or(u64::MAX, |oldest| oldest.number)).await?;
        let is_last = page.len() < VERSION_PAGE_MAX;
        versions.extend(page);
        if is_last || versions.len() as u64 >= VERSIONS_PER_SITE_MAX {
            return Ok(versions);
        }
    }
}

fn host_argument(text: &str) -> Result<String, CommandError> {
    parse_host(text).map_err(|e| CommandError::local("parsing host", e))
}

fn unreadable(path: &Path, cause: impl std::fmt::Display) -> CommandError {
    CommandError::local("reading site", format!("{}: {cause}", path.display()))
}

/// Warns of rules that their author expects to apply.
fn warn_of_ignored_rules(directory: &Path) {
    for name in RULE_FILES
        .into_iter()
        .filter(|name| !directory.join(name).is_file())
    {
        let mistaken = [
            directory.join(format!("{name}.txt")),
            directory.join("..").join(name),
        ];
        if let Some(path) = mistaken.iter().find(|path| path.is_file()) {
            eprintln!(
                "warning: {} has no effect; the file must be {}",
                path.display(),
                directory.join(name).display()
            );
        }
    }
    for path in [
        directory.join("netlify.toml"),
        directory.join("../netlify.toml"),
    ] {
        if std::fs::read_to_string(&path)
            .is_ok_and(|text| text.contains("[[headers]]") || text.contains("[[redirects]]"))
        {
            eprintln!(
                "warning: the rules in {} have no effect; move them to _headers and _redirects",
                path.display()
            );
        }
    }
}

impl DeployArgs {
    fn read_files(&self) -> Result<UploadTree, CommandError> {
        let directory = &self.directory;
        if !directory.is_dir() {
            let hint = "name the directory first: `ipfs-cluster-ctl site deploy DIRECTORY HOST`";
            return Err(unreadable(directory, "no such directory").with_hint(hint));
        }
        let has_index = |directory: &Path| directory.join("index.html").is_file();
        let below = OUTPUT_DIRECTORIES.map(|name| directory.join(name));
        let built = below.iter().find(|below| has_index(below));
        // The peer checks whether the rules lead to a front page.
        let has_rules = RULE_FILES.iter().any(|name| directory.join(name).is_file());
        if !self.switch.force && !has_index(directory) && (built.is_some() || !has_rules) {
            let hint = match built {
                Some(below) => format!("deploy {}, which has an index.html", below.display()),
                None => NO_INDEX_HINT.into(),
            };
            return Err(unreadable(directory, "index.html is missing").with_hint(hint));
        }
        warn_of_ignored_rules(directory);
        let ignored = IgnoreRules::read(None, &self.ignore, |text| eprintln!("{text}"));
        let walk = WalkOptions {
            recursive: true,
            hidden: self.hidden,
            visible: &[".well-known"],
            ignored: ignored.map_err(|e| CommandError::local("reading ignore rules", e))?,
            absolute: false,
            dereference_args: true,
            dereference_symlinks: self.dereference_symlinks,
            empty_dirs: true,
            attributes: false,
            stdin_name: String::new(),
        };
        let mut tree = UploadTree::default();
        walk.add_path(directory, &mut tree)
            .map_err(|e| unreadable(directory, e))?;
        // Following a link without the flag could publish private files.
        let mut entries = tree.uploads.iter().map(|exact| &exact.entry);
        if let Some(link) = entries.find(|entry| matches!(entry.content, EntryContent::Symlink(_)))
        {
            let error = unreadable(
                Path::new(&link.name),
                "gateways do not follow symbolic links",
            );
            return Err(error.with_hint("use --dereference-symlinks or --ignore"));
        }
        note_omitted(std::slice::from_ref(&tree));
        Ok(tree)
    }
}

impl CommandContext {
    pub(super) async fn site(&self, command: Option<SiteArgs>) -> Result<ExitReason, CommandError> {
        match command {
            None => return Ok(help(&["site"])),
            Some(SiteArgs::Deploy(args)) => self.deploy(&args).await.map_err(with_unpin_hint)?,
            Some(SiteArgs::Set {
                host,
                target,
                switch,
            }) => {
                let host = host_argument(&host)?;
                let upload = format!(
                    "upload the directory: `ipfs-cluster-ctl site deploy {} {host}`",
                    shell_word(&target)
                );
                let hint = Path::new(&target).is_dir().then_some(upload);
                let target = self.target(&target, hint).await?;
                self.print_switch(&self.switch_site(&host, target, &switch).await?)?;
            }
            Some(SiteArgs::Ls) => self.print(self.client.sites().await.map(SiteTable))?,
            Some(SiteArgs::History { host }) => self.site_history(&host_argument(&host)?).await?,
            Some(SiteArgs::Rollback {
                host,
                version,
                force,
            }) => {
                let host = host_argument(&host)?;
                let site = self.client.roll_back_site(&host, version.as_deref(), force);
                self.print_switch(&site.await?)?;
            }
            Some(SiteArgs::Rm {
                host,
                preview,
                unpin,
                ..
            }) => {
                let host = host_argument(&host)?;
                self.remove_site(&host, preview.as_deref(), unpin).await?;
                if preview.is_none() {
                    let content = match unpin {
                        true => {
                            "its versions are unpinned, but content that also has a pin, a name or another site stays"
                        }
                        false => {
                            "its versions stay as ordinary pins, and its previews are unpinned"
                        }
                    };
                    eprintln!("the site is removed; {content}");
                    self.warn_of_aliases(&host).await;
                }
                self.encoding.print_removed(&preview.unwrap_or(host))?;
            }
        }
        Ok(ExitReason::Success)
    }

    /// Names the sites that showed the content of a removed one.
    async fn warn_of_aliases(&self, removed: &str) {
        // The removal has succeeded, so an error must not fail the command.
        for site in self.client.sites().await.unwrap_or_default() {
            if split_name(&site.target).is_some_and(|(name, _)| name == removed) {
                let host = printable(&site.host);
                eprintln!(
                    "warning: {host} follows {removed}; remove it, too, or run `ipfs-cluster-ctl site set {host} TARGET`"
                );
            }
        }
    }

    async fn site_history(&self, host: &str) -> Result<(), CommandError> {
        self.print(
            all_versions(|before| self.client.site_history(host, before, VERSION_PAGE_MAX))
                .await
                .map(VersionTable),
        )
    }

    async fn deploy(&self, args: &DeployArgs) -> Result<(), CommandError> {
        let tree = args.read_files()?;
        let host = host_argument(&args.host)?;
        args.switch.timeout()?;
        let (keep, message) = (args.switch.keep, args.switch.message.as_deref());
        self.client.check_site_options(&host, keep, message).await?;
        if args.preview.is_some() {
            self.require_site(&host).await?;
        }
        let mut display = UploadDisplay::new(tree.bytes);
        let params = AddParams {
            options: PinOptions {
                name: host.clone(),
                replication_factor_min: args.replication,
                replication_factor_max: args.replication,
                ..PinOptions::default()
            },
            recursive: true,
            hidden: true,
            cid_version: 1,
            raw_leaves: true,
            progress: !display.bar.is_hidden(),
            ..AddParams::default()
        };
        let job = UploadJob::new(tree.uploads, params, UploadGoal::Site(host.clone()));
        let root = self
            .client
            .upload(job, &mut |event| display.show(&event))
            .await?
            .root;
        display.bar.finish_and_clear();
        if display.is_incomplete && !args.switch.force {
            let text = "files changed during the upload; the site is unchanged";
            let hint = "repeat the command after the build has ended, or leave them out with --ignore NAME";
            return Err(unreadable(&args.directory, text).with_hint(hint));
        }
        eprintln!("uploaded {} as {root}", format_size(tree.bytes));
        let Some(name) = &args.preview else {
            let target = format!("/ipfs/{root}");
            let former = self.live_pin(&host).await.filter(|_| args.replication == 0);
            let site = self.switch_site(&host, target, &args.switch).await?;
            self.confirm_pin(&host, root, &args.switch).await?;
            if let Some(former) = former
                && let Ok(pin) = self
                    .client
                    .allocation_with(root, Consistency::Linearizable)
                    .await
                && let Some(weaker) = weaker_options(&pin, &former)
                // The operator decides on the copies of a tenant.
                && !self.is_tenant().await
            {
                eprintln!(
                    "warning: the new version has {}, because a deployment inherits no options; restore them with `ipfs-cluster-ctl pin set {root}`",
                    printable(&weaker)
                );
            }
            return self.print_switch(&site);
        };
        let preview = self.switch_preview(&host, name, root, args).await?;
        self.confirm_pin(&preview.host, root, &args.switch).await?;
        eprintln!(
            "the preview ends at {}; {host} is unchanged",
            format_time(preview.expires_at.whole_seconds())
        );
        print_problems(&preview.host, &preview.health);
        self.encoding.print(&preview)
    }

    /// Returns the pin that a site serves. It only serves a warning, so errors are ignored.
    async fn live_pin(&self, host: &str) -> Option<Pin> {
        let root = target_root(&self.client.site(host).await.ok()?.target)?;
        self.client.allocation(root).await.ok()
    }

    /// Fails if a forced switch has found no upload to take over, as after the refusal of the same content.
    async fn confirm_pin(
        &self,
        host: &str,
        root: Cid,
        flags: &SwitchFlags,
    ) -> Result<(), CommandError> {
        if !flags.force {
            return Ok(());
        }
        match self.client.allocation_with(root, Consistency::Linearizable).await {
            Ok(pin) if pin.expire_at.timestamp().is_none() => Ok(()),
            Err(error) if error.status() != 404 => Err(error.into()),
            _ => Err(CommandError::local(
                "deploying",
                format!("{host} has switched to {root}, which has no lasting pin; another command has ended the upload, or replaced the version"),
            )
            .with_hint("check `ipfs-cluster-ctl site ls`, and repeat the command if the site still has this CID")),
        }
    }

    async fn switch_preview(
        &self,
        host: &str,
        name: &str,
        root: Cid,
        args: &DeployArgs,
    ) -> Result<PreviewInfo, CommandError> {
        let (target, force) = (format!("/ipfs/{root}"), args.switch.force);
        if !force {
            self.wait_for_content(root, args.switch.timeout()?).await?;
        }
        let (request, lifetime) = (
            SetSiteRequest { target, force },
            args.expire_in.unwrap_or(PREVIEW_LIFETIME),
        );
        let removes = async || {
            let mut previews = self.client.site(host).await?.previews.into_iter();
            Ok(previews.any(|old| old.name == name && old.target != request.target))
        };
        let set = self.client.set_preview(host, name, &request, lifetime);
        let owner = self.owner_of_site(host).await?;
        owner.removing(Removal::Keep, removes, set).await
    }

    /// Returns the context for the undo of a change of a site.
    async fn owner_of_site(&self, host: &str) -> Result<Self, Error> {
        let site = match self.client.site(host).await {
            // The change reports these itself.
            Err(Error::Api { code: ..500, .. }) => None,
            found => Some(found?),
        };
        Ok(self
            .of_owner(site.and_then(|site| site.tenant).as_deref())
            .await)
    }

    async fn remove_site(
        &self,
        host: &str,
        preview: Option<&str>,
        unpin: bool,
    ) -> Result<(), CommandError> {
        let removes = async || {
            let previews = self.client.site(host).await?.previews;
            Ok(match preview {
                Some(name) => previews.iter().any(|preview| preview.name == name),
                None => unpin || !previews.is_empty() || Preview::may_have_host(host),
            })
        };
        let removal = async {
            match preview {
                Some(name) => self.client.remove_preview(host, name).await,
                None if unpin => self.client.remove_and_unpin_site(host).await,
                None => self.client.remove_site(host).await,
            }
        };
        self.owner_of_site(host)
            .await?
            .removing(Removal::Site, removes, removal)
            .await
    }

    /// Fails before the upload of a preview that the peer would refuse.
    async fn require_site(&self, host: &str) -> Result<(), CommandError> {
        let (cause, hint) = match self.client.site(host).await {
            Err(error) if error.is_unsupported() => (
                "the peer is too old for previews".to_owned(),
                "upgrade the peers",
            ),
            Err(error) if error.status() == 404 => (
                format!("site {host} does not exist"),
                "deploy once without --preview",
            ),
            found => return Ok(found.map(drop)?),
        };
        Err(CommandError::local("deploying the preview", cause).with_hint(hint))
    }

    async fn switch_site(
        &self,
        host: &str,
        target: String,
        flags: &SwitchFlags,
    ) -> Result<SiteInfo, CommandError> {
        let force = flags.force;
        if let Some(root) = target_root(&target).filter(|_| !force) {
            let waited = self.wait_for_content(root, flags.timeout()?).await;
            waited.inspect_err(|_| {
                eprintln!("{host} is unchanged; see `ipfs-cluster-ctl pin explain {root}`")
            })?;
        }
        let request = SetSiteRequest { target, force };
        let switch =
            self.client
                .set_site_version(host, &request, flags.keep, flags.message.as_deref());
        Ok(match flags.keep {
            None => switch.await?,
            Some(keep) => {
                let removes = async || {
                    let site = self.client.site(host).await?;
                    Ok(site.versions + u64::from(site.target != request.target) > keep.get())
                };
                let switch =
                    switch.inspect_ok(|site| eprintln!("versions kept: {}", site.versions));
                self.owner_of_site(host)
                    .await?
                    .removing(Removal::Keep, removes, switch)
                    .await?
            }
        })
    }

    fn print_switch(&self, site: &SiteInfo) -> Result<(), CommandError> {
        let host = printable(&site.host);
        if let Some(version) = site.version {
            eprintln!("version {version} is live");
        }
        if let Some(previous) = &site.previous {
            eprintln!("previous version: {}", printable(previous));
        }
        if site.url.is_none() {
            eprintln!(
                "warning: this peer has no gateway; set \
                 ipfs_connector.embedded.gateway_listen_multiaddress on the peers that serve {host}"
            );
        }
        print_problems(&site.host, &site.health);
        self.encoding.print(site)
    }

    /// Waits until the content of a site has its minimum number of copies.
    async fn wait_for_content(
        &self,
        cid: Cid,
        timeout: Option<Duration>,
    ) -> Result<(), CommandError> {
        match self
            .client
            .allocation_with(cid, Consistency::Linearizable)
            .await
        {
            // The peer refuses the site and names the next step.
            Err(Error::Api { code: 404, .. }) => return Ok(()),
            pin => drop(pin?),
        }
        match self
            .wait_for_copies(cid, CopiesGoal::Minimum, timeout)
            .await?
            .copies
        {
            1 => eprintln!("stored on 1 peer"),
            copies => eprintln!("stored on {copies} peers"),
        }
        Ok(())
    }
}
