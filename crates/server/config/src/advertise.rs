//! Derives a member's advertised URLs from its listen URLs, for members that run with `--journal`
//! or `--autopilot`. Such members often start from one shared template, which cannot contain their
//! individual addresses.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};

use urls::{Url, Urls};

/// Returns the comma-separated URLs at which other machines can reach `listen_urls`. A wildcard
/// host is replaced by one of the addresses that `local_ips` returns. Returns `None` if a wildcard
/// must be replaced, but none of those addresses is reachable from other machines.
pub(crate) fn reachable_urls(
    listen_urls: &Urls,
    local_ips: impl Fn() -> Vec<IpAddr>,
) -> Option<String> {
    let advertised_url = |url: &Url| {
        let Some(listen_ip) = url.host().parse::<IpAddr>().ok().filter(IpAddr::is_unspecified)
        else {
            return Some(url.to_string());
        };
        // A listener on `[::]` accepts IPv4, too.
        let is_usable = |ip: &IpAddr| !ip.is_loopback() && (ip.is_ipv4() || listen_ip.is_ipv6());
        let address = SocketAddr::new(local_ips().into_iter().find(is_usable)?, url.port());
        Some(format!("{}://{address}", url.scheme()))
    };
    Some(listen_urls.iter().map(advertised_url).collect::<Option<Vec<_>>>()?.join(","))
}

/// Like [`reachable_urls`], but follows the addressing scheme of the bootstrap members
/// (`--autopilot-founders`). If their URLs contain IP addresses, a wildcard host is replaced by the
/// address that belongs to this machine. Otherwise it is replaced by the host name `name`, followed
/// by the domain of the bootstrap members.
pub(crate) fn urls_like_bootstrap_members(
    listen_urls: &Urls,
    bootstrap_urls: &Urls,
    name: &str,
) -> Option<String> {
    let Err(_) = bootstrap_urls.iter().next()?.host().parse::<IpAddr>() else {
        let addresses = || bootstrap_urls.iter().filter_map(|url| url.host().parse().ok());
        return reachable_urls(listen_urls, || {
            // Binding succeeds only for an address of this machine.
            addresses().filter(|address| UdpSocket::bind((*address, 0)).is_ok()).collect()
        });
    };
    let name = name.split('.').next()?;
    let is_this_host = |url: &&Url| url.host().split('.').next() == Some(name);
    let template_host =
        bootstrap_urls.iter().find(is_this_host).or(bootstrap_urls.iter().next())?.host();
    let domain = template_host.find('.').map_or("", |dot| &template_host[dot..]);
    let with_host_name = |url: &Url| match url.host().parse::<IpAddr>() {
        Ok(listen_ip) if listen_ip.is_unspecified() => {
            format!("{}://{name}{domain}:{}", url.scheme(), url.port())
        }
        _ => url.to_string(),
    };
    Some(listen_urls.iter().map(with_host_name).collect::<Vec<_>>().join(","))
}

/// Returns this machine's host name.
#[must_use]
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Returns the addresses to which this machine's host name resolves. Container runtimes list them
/// in `/etc/hosts`.
pub(crate) fn local_addresses() -> Vec<IpAddr> {
    // A name that cannot be resolved has no addresses.
    (host_name(), 0).to_socket_addrs().into_iter().flatten().map(|address| address.ip()).collect()
}

#[cfg(test)]
mod tests {
    use super::{IpAddr, Urls, reachable_urls, urls_like_bootstrap_members};

    #[test]
    fn the_advertised_host_uses_the_domain_of_the_bootstrap_members() {
        let urls = |text| Urls::parse_list(text).unwrap();
        for (bootstrap_urls, name, expected) in [
            ("http://a:1,http://b:1", "c", "http://c:2"),
            ("http://a.east:1,http://b.west:1", "b.local", "http://b.west:2"),
            ("http://pod-0.set.svc:1", "pod-4", "http://pod-4.set.svc:2"),
        ] {
            assert_eq!(
                urls_like_bootstrap_members(&urls("http://0.0.0.0:2"), &urls(bootstrap_urls), name)
                    .unwrap(),
                expected
            );
        }
    }

    #[test]
    fn a_wildcard_listener_is_advertised_with_a_reachable_address() {
        for (listen_urls, local_ips, expected) in [
            ("https://10.0.0.2:1", "::1", Some("https://10.0.0.2:1")),
            ("http://0.0.0.0:1", "127.0.1.1 fd00::1 10.0.0.1", Some("http://10.0.0.1:1")),
            ("quic://[::]:1", "::1 fd00::1", Some("quic://[fd00::1]:1")),
            ("http://0.0.0.0:1", "127.0.1.1", None),
        ] {
            let local_ips: Vec<IpAddr> =
                local_ips.split(' ').map(|text| text.parse().unwrap()).collect();
            let advertised =
                reachable_urls(&Urls::parse_list(listen_urls).unwrap(), || local_ips.clone());
            assert_eq!(advertised.as_deref(), expected);
        }
    }
}
