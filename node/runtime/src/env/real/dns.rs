//! Selects the DNS servers, and reads TXT records.

use std::{
    fmt, io,
    net::{Ipv4Addr, SocketAddr},
    sync::Once,
    time::Duration,
};

use hickory_resolver::{
    TokioResolver,
    config::{NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts},
    net::runtime::TokioRuntimeProvider,
    proto::rr::RData,
    system_conf::read_system_conf,
};

use crate::env::TxtRecords;

/// Time after which the resolver repeats a query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the DNS servers and the options of the machine.
pub(super) fn system_config() -> (ResolverConfig, ResolverOpts) {
    or_local_server(read_system_conf())
}

/// Uses the server on this machine if `resolv.conf` names none, as libc and Go do.
fn or_local_server(
    read: Result<(ResolverConfig, ResolverOpts), impl fmt::Display>,
) -> (ResolverConfig, ResolverOpts) {
    static WARNING: Once = Once::new();
    read.unwrap_or_else(|error| {
        let local = SocketAddr::from((Ipv4Addr::LOCALHOST, 53));
        WARNING.call_once(|| {
            tracing::warn!(
                %error, server = %local,
                hint = "add a nameserver to /etc/resolv.conf",
                "failed to read DNS configuration, using only local server"
            );
        });
        let config = ResolverConfig::from_name_servers(vec![server(&local)]);
        (config, ResolverOpts::default())
    })
}

/// Looks up a name without a cache, because callers have their own rules for failures.
pub(super) async fn txt_records(name: String, servers: Vec<SocketAddr>) -> io::Result<TxtRecords> {
    let (config, options) = if servers.is_empty() {
        system_config()
    } else {
        let config = ResolverConfig::from_name_servers(servers.iter().map(server).collect());
        (config, ResolverOpts::default())
    };
    let builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
    let mut builder = builder.with_options(options);
    let options = builder.options_mut();
    options.timeout = QUERY_TIMEOUT;
    options.cache_size = 0;
    options.use_hosts_file = ResolveHosts::Never;
    let resolver = builder.build().map_err(io::Error::other)?;
    // The final dot excludes the search domains of the machine.
    let lookup = match resolver.txt_lookup(format!("{name}.")).await {
        Ok(lookup) => lookup,
        Err(e) if e.is_no_records_found() => return Ok(TxtRecords::default()),
        Err(e) => return Err(io::Error::other(e)),
    };
    let records = lookup.answers();
    let texts = records.iter().filter_map(|record| match &record.data {
        RData::TXT(txt) => Some(String::from_utf8_lossy(&txt.txt_data.concat()).into_owned()),
        _ => None,
    });
    let ttl = records.iter().map(|record| record.ttl).min();
    Ok(TxtRecords {
        texts: texts.collect(),
        ttl: Duration::from_secs(ttl.unwrap_or(0).into()),
    })
}

pub(super) fn server(address: &SocketAddr) -> NameServerConfig {
    let mut server = NameServerConfig::udp_and_tcp(address.ip());
    for connection in &mut server.connections {
        connection.port = address.port();
    }
    server
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_configuration_selects_local_server() {
        let (config, _) = or_local_server(Err("no such file"));
        let servers = config.name_servers().iter().map(|server| server.ip);
        assert_eq!(Vec::from_iter(servers), [Ipv4Addr::LOCALHOST]);
    }
}
