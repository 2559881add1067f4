//! Reads TXT records from DNS.

use std::{io, net::SocketAddr, time::Duration};

use hickory_resolver::{
    TokioResolver,
    config::{NameServerConfig, ResolveHosts, ResolverConfig},
    net::runtime::TokioRuntimeProvider,
    proto::rr::RData,
};

use crate::env::TxtRecords;

/// Time after which the resolver repeats a query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Looks up a name without a cache, because callers have their own rules for failures.
pub(super) async fn txt_records(name: String, servers: Vec<SocketAddr>) -> io::Result<TxtRecords> {
    let mut builder = if servers.is_empty() {
        TokioResolver::builder_tokio().map_err(io::Error::other)?
    } else {
        let config = ResolverConfig::from_name_servers(servers.iter().map(server).collect());
        TokioResolver::builder_with_config(config, TokioRuntimeProvider::default())
    };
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

fn server(address: &SocketAddr) -> NameServerConfig {
    let mut server = NameServerConfig::udp_and_tcp(address.ip());
    for connection in &mut server.connections {
        connection.port = address.port();
    }
    server
}
