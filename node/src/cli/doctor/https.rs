//! Checks the certificates, and whether clients reach the gateway over HTTPS.

use std::time::Duration;

use ipfs_cluster_control::{
    config::{Config, init::CONFIG_FILE, values::parse_address},
    https::{CertificateProblem, Https, describe_expiry},
};
use ipfs_cluster_runtime::{
    env::Env,
    http::{certificate_directory::CertificateDirectory, certificates::CertificateFiles},
};

use super::{Finding, Outcome, PeerProcess, files::certificates};
use crate::cli::{addresses::Addresses, fetch};

/// Timeout for a response of the gateway.
const GATEWAY_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of the metrics of the peer, in bytes.
const METRICS_BYTES_MAX: usize = 4 << 20;

pub(super) async fn check(config: &Config, env: &Env, process: &PeerProcess) -> Vec<Finding> {
    let mut findings = check_files(config, env).await;
    if findings
        .iter()
        .any(|found| found.outcome == Outcome::Failure)
    {
        return findings;
    }
    let https = match Https::open(config, env).await {
        Ok(https) => https,
        Err(error) => return vec![Finding::from_error("tls", &error)],
    };
    if let Some(domain) = config.tls.domain.as_ref().filter(|_| config.tls.acme) {
        if !https.has_certificate(domain) {
            let text = format!("the peer has no valid certificate for {domain}");
            findings.push(match process.addresses() {
                Some(_) => {
                    Finding::failure("tls", text, "find the cause: `ipfs-cluster-ctl overview`")
                }
                None => Finding::warning("tls", text, "start the peer, which orders one"),
            });
            return findings;
        }
        findings.push(Finding::ok(
            "tls",
            format!("the peer has a certificate for {domain}"),
        ));
    }
    if let Some(addresses) = process.addresses() {
        findings.extend(check_gateway(config, env, &https, addresses).await);
    }
    findings
}

async fn check_files(config: &Config, env: &Env) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (section, [chain, key]) in certificates(config) {
        let (keys, domain) = match section {
            "tls" => (
                "cert_file and key_file",
                config
                    .tls
                    .domain
                    .as_deref()
                    .filter(|_| !config.tls.acme && config.tls.cert_dir.is_none()),
            ),
            _ => ("ssl_cert_file and ssl_key_file", None),
        };
        findings.push(match CertificateFiles::load(env, &chain, &key).await {
            Ok(files) => file_finding(&files, domain),
            Err(e) => Finding::failure(
                "tls",
                format!("{section}: {e}"),
                format!("correct {keys} in {CONFIG_FILE}"),
            ),
        });
    }
    if let Some(path) = &config.tls.cert_dir {
        let loaded = CertificateDirectory::load(env, path).await;
        findings.push(
            match loaded.and_then(|all| all.error().map_or(Ok(all.count()), Err)) {
                Ok(0) => Finding::warning(
                    "tls",
                    format!("{} has no certificate with a key", path.display()),
                    "add files such as NAME.crt and NAME.key",
                ),
                Ok(count) => Finding::ok(
                    "tls",
                    format!("certificates in {}: {count}", path.display()),
                ),
                Err(e) => {
                    Finding::failure("tls", e.to_string(), "correct the file, or tls.cert_dir")
                }
            },
        );
    }
    findings
}

fn file_finding(files: &CertificateFiles, domain: Option<&str>) -> Finding {
    let certificate = files.current();
    let is_valid =
        !certificate.is_expired() && domain.is_none_or(|name| certificate.contains(name));
    match CertificateProblem::of_files(files, domain) {
        Some(problem) if is_valid => Finding::warning("tls", problem.message, problem.hint),
        Some(problem) => Finding::failure("tls", problem.message, problem.hint),
        None => Finding::ok(
            "tls",
            format!(
                "{} {}",
                files.path().display(),
                describe_expiry(&certificate)
            ),
        ),
    }
}

/// Requests a block from the announced address of the gateway.
async fn check_gateway(
    config: &Config,
    env: &Env,
    https: &Https,
    addresses: &Addresses,
) -> Option<Finding> {
    let listen: Vec<_> = addresses
        .gateway
        .iter()
        .filter_map(|text| parse_address(text))
        .collect();
    https.set_gateway(&listen);
    let url = https.gateway_url()?;
    let gateway = format!("https://{}", url.authority());
    Some(match https.probe(&url, GATEWAY_TIMEOUT).await {
        // Behind some routers, only this machine cannot reach its public address.
        Err(error) => {
            let next = "check DNS, firewall and certificate, and open the URL on another machine";
            Finding::warning("browsers", format!("{gateway} fails: {error}"), next)
        }
        Ok(()) if public_addresses(config, env, addresses).await == Some(1) => {
            let text =
                format!("{gateway} is the only public address, which older IPFS nodes cannot use");
            Finding::warning(
                "browsers",
                text,
                "open the port of the IPFS node in the firewall",
            )
        }
        Ok(()) => Finding::ok("browsers", format!("{gateway} responds")),
    })
}

/// Returns the number of public addresses of an IPFS node that announces its pins.
async fn public_addresses(config: &Config, env: &Env, addresses: &Addresses) -> Option<usize> {
    let response = fetch::get(
        env,
        addresses.plain_rest()?,
        "/metrics",
        config.rest.as_ref(),
    )
    .await;
    let metrics = response.ok()?.bytes(METRICS_BYTES_MAX).await.ok()?;
    let mut lines = str::from_utf8(&metrics).ok()?.lines();
    lines.find_map(|line| {
        line.strip_prefix("ipfscluster_public_addresses ")?
            .parse()
            .ok()
    })
}
