//! `site`: publishes, lists, rolls back and removes websites.

mod deploy;
mod text;

use std::{num::NonZeroU64, path::Path, time::Duration};

use clap::{Args, Subcommand};

use futures::TryFutureExt;
use ipfs_cluster_ctl::client::{Consistency, Error};
use ipfs_cluster_protocol::{
    api::{
        copies::CopiesGoal,
        site::{
            SetSiteRequest, SiteInfo, VERSION_PAGE_MAX, VersionInfo, parse_host,
            parse_preview_name, split_name,
        },
    },
    id::Cid,
    limits::VERSIONS_PER_SITE_MAX,
    records::folder::check_message,
    site::{Preview, target_root},
    trash::Removal,
};

pub(super) use self::text::marked_target;
use self::{
    deploy::DeployArgs,
    text::{SiteTable, VersionTable, print_problems},
};
use super::{CommandContext, flags::optional_duration, upload::with_unpin_hint};
use crate::{
    args::help,
    exit::{CommandError, ExitReason},
    output::{advice::shell_word, table::printable},
};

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
