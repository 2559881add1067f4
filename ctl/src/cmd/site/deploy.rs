//! `site deploy`: uploads a directory, and serves it as a site or as a preview.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use ipfs_cluster_ctl::client::{
    Consistency, EntryContent,
    upload::{UploadGoal, UploadJob},
};
use ipfs_cluster_protocol::{
    api::{
        add::AddParams,
        pin::{Pin, PinOptions},
        site::{
            PREVIEW_LIFETIME, PreviewInfo, SetSiteRequest, parse_preview_lifetime,
            parse_preview_name,
        },
    },
    id::Cid,
    site::target_root,
    trash::Removal,
    units::format_size,
};

use super::{SwitchFlags, host_argument, text::print_problems};
use crate::{
    cmd::{
        CommandContext,
        claims::weaker_options,
        ignore::IgnoreRules,
        tree::{UploadTree, WalkOptions, note_omitted},
        upload::UploadDisplay,
    },
    exit::CommandError,
    output::{format_time, table::printable},
};

/// Directories into which site generators write.
const OUTPUT_DIRECTORIES: [&str; 5] = ["dist", "build", "_site", "out", "public"];

const NO_INDEX_HINT: &str = "build the site first, or ask for a list of the files with \"Directory-Listing: on\" in _headers";

/// Files with the rules of a site.
const RULE_FILES: [&str; 2] = ["_headers", "_redirects"];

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
    pub(super) async fn deploy(&self, args: &DeployArgs) -> Result<(), CommandError> {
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
}
