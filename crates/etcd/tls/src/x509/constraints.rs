//! X.509 name constraints, which limit the DNS names, IP addresses, email addresses and URIs that a
//! CA may issue certificates for.

use std::net::IpAddr;

use super::Certificate;
use super::error::CertificateSyntaxError::{self, Invalid};
use super::error::NameViolation;
use super::names::{
    DNS_NAME, DomainContext, IP_ADDRESS, RFC822_NAME, SubjectAltNames, URI, is_domain, uri_host,
};
use super::reader::{DerReader, SEQUENCE, constructed_tag};

/// The name constraints extension of a CA: the names that it may and may not certify.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct NameConstraints {
    permitted: NameSubtrees,
    excluded: NameSubtrees,
}

/// The permitted or the excluded names, by type.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct NameSubtrees {
    hosts: Vec<String>,
    networks: Vec<IpNetwork>,
    /// Domains, or complete email addresses.
    emails: Vec<String>,
    uri_hosts: Vec<String>,
}

/// An IP network, as an address and a subnet mask.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct IpNetwork {
    address: Vec<u8>,
    mask: Vec<u8>,
}

impl NameConstraints {
    /// Parses the extension's value. Also returns whether all name types in it are supported.
    pub(super) fn read(value: &[u8]) -> Result<(Self, bool), CertificateSyntaxError> {
        const INVALID: CertificateSyntaxError = Invalid("NameConstraints extension");
        let mut outer = DerReader::new(value);
        let mut fields = outer.read_nested(SEQUENCE).filter(|_| outer.is_empty()).ok_or(INVALID)?;
        let mut parsed = Self::default();
        let mut is_supported = true;
        let mut is_empty = true;
        for (tag, subtrees) in [
            (constructed_tag(0), &mut parsed.permitted),
            (constructed_tag(1), &mut parsed.excluded),
        ] {
            if fields.peek_tag(tag) {
                let list = fields.read_nested(tag).ok_or(INVALID)?;
                is_empty &= list.is_empty();
                is_supported &= subtrees.read(list)?;
            }
        }
        if !fields.is_empty() {
            return Err(INVALID);
        }
        if is_empty {
            return Err(CertificateSyntaxError::EmptyConstraints);
        }
        sort_and_prune(&mut parsed.permitted.networks);
        Ok((parsed, is_supported))
    }

    /// Checks the SANs of a certificate that was issued under a CA with these constraints.
    fn check(&self, names: &SubjectAltNames) -> Result<(), NameViolation> {
        let Self { permitted, excluded } = self;
        for address in &names.addresses {
            let name = address.to_string();
            let bytes = octets(*address);
            if !permitted.networks.is_empty() && !is_permitted(&permitted.networks, &bytes) {
                return Err(NameViolation::NotPermitted { kind: "IP address", name });
            }
            check_name("IP address", &name, [&[], &excluded.networks], |network, _| {
                network.contains(&bytes)
            })?;
        }
        for host in &names.hosts {
            if !is_domain(host, DomainContext::InName) {
                return Err(NameViolation::InvalidDnsName(host.clone()));
            }
            let domains = [&*permitted.hosts, &excluded.hosts];
            check_name("DNS name", host, domains, |domain, matches_domain| {
                matches_domain(host, domain)
            })?;
        }
        for uri in &names.uris {
            let host = uri_dns_name(uri)?;
            let domains = [&*permitted.uri_hosts, &excluded.uri_hosts];
            check_name("URI", uri, domains, |domain, matches_domain| {
                matches_domain(&host, domain)
            })?;
        }
        for mailbox in &names.emails {
            let split = split_mailbox(mailbox);
            let (local, host) =
                split.ok_or_else(|| NameViolation::InvalidMailbox(mailbox.clone()))?;
            let emails = [&*permitted.emails, &excluded.emails];
            check_name("email address", mailbox, emails, |constraint, matches_domain| {
                match split_mailbox(constraint) {
                    Some((constraint_local, constraint_host)) => {
                        constraint_local == local && constraint_host.eq_ignore_ascii_case(host)
                    }
                    None => matches_domain(host, constraint),
                }
            })?;
        }
        Ok(())
    }
}

/// A function that takes a host and a domain, and returns whether the host is in the domain.
type DomainMatcher = fn(&str, &str) -> bool;

/// Checks a name against the constraints for its type. The name must match a permitted constraint,
/// if there are any, and must not match an excluded one.
fn check_name<T>(
    kind: &'static str,
    name: &str,
    [permitted, excluded]: [&[T]; 2],
    matches: impl Fn(&T, DomainMatcher) -> bool,
) -> Result<(), NameViolation> {
    if !permitted.is_empty()
        && !permitted.iter().any(|constraint| matches(constraint, is_in_domain))
    {
        return Err(NameViolation::NotPermitted { kind, name: name.to_owned() });
    }
    if excluded.iter().any(|constraint| matches(constraint, may_be_in_domain)) {
        return Err(NameViolation::Excluded { kind, name: name.to_owned() });
    }
    Ok(())
}

impl NameSubtrees {
    /// Parses a list of subtrees into `self`. Returns whether all name types in it are supported.
    fn read(&mut self, mut list: DerReader<'_>) -> Result<bool, CertificateSyntaxError> {
        let mut is_supported = true;
        while !list.is_empty() {
            // A subtree can also have a minimum and a maximum. RFC 5280 allows only their defaults.
            let base = list.read_nested(SEQUENCE).and_then(|mut subtree| subtree.read_any());
            let base = base.ok_or(Invalid("NameConstraints extension"))?;
            let parse_name = |kind| {
                let text = std::str::from_utf8(base.content).ok().filter(|text| text.is_ascii());
                let is_valid = |text: &&str| match base.tag == RFC822_NAME && text.contains('@') {
                    true => split_mailbox(text).is_some(),
                    false => is_domain(text, DomainContext::InConstraint),
                };
                text.filter(is_valid)
                    .map(str::to_owned)
                    .ok_or(CertificateSyntaxError::InvalidConstraint(kind))
            };
            match base.tag {
                RFC822_NAME => self.emails.push(parse_name("rfc822Name")?),
                DNS_NAME => self.hosts.push(parse_name("dnsName")?),
                URI => {
                    let host = parse_name("URI")?;
                    if host.parse::<IpAddr>().is_ok() {
                        return Err(CertificateSyntaxError::UriConstraintIsAddress(host));
                    }
                    self.uri_hosts.push(host);
                }
                IP_ADDRESS => self.networks.push(IpNetwork::read(base.content)?),
                _ => is_supported = false,
            }
        }
        Ok(is_supported)
    }
}

impl IpNetwork {
    fn read(bytes: &[u8]) -> Result<Self, CertificateSyntaxError> {
        if bytes.len() != 8 && bytes.len() != 32 {
            return Err(CertificateSyntaxError::IpConstraintLength(bytes.len()));
        }
        let (address, mask) = bytes.split_at(bytes.len() / 2);
        // A valid mask is a run of ones followed by a run of zeros.
        let ones: u32 = mask.iter().map(|byte| byte.leading_ones()).sum();
        if ones != mask.iter().map(|byte| byte.count_ones()).sum()
            || !is_zero_after_partial_byte(mask)
        {
            return Err(CertificateSyntaxError::IpConstraintMask);
        }
        Ok(Self { address: address.to_vec(), mask: mask.to_vec() })
    }

    fn contains(&self, bytes: &[u8]) -> bool {
        let pairs = bytes.iter().zip(&self.address).zip(&self.mask);
        bytes.len() == self.address.len()
            && pairs
                .into_iter()
                .all(|((byte, network_byte), mask)| byte & mask == network_byte & mask)
    }

    /// Like `contains`, but an IPv4-mapped IPv6 address matches only an IPv4-mapped network.
    fn permits(&self, bytes: &[u8]) -> bool {
        const IPV4_MAPPED_PREFIX: [u8; 12] = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff];
        self.contains(bytes)
            && bytes.starts_with(&IPV4_MAPPED_PREFIX)
                == self.address.starts_with(&IPV4_MAPPED_PREFIX)
    }
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// Sorts the networks, and removes each one that is contained in its predecessor, as Go's
/// `sortAndPrune` does.
fn sort_and_prune(networks: &mut Vec<IpNetwork>) {
    networks.sort_by(|left, right| (left.address.len(), left).cmp(&(right.address.len(), right)));
    networks.dedup_by(|next, previous| {
        let last = next.address.iter().zip(&next.mask).map(|(byte, mask)| byte | !mask);
        previous.permits(&next.address) && previous.permits(&last.collect::<Vec<_>>())
    });
}

/// Returns whether the sorted `networks` permit an address. Like Go, this checks only the last
/// network that sorts at or before the address, or else the first network. The result can differ
/// from checking all networks if a network's address has bits set outside its mask.
fn is_permitted(networks: &[IpNetwork], bytes: &[u8]) -> bool {
    let mut same_family = networks.iter().filter(|network| network.address.len() == bytes.len());
    let nearest = same_family.clone().rfind(|network| *network.address <= *bytes);
    nearest.or_else(|| same_family.next()).is_some_and(|network| network.permits(bytes))
}

/// Returns whether every byte of `mask` that follows a byte other than `0xff` is zero.
fn is_zero_after_partial_byte(mask: &[u8]) -> bool {
    mask.windows(2).all(|pair| pair[0] == 0xff || pair[1] == 0)
}

/// Checks the SANs of each certificate in a chain against the constraints of every CA above it.
pub(super) fn check(chain: &[&Certificate]) -> Result<(), NameViolation> {
    for (position, certificate) in chain.iter().enumerate() {
        let Some(names) = &certificate.extensions.sans else { continue };
        for ca in &chain[position + 1..] {
            if let Some(constraints) = &ca.extensions.constraints {
                constraints.check(names)?;
            }
        }
    }
    Ok(())
}

/// Returns whether `host` is `domain` or a subdomain of it. If `domain` starts with a dot, only
/// subdomains match.
fn is_in_domain(host: &str, domain: &str) -> bool {
    let Some(start) = host.len().checked_sub(domain.len()) else { return false };
    let (prefix, suffix) = host.as_bytes().split_at(start);
    suffix.eq_ignore_ascii_case(domain.as_bytes())
        && (prefix.is_empty()
            || domain.is_empty()
            || domain.starts_with('.')
            || prefix.ends_with(b"."))
}

/// Like [`is_in_domain`], but a wildcard host also matches if it could expand to a name in
/// `domain`.
fn may_be_in_domain(host: &str, domain: &str) -> bool {
    let parents = (after_first_label(host), after_first_label(domain));
    let has_same_parent =
        matches!(parents, (Some(left), Some(right)) if left.eq_ignore_ascii_case(right));
    is_in_domain(host, domain) || (host.starts_with('*') && has_same_parent)
}

/// Returns the rest of a name after its first label, including the dot.
fn after_first_label(name: &str) -> Option<&str> {
    name.find('.').map(|dot| &name[dot..])
}

/// Returns the host of a URI without the port. Fails unless the host is a DNS name.
fn uri_dns_name(uri: &str) -> Result<String, NameViolation> {
    let host = uri_host(uri).unwrap_or_default();
    let host = match host.rsplit_once(':') {
        Some((host, _)) if !host.ends_with(']') && !host.starts_with('[') => host,
        _ => &host,
    };
    if host.is_empty() {
        return Err(NameViolation::UriWithoutHost(uri.to_owned()));
    }
    if host.starts_with('[') || host.parse::<IpAddr>().is_ok() {
        return Err(NameViolation::UriWithAddress(uri.to_owned()));
    }
    if host.contains([':', ']']) || !is_domain(host, DomainContext::InName) {
        return Err(NameViolation::InvalidUriHost(host.to_owned()));
    }
    Ok(host.to_owned())
}

/// Splits an email address into its unquoted and unescaped local part, and its domain (RFC 2821,
/// 4.1.2).
fn split_mailbox(mailbox: &str) -> Option<(String, &str)> {
    let is_quoted = mailbox.starts_with('"');
    let mut rest = mailbox[usize::from(is_quoted)..].chars();
    let mut local = String::new();
    let domain = loop {
        local.push(match (rest.next()?, is_quoted) {
            ('"', true) => break rest.as_str().strip_prefix('@')?,
            ('@', false) => break rest.as_str(),
            ('\\', _) => rest.next()?,
            (c, true) if c != '\t' => c,
            (c, false) if c.is_ascii_alphanumeric() || "!#$%&'*+-/=?^_`{|}~.".contains(c) => c,
            _ => return None,
        });
    };
    let is_valid = match is_quoted {
        true => !local.contains(['\0', '\n', '\r']),
        false => !local.split('.').any(str::is_empty),
    };
    (is_valid && is_domain(domain, DomainContext::InName)).then_some((local, domain))
}
