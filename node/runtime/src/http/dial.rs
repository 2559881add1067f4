//! Connects to a host with several IP addresses, of which some may be dead (RFC 8305).

use std::{io, net::SocketAddr, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::timeout;

/// Time after which the next address is tried, too.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Returns the addresses with IPv4 and IPv6 in turns, because a network often breaks one of them.
/// The first address stays first.
#[must_use]
pub fn alternate_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let starts_with_ipv4 = addresses.first().is_some_and(SocketAddr::is_ipv4);
    let is_preferred = |address: &SocketAddr| address.is_ipv4() == starts_with_ipv4;
    let (preferred, others): (Vec<_>, Vec<_>) = addresses.into_iter().partition(is_preferred);
    let (mut ordered, mut others) = (Vec::new(), others.into_iter());
    for address in preferred {
        ordered.push(address);
        ordered.extend(others.next());
    }
    ordered.extend(others);
    ordered
}

/// Returns the first connection that opens. Each attempt starts 250 ms after the previous one, or
/// when an attempt fails.
pub async fn first_connection<T, F: Future<Output = io::Result<T>>>(
    addresses: Vec<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let (mut waiting, mut running) = (addresses.into_iter(), FuturesUnordered::new());
    let mut error = None;
    loop {
        running.extend(waiting.next().map(&connect));
        let ended = match waiting.len() {
            0 => Ok(running.next().await),
            _ => timeout(ATTEMPT_DELAY, running.next()).await,
        };
        match ended {
            Ok(Some(Ok(connection))) => return Ok(connection),
            Ok(Some(Err(failed))) if error.as_ref().is_none_or(lacks_route) => error = Some(failed),
            Ok(Some(Err(_))) | Err(_) => {}
            Ok(None) => {
                let none = || io::Error::new(io::ErrorKind::NotFound, "host name has no address");
                return Err(error.unwrap_or_else(none));
            }
        }
    }
}

/// Returns whether this machine cannot use an address family. Such an error says nothing about the
/// server.
fn lacks_route(error: &io::Error) -> bool {
    use io::ErrorKind::{AddrNotAvailable, NetworkUnreachable};
    matches!(error.kind(), AddrNotAvailable | NetworkUnreachable)
        || error.raw_os_error() == Some(rustix::io::Errno::AFNOSUPPORT.raw_os_error())
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    /// Connects to ports that are silent (0), refuse (1), have no route (2) or accept.
    async fn dial(ports: &[u16]) -> Result<u16, io::ErrorKind> {
        let addresses = ports.iter().map(|port| ([127, 0, 0, 1], *port).into());
        let connect = |address: SocketAddr| async move {
            match address.port() {
                0 => pending().await,
                1 => Err(io::ErrorKind::ConnectionRefused.into()),
                2 => Err(io::ErrorKind::NetworkUnreachable.into()),
                port => Ok(port),
            }
        };
        let connection = first_connection(addresses.collect(), connect).await;
        connection.map_err(|error| error.kind())
    }

    #[tokio::test(start_paused = true)]
    async fn dead_addresses_do_not_hide_live_one() {
        assert_eq!(dial(&[0, 1, 0, 2, 7, 8]).await, Ok(7));
    }

    #[tokio::test(start_paused = true)]
    async fn error_of_server_beats_missing_route() {
        for ports in [[1, 2], [2, 1]] {
            assert_eq!(dial(&ports).await, Err(io::ErrorKind::ConnectionRefused));
        }
        assert_eq!(dial(&[]).await, Err(io::ErrorKind::NotFound));
    }

    #[test]
    fn address_families_take_turns() {
        let list = |text: &str| Vec::from_iter(text.split(' ').map(|a| a.parse().unwrap()));
        assert_eq!(
            alternate_families(list("[::1]:1 [::1]:2 127.0.0.1:3 127.0.0.1:4 127.0.0.1:5")),
            list("[::1]:1 127.0.0.1:3 [::1]:2 127.0.0.1:4 127.0.0.1:5")
        );
    }
}
