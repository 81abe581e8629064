//! Checks a client's certificate against the IP address that the client connects from. etcd members
//! check their peers in this way, so that a stolen certificate does not work on another machine.

use std::net::IpAddr;

use rustls::pki_types::CertificateDer;
use tokio::net::lookup_host;
use tokio::task::spawn_blocking;

use crate::{Names, Refused};

/// Checks that a client's certificate is valid for the IP address that the client connects from.
/// The SANs must include that address, or a DNS name that resolves to it. A certificate with
/// neither DNS nor IP SANs is valid for every address.
///
/// # Errors
///
/// Returns an error if the certificate is not valid for the address, or cannot be parsed.
pub async fn check_address(
    certificate: &CertificateDer<'_>,
    client_ip: IpAddr,
) -> Result<(), Refused> {
    let names = Names::of(certificate)
        .map_err(|error| Refused { why: error.to_string(), names: Names::default() })?;
    let client_ip = client_ip.to_canonical();
    let has_no_sans = names.addresses.is_empty() && names.hosts.is_empty();
    if has_no_sans
        || names.addresses.contains(&client_ip)
        || matches_any_host(client_ip, &names.hosts).await
    {
        return Ok(());
    }
    let why = if names.hosts.is_empty() {
        let addresses: Vec<_> = names.addresses.iter().map(IpAddr::to_string).collect();
        format!("x509: certificate is valid for {}, not {client_ip}", addresses.join(", "))
    } else {
        let hosts: Vec<_> = names.hosts.iter().map(|host| format!("{host:?}")).collect();
        let client_ip = client_ip.to_string();
        format!("tls: {client_ip:?} does not match any of DNSNames [{}]", hosts.join(" "))
    };
    Err(Refused { why, names })
}

/// Returns whether `address` belongs to one of the DNS names in `hosts`, which may be wildcards.
async fn matches_any_host(address: IpAddr, hosts: &[String]) -> bool {
    if hosts.is_empty() {
        return false;
    }
    for host in hosts.iter().filter(|host| !host.starts_with("*.")) {
        // A name that fails to resolve does not match.
        let mut addresses = lookup_host((host.as_str(), 0)).await.into_iter().flatten();
        if addresses.any(|resolved| resolved.ip().to_canonical() == address) {
            return true;
        }
    }
    // A wildcard cannot be resolved, so look up the address's reverse DNS names, and match them
    // against `hosts`.
    let hosts = hosts.to_vec();
    let matches = move |name: &String| {
        let name = name.strip_suffix('.').unwrap_or(name);
        hosts.iter().any(|host| match host.strip_prefix('*') {
            Some(suffix) => name.ends_with(suffix),
            None => name == host,
        })
    };
    // Try both resolvers: the C library also consults sources other than DNS, but returns only one
    // name.
    let reverse_lookup = spawn_blocking(move || {
        dns_lookup::lookup_addr(&address).is_ok_and(|name| matches(&name))
            || srv::reverse_names(address).is_ok_and(|names| names.iter().any(matches))
    });
    reverse_lookup.await.unwrap_or(false)
}
