//! Creates the client from the global flags.

use std::{net::IpAddr, sync::Arc};

use ipfs_cluster_ctl::client::{
    CertificateCheck, Client, Credentials, Options, SocketConnector, Target, resolve,
};

use ipfs_cluster_protocol::api::input::{clean_value, unquote};

use crate::{args::Global, exit::CommandError};

/// Variable with the secret of the cluster, which peers read, too.
pub(super) const SECRET_VARIABLE: &str = "CLUSTER_SECRET";

pub(super) struct Connection {
    pub(super) client: Client,
    /// URL of the web console, if known.
    pub(super) console: Option<String>,
    /// Secret of the cluster, from the flag or the variable.
    pub(super) secret: Option<[u8; 32]>,
}

pub(super) async fn open(global: &Global) -> Result<Connection, CommandError> {
    let targets = Target::parse_list(&global.host)
        .map_err(|e| CommandError::local("parsing host", &e).with_next_step(e.hint()))?;
    let targets = resolve(targets).await;
    let targets = targets.map_err(|e| CommandError::local("resolving host", e))?;
    let secret = secret(&secret_text(&global.secret, &targets));
    let secret = secret.map_err(|text| CommandError::local("parsing secret", text))?;
    let uses_tls = uses_tls(global);
    for target in unprotected_targets(global, uses_tls, &targets) {
        eprintln!("warning: sending the credentials to {target} without encryption");
    }
    let options = Options {
        credentials: credentials(&global.basic_auth),
        token: Some(clean_value(&global.token).to_owned()).filter(|token| !token.is_empty()),
        timeout: Some(global.timeout).filter(|timeout| !timeout.is_zero()),
        traffic_log: global
            .debug
            .then(|| Arc::new(|text: &str| eprintln!("{text}")) as _),
    };
    let mut sockets = SocketConnector::new(secret);
    if let Some(path) = &global.certificate_file {
        sockets = sockets.with_certificate_file(path.clone());
    }
    if global.no_check_certificate {
        sockets = sockets.with_certificate_check(CertificateCheck::AnyCertificate);
    }
    if uses_tls {
        sockets = sockets.with_tls();
        let is_affected = |target: &Target| matches!(target, Target::Tcp { tls: None, .. });
        if !global.https && targets.iter().any(is_affected) {
            eprintln!(
                "using HTTPS to protect the credentials; --force-http sends them without HTTPS"
            );
        }
    }
    let console = console_url(&targets, uses_tls);
    let client = Client::with_connector(Arc::new(sockets), targets, options)?;
    Ok(Connection {
        client,
        console,
        secret,
    })
}

/// Returns the URL of the web console. Of several targets, the first one may be down.
fn console_url(targets: &[Target], uses_tls: bool) -> Option<String> {
    let [target @ Target::Tcp { tls, .. }] = targets else {
        return None;
    };
    let scheme = match tls.unwrap_or(uses_tls) {
        true => "https",
        false => "http",
    };
    Some(format!("{scheme}://{target}/console"))
}

fn credentials(basic_auth: &str) -> Option<Credentials> {
    // Passwords can contain spaces, but no line ends.
    let basic_auth = unquote(basic_auth.trim_matches(['\r', '\n']));
    let (user, password) = basic_auth.split_once(':').unwrap_or((basic_auth, ""));
    (!basic_auth.is_empty()).then(|| Credentials {
        user: user.to_owned(),
        password: password.to_owned(),
    })
}

fn has_credentials(global: &Global) -> bool {
    !(global.basic_auth.is_empty() && global.token.is_empty())
}

/// Returns whether TCP addresses without a scheme use TLS. Credentials require TLS, unless
/// `--force-http` is set.
fn uses_tls(global: &Global) -> bool {
    global.https || has_credentials(global) && !global.force_http
}

/// Returns the other machines that receive credentials without encryption.
fn unprotected_targets<'a>(
    global: &Global,
    uses_tls: bool,
    targets: &'a [Target],
) -> impl Iterator<Item = &'a Target> + use<'a> {
    let has_credentials = has_credentials(global);
    targets.iter().filter(move |target| match target {
        Target::Tcp { host, tls, .. } => {
            has_credentials && !tls.unwrap_or(uses_tls) && !is_this_machine(host)
        }
        _ => false,
    })
}

pub(super) fn is_this_machine(host: &str) -> bool {
    let is_loopback = |ip: IpAddr| ip.is_loopback();
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(is_loopback)
}

/// Returns the secret of the flag or the variable. Only connections between peers use the variable,
/// so an invalid value does not affect the others.
fn secret_text(flag: &str, targets: &[Target]) -> String {
    let needs_secret = |target: &Target| matches!(target, Target::Libp2p { .. });
    if flag.is_empty() && targets.iter().any(needs_secret) {
        return std::env::var(SECRET_VARIABLE).unwrap_or_default();
    }
    flag.to_owned()
}

fn secret(text: &str) -> Result<Option<[u8; 32]>, &'static str> {
    let text = clean_value(text);
    if text.is_empty() {
        return Ok(None);
    }
    let bytes = hex::decode(text).map_err(|_| "--secret: use hex digits")?;
    let bytes = bytes
        .try_into()
        .map_err(|_| "--secret: use 64 hex digits")?;
    Ok(Some(bytes))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::Args;

    #[test]
    fn copied_secrets_are_accepted() {
        let digits = "0f".repeat(32);
        for text in [format!("\"{digits}\""), format!(" {digits}\r\n")] {
            assert_eq!(secret(&text), Ok(Some([15; 32])), "{text:?}");
        }
        let login = credentials("'user:p w '\n").unwrap();
        assert_eq!(
            (login.user.as_str(), login.password.as_str()),
            ("user", "p w ")
        );
    }

    #[test]
    fn console_url_needs_one_tcp_address() {
        for (hosts, uses_tls, url) in [
            ("127.0.0.1", false, Some("http://127.0.0.1:9094/console")),
            ("[::1]:80", true, Some("https://[::1]:80/console")),
            ("http://a.b", true, Some("http://a.b:9094/console")),
            ("127.0.0.1,127.0.0.2", false, None),
            ("/unix/run/api.sock", false, None),
        ] {
            let targets = Target::parse_list(hosts).unwrap();
            assert_eq!(console_url(&targets, uses_tls).as_deref(), url, "{hosts}");
        }
    }

    #[test]
    fn only_other_machines_without_tls_are_unprotected() {
        for (flags, host, unprotected) in [
            ("--basic-auth=u:p", "http://192.0.2.1", true),
            ("--token=t", "http://192.0.2.1", true),
            ("--token=t -f", "192.0.2.1", true),
            ("--basic-auth=u:p", "192.0.2.1", false),
            ("--basic-auth=u:p", "https://192.0.2.1", false),
            ("--basic-auth=u:p", "http://127.0.0.1", false),
            ("--basic-auth=u:p", "http://localhost", false),
            ("--https", "http://192.0.2.1", false),
        ] {
            let line = ["ctl"].into_iter().chain(flags.split(' ')).chain(["id"]);
            let global = Args::parse_from(line).global;
            let targets = [Target::parse(host).unwrap()];
            let found = unprotected_targets(&global, uses_tls(&global), &targets).count();
            assert_eq!(found == 1, unprotected, "{flags} {host}");
        }
    }
}
