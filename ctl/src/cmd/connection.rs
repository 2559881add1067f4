//! `connection`: saves the flags that select a peer and log in.
//!
//! **Invariant:** the saved credentials go only to the saved host.

use std::{
    env, fs,
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use clap::Subcommand;
use ipfs_cluster_ctl::files::partial_file::{PARTIAL_SUFFIX, sync_parent, with_suffix};
use ipfs_cluster_protocol::api::input::decode_file;
use serde::{Deserialize, Serialize};

use super::{connect, read_input};
use crate::{
    args::{Global, help},
    exit::{CommandError, ExitReason},
    output::{Encoding, Text, table::printable},
};

/// Maximum size of the file in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Subcommand)]
pub(crate) enum ConnectionArgs {
    /// Check the host and the login of this command, and use them for later commands without --host
    ///
    /// The variables IPFS_CLUSTER_TOKEN, CLUSTER_CREDENTIALS and CLUSTER_SECRET keep the login out of the history of the shell.
    #[allow(clippy::doc_markdown, reason = "the comment is a help text")]
    Save,
    /// Show the saved host, without its login
    Show,
    /// Forget the saved connection
    Rm,
}

/// Content of the file, with the names of the flags.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
struct Saved {
    host: String,
    secret: String,
    basic_auth: String,
    token: String,
    https: bool,
    force_http: bool,
    no_check_certificate: bool,
    /// Value of `SSL_CERT_FILE`, which a job of cron would lack.
    certificate_file: Option<PathBuf>,
}

/// Description of a connection without its secrets.
#[derive(Debug, Serialize)]
struct Shown {
    host: String,
    login: &'static str,
    file: PathBuf,
}

impl Text for Shown {
    fn text(&self) -> String {
        let Self { host, login, file } = self;
        format!(
            "host:  {}\nlogin: {login}\nfile:  {}\n",
            printable(host),
            file.display()
        )
    }
}

/// Returns `None` if the user has no home directory.
fn file() -> Option<PathBuf> {
    let variable = |name| {
        env::var_os(name)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    };
    let directory = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
    Some(directory?.join("ipfs-cluster/connection.json"))
}

fn certificate_variable() -> Option<PathBuf> {
    std::path::absolute(env::var_os("SSL_CERT_FILE")?).ok()
}

impl Saved {
    fn read(path: &Path) -> Result<Option<Self>, CommandError> {
        if !path.exists() {
            return Ok(None);
        }
        let action = "reading the saved connection";
        let saved =
            serde_json::from_slice(&decode_file(&read_input(action, path, FILE_BYTES_MAX)?));
        saved.map(Some).map_err(|error| {
            CommandError::local(action, format!("{}: {error}", path.display()))
                .with_hint("save it again with --host, or run `ipfs-cluster-ctl connection rm`")
        })
    }

    /// Replaces the file at once. Only its owner can read it.
    fn write(&self, path: &Path) -> io::Result<()> {
        let (directory, partial) = (
            path.parent().unwrap_or(path),
            with_suffix(path, PARTIAL_SUFFIX),
        );
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)?;
        // A file of an interrupted run would keep its permissions.
        let _ = fs::remove_file(&partial);
        let mut file = fs::File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&partial)?;
        file.write_all(&serde_json::to_vec_pretty(self)?)?;
        file.sync_all()?;
        fs::rename(partial, path)?;
        sync_parent(path)
    }

    fn describe(self, file: PathBuf) -> Shown {
        let logins = [
            (&self.token, "token"),
            (&self.basic_auth, "password"),
            (&self.secret, "cluster secret"),
        ];
        let login = logins.iter().find(|(value, _)| !value.is_empty());
        Shown {
            login: login.map_or("none", |(_, kind)| kind),
            host: self.host,
            file,
        }
    }
}

/// Completes the flags from the saved connection, unless they select a host. A login in the flags replaces the saved one.
pub(super) fn apply_saved(global: &mut Global) -> Result<(), CommandError> {
    let Some(path) = file().filter(|_| !global.has_host) else {
        return Ok(());
    };
    let Some(saved) = Saved::read(&path)? else {
        return Ok(());
    };
    if global.token.is_empty() && global.basic_auth.is_empty() {
        (global.token, global.basic_auth) = (saved.token, saved.basic_auth);
    }
    if global.secret.is_empty()
        && env::var_os(connect::SECRET_VARIABLE).is_none_or(|value| value.is_empty())
    {
        global.secret = saved.secret;
    }
    global.certificate_file = saved
        .certificate_file
        .filter(|_| certificate_variable().is_none());
    global.host = saved.host;
    global.https |= saved.https;
    global.force_http |= saved.force_http;
    global.no_check_certificate |= saved.no_check_certificate;
    Ok(())
}

pub(super) async fn run(
    command: Option<ConnectionArgs>,
    global: Global,
    encoding: Encoding,
) -> Result<ExitReason, CommandError> {
    let Some(command) = command else {
        return Ok(help(&["connection"]));
    };
    let action = "using the saved connection";
    let path = file().ok_or_else(|| {
        CommandError::local(action, "the user has no home directory")
            .with_hint("set HOME or XDG_CONFIG_HOME")
    })?;
    let failed =
        |error: io::Error| CommandError::local(action, format!("{}: {error}", path.display()));
    let saved = match command {
        ConnectionArgs::Save => {
            let saved = checked(global).await?;
            saved.write(&path).map_err(failed)?;
            saved
        }
        ConnectionArgs::Show => Saved::read(&path)?.ok_or_else(|| {
            CommandError::local(action, "none is saved")
                .with_hint("run `ipfs-cluster-ctl connection save --host HOST`")
        })?,
        ConnectionArgs::Rm => {
            match fs::remove_file(&path) {
                Ok(()) => encoding.print_removed(&path.to_string_lossy())?,
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
                Err(_) => encoding.print_line(serde_json::json!({ "removed": null }))?,
            }
            return Ok(ExitReason::Success);
        }
    };
    encoding.print(&saved.describe(path))?;
    Ok(ExitReason::Success)
}

/// Returns the connection of the flags if the peer accepts it.
async fn checked(mut global: Global) -> Result<Saved, CommandError> {
    if global.tenant.is_some() {
        let error = CommandError::local("saving the connection", "--tenant is not saved");
        return Err(error.with_hint("save a token of the tenant instead"));
    }
    // A new login is for the saved host.
    apply_saved(&mut global)?;
    let connection = connect::open(&global).await?;
    match connection.client.version().await {
        // The login is valid, and has limits.
        Err(error) if error.status() == 403 => {}
        version => drop(version?),
    }
    Ok(Saved {
        secret: connection.secret.map(hex::encode).unwrap_or_default(),
        host: global.host,
        basic_auth: global.basic_auth,
        token: global.token,
        https: global.https,
        force_http: global.force_http,
        no_check_certificate: global.no_check_certificate,
        certificate_file: certificate_variable().or(global.certificate_file),
    })
}
