//! The URLs that a member with a journal or the autopilot advertises. Such members often start from
//! one template, which cannot know their addresses.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};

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

/// Like [`reachable`], with the host by which these founders would know this machine: the address
/// that it has, or its own name in their domain.
pub(crate) fn beside(listening: &Urls, founders: &Urls, name: &str) -> Option<String> {
    let Err(_) = founders.iter().next()?.host().parse::<IpAddr>() else {
        let addresses = || founders.iter().filter_map(|url| url.host().parse().ok());
        return reachable(listening, || {
            addresses().filter(|it| UdpSocket::bind((*it, 0)).is_ok()).collect()
        });
    };
    let name = name.split('.').next()?;
    let is_own = |url: &&Url| url.host().split('.').next() == Some(name);
    let model = founders.iter().find(is_own).or(founders.iter().next())?.host();
    let domain = model.find('.').map_or("", |dot| &model[dot..]);
    let named = |url: &Url| match url.host().parse::<IpAddr>() {
        Ok(any) if any.is_unspecified() => {
            format!("{}://{name}{domain}:{}", url.scheme(), url.port())
        }
        _ => url.to_string(),
    };
    Some(listening.iter().map(named).collect::<Vec<_>>().join(","))
}

/// This machine's host name.
#[must_use]
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// The addresses of this machine's host name. Runtimes of containers list them in `/etc/hosts`.
pub(crate) fn own_addresses() -> Vec<IpAddr> {
    // A name that cannot be resolved has no addresses.
    (host_name(), 0).to_socket_addrs().into_iter().flatten().map(|address| address.ip()).collect()
}

#[cfg(test)]
mod tests {
    use super::{IpAddr, Urls, beside, reachable};

    #[test]
    fn a_member_is_named_like_its_founders() {
        let urls = |text| Urls::parse_list(text).unwrap();
        for (founders, name, expected) in [
            ("http://a:1,http://b:1", "c", "http://c:2"),
            ("http://a.east:1,http://b.west:1", "b.local", "http://b.west:2"),
            ("http://pod-0.set.svc:1", "pod-4", "http://pod-4.set.svc:2"),
        ] {
            assert_eq!(beside(&urls("http://0.0.0.0:2"), &urls(founders), name).unwrap(), expected);
        }
    }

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
