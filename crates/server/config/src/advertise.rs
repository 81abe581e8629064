//! The URLs that a journal's member advertises. Such members often start from one template, which
//! cannot know their addresses.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

use urls::{Url, Urls};

/// The URLs under which others reach these listeners, separated by commas. `own` returns the
/// machine's addresses. Returns `None` if a listener is on all addresses, and `own` has none that
/// other machines can reach.
pub(crate) fn reachable(listening: &Urls, own: impl Fn() -> Vec<IpAddr>) -> Option<String> {
    let reachable = |url: &Url| {
        let Some(any) = url.host().parse::<IpAddr>().ok().filter(IpAddr::is_unspecified) else {
            return Some(url.to_string());
        };
        // A listener on `[::]` accepts IPv4, too.
        let fits = |own: &IpAddr| !own.is_loopback() && (own.is_ipv4() || any.is_ipv6());
        let address = SocketAddr::new(own().into_iter().find(fits)?, url.port());
        Some(format!("{}://{address}", url.scheme()))
    };
    Some(listening.iter().map(reachable).collect::<Option<Vec<_>>>()?.join(","))
}

/// The addresses of this machine's host name. Runtimes of containers list them in `/etc/hosts`.
pub(crate) fn own_addresses() -> Vec<IpAddr> {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    // A name that cannot be resolved has no addresses.
    (name, 0).to_socket_addrs().into_iter().flatten().map(|address| address.ip()).collect()
}

#[cfg(test)]
mod tests {
    use super::{IpAddr, Urls, reachable};

    #[test]
    fn a_listener_on_all_addresses_is_advertised_with_one_that_others_can_reach() {
        for (listening, own, expected) in [
            ("https://10.0.0.2:1", "::1", Some("https://10.0.0.2:1")),
            ("http://0.0.0.0:1", "127.0.1.1 fd00::1 10.0.0.1", Some("http://10.0.0.1:1")),
            ("quic://[::]:1", "::1 fd00::1", Some("quic://[fd00::1]:1")),
            ("http://0.0.0.0:1", "127.0.1.1", None),
        ] {
            let own: Vec<IpAddr> = own.split(' ').map(|text| text.parse().unwrap()).collect();
            let found = reachable(&Urls::parse_list(listening).unwrap(), || own.clone());
            assert_eq!(found.as_deref(), expected);
        }
    }
}
