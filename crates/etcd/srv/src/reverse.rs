//! Reverse DNS lookups that return all names of an address. The C library returns only the first
//! one.

use std::fs;
use std::net::IpAddr;

use crate::resolver::{DnsResolver, LookupError};

/// Returns the names of an address from `/etc/hosts` or, if it has none there, from DNS, as Go
/// does. This function blocks.
///
/// # Errors
///
/// Fails if no name server gives a usable response.
pub fn reverse_names(address: IpAddr) -> Result<Vec<String>, LookupError> {
    // The file is optional.
    let hosts = fs::read("/etc/hosts").unwrap_or_default();
    let names = names_in_hosts_file(&String::from_utf8_lossy(&hosts), address);
    if names.is_empty() {
        DnsResolver::from_system()?.lookup_ptr(&ptr_name(address))
    } else {
        Ok(names)
    }
}

fn names_in_hosts_file(text: &str, address: IpAddr) -> Vec<String> {
    let names = text.lines().filter_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        (words.next()?.parse::<IpAddr>().ok()?.to_canonical() == address).then_some(words)
    });
    names.flatten().map(str::to_owned).collect()
}

/// Returns the `in-addr.arpa` or `ip6.arpa` name that holds an address's PTR records.
fn ptr_name(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => {
            let [a, b, c, d] = address.octets();
            format!("{d}.{c}.{b}.{a}.in-addr.arpa")
        }
        IpAddr::V6(address) => {
            let digits = format!("{:032x}", address.to_bits());
            digits.chars().rev().flat_map(|digit| [digit, '.']).chain("ip6.arpa".chars()).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_names_of_an_address_in_the_hosts_file_are_returned() {
        let hosts = "10.0.0.1\ta b # c\r\n10.0.0.2 d\n# 10.0.0.1 e\n::ffff:10.0.0.1 f";
        assert_eq!(names_in_hosts_file(hosts, [10, 0, 0, 1].into()), ["a", "b", "f"]);
        assert_eq!(ptr_name([10, 0, 0, 1].into()), "1.0.0.10.in-addr.arpa");
        assert!(ptr_name([0xfe80, 0, 0, 0, 0, 0, 0, 0x12].into()).starts_with("2.1.0.0."));
    }
}
