//! Checks the section `tls`, and applies it to the servers.

use ipfs_cluster_protocol::api::{input::clean_value, site::parse_host};
use ipfs_cluster_runtime::{env::Addr, http::url::HttpUrl};

use super::{Config, ConfigError, IpfsConnector, Reader, Tls, values::to_multiaddr};

impl Tls {
    /// Returns whether the section provides certificates.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.acme || self.cert_file.is_some() || self.cert_dir.is_some()
    }
}

impl Reader<'_> {
    pub(super) fn tls(&self) -> Result<Tls, ConfigError> {
        let mut tls: Tls = self.section("tls")?;
        if let Some(name) = tls.domain.as_mut().filter(|name| *name != "localhost") {
            let instead = "use one host name without a port, such as p1.example.org";
            *name = parse_host(clean_value(name))
                .map_err(|_| self.document.invalid("tls.domain", instead))?;
        }
        tls.acme_email = tls
            .acme_email
            .map(|email| clean_value(&email).trim_start_matches("mailto:").to_owned());
        tls.acme_directory = clean_value(&tls.acme_directory).to_owned();
        let both = "TLS requires both cert_file and key_file";
        let (key, instead) = if tls.cert_file.is_some() && tls.key_file.is_none() {
            ("tls.key_file", both)
        } else if tls.cert_file.is_none() && tls.key_file.is_some() {
            ("tls.cert_file", both)
        } else if !tls.acme_email.as_deref().is_none_or(is_email_address) {
            ("tls.acme_email", "use one email address")
        } else if !HttpUrl::parse(&tls.acme_directory).is_ok_and(|url| url.is_https()) {
            ("tls.acme_directory", "use a URL that starts with https://")
        } else {
            return Ok(tls);
        };
        Err(self.document.invalid(key, instead))
    }

    /// Checks that addresses with `/tls` have certificates, and opens the gateway for the authority.
    pub(super) fn apply_tls(
        &self,
        config: &mut Config,
        warnings: &mut Vec<String>,
    ) -> Result<(), ConfigError> {
        match (first_tls_address(config), config.tls.is_enabled()) {
            (Some(addr), false) => {
                let addr = to_multiaddr(addr);
                let instead =
                    format!("to listen on {addr}, set tls.acme, or cert_file and key_file");
                return Err(self.document.invalid("tls.cert_file", instead));
            }
            (None, true) => warnings.push(
                "tls: no server uses the certificates; add a listen address such as \
                 /ip4/0.0.0.0/tcp/443/tls"
                    .to_owned(),
            ),
            _ => {}
        }
        config.api.allowed_hosts.extend(config.tls.domain.clone());
        match &mut config.ipfs {
            _ if !config.tls.acme => Ok(()),
            IpfsConnector::Embedded(ipfs) if !ipfs.gateway_listen_multiaddress.is_empty() => {
                add_http_port(
                    &mut ipfs.gateway_listen_multiaddress,
                    config.tls.acme_http_port,
                );
                Ok(())
            }
            _ => Err(ConfigError::Section {
                section: "tls.acme",
                problem: "orders require the gateway of the embedded IPFS node; set \
                          ipfs_connector.embedded.gateway_listen_multiaddress to \
                          /ip4/0.0.0.0/tcp/443/tls",
            }),
        }
    }
}

/// Returns an address with `/tls` of a server without its own `ssl_cert_file`.
fn first_tls_address(config: &Config) -> Option<&Addr> {
    let mut servers = vec![
        (&config.api.health_listen_multiaddress, &None),
        (&config.metrics.prometheus_endpoint, &None),
    ];
    let apis = config.rest.iter().chain(&config.pinning);
    servers.extend(apis.map(|api| (&api.http_listen_multiaddress, &api.ssl_cert_file)));
    if let Some(proxy) = &config.proxy {
        servers.push((&proxy.listen_multiaddress, &config.api.ssl_cert_file));
    }
    if let IpfsConnector::Embedded(ipfs) = &config.ipfs {
        servers.push((&ipfs.rpc_listen_multiaddress, &config.api.ssl_cert_file));
        servers.push((&ipfs.gateway_listen_multiaddress, &None));
    }
    let servers = servers.into_iter().filter(|(_, own)| own.is_none());
    servers
        .flat_map(|(listen, _)| listen)
        .find(|addr| addr.is_tls())
}

/// Adds the port to each host that has only addresses with TLS. A host with another plain port may be
/// behind port forwarding.
fn add_http_port(listen: &mut Vec<Addr>, port: u16) {
    if listen
        .iter()
        .any(|addr| matches!(addr, Addr::Tcp(_, own) if *own == port))
    {
        return;
    }
    for addr in listen.clone() {
        if let Addr::Tls(host, _) = addr
            && !listen
                .iter()
                .any(|addr| matches!(addr, Addr::Tcp(own, _) if *own == host))
        {
            listen.push(Addr::Tcp(host, port));
        }
    }
}

fn is_email_address(text: &str) -> bool {
    let parts = text.split_once('@');
    parts.is_some_and(|(user, host)| {
        !user.is_empty() && !user.contains(' ') && parse_host(host).is_ok()
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use serde_json::{Value, json};

    use super::*;
    use crate::config::{Document, Identity, LoadedConfig};

    const HTTPS: &str = "/ip4/0.0.0.0/tcp/443/tls";

    fn read(tls: &Value, gateway: &[&str]) -> Result<LoadedConfig, ConfigError> {
        let file = json!({
            "cluster": {},
            "consensus": { "raft": {} },
            "ipfs_connector": { "embedded": { "gateway_listen_multiaddress": gateway } },
            "tls": tls,
        });
        let document = Document::parse(Path::new("f"), file.to_string().as_bytes())?;
        LoadedConfig::read(&document, Path::new("/"), Identity::generate(), None)
    }

    #[test]
    fn typed_values_are_cleaned() {
        let tls =
            json!({ "domain": " https://P1.Example.org.\r\n", "acme_email": "mailto:a@b.org " });
        let tls = read(&tls, &[]).unwrap().config.tls;
        assert_eq!(tls.domain.unwrap(), "p1.example.org");
        assert_eq!(tls.acme_email.unwrap(), "a@b.org");
    }

    #[test]
    fn invalid_values_name_their_key() {
        for (tls, start) in [
            (json!({ "domain": "a.org, b.org" }), "tls.domain: "),
            (json!({ "domain": "a.org:443" }), "tls.domain: "),
            (json!({ "domain": "*.a.org" }), "tls.domain: "),
            (json!({ "domain": "192.0.2.1" }), "tls.domain: "),
            (json!({ "cert_file": "a" }), "tls.key_file: missing"),
            (json!({ "key_file": "a" }), "tls.cert_file: missing"),
            (json!({ "acme_email": "a@b, c@d" }), "tls.acme_email: "),
            (
                json!({ "acme_directory": "http://a" }),
                "tls.acme_directory: ",
            ),
            (json!({ "acme": true }), "tls.acme: orders require"),
        ] {
            let error = read(&tls, &[]).unwrap_err().to_string();
            assert!(error.starts_with(start), "{error}");
        }
    }

    #[test]
    fn addresses_and_certificates_require_each_other() {
        let error = read(&json!({}), &[HTTPS]).unwrap_err().to_string();
        assert!(error.contains(HTTPS), "{error}");
        let loaded = read(&json!({ "cert_file": "a", "key_file": "b" }), &[]).unwrap();
        assert!(
            loaded
                .warnings
                .iter()
                .any(|text| text.starts_with("tls: no server"))
        );
    }

    #[test]
    fn acme_opens_port_80_unless_forwarded() {
        for (plain, added) in [
            (
                "/ip4/127.0.0.1/tcp/8080",
                Some(Addr::Tcp("0.0.0.0".into(), 80)),
            ),
            ("/ip4/0.0.0.0/tcp/8080", None),
            ("/ip4/192.0.2.1/tcp/80", None),
        ] {
            let config = read(&json!({ "acme": true }), &[HTTPS, plain])
                .unwrap()
                .config;
            let IpfsConnector::Embedded(ipfs) = config.ipfs else {
                panic!("expected embedded node");
            };
            assert_eq!(ipfs.gateway_listen_multiaddress.get(2), added.as_ref());
        }
    }
}
