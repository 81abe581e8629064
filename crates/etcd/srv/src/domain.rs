//! The names of etcd's SRV records, and the conversion of those records to URLs.

use std::net::Ipv4Addr;

use crate::resolver::{DnsResolver, LookupError};

/// The DNS domain that holds a cluster's SRV records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Domain {
    /// The domain name, from `--discovery-srv`.
    pub name: String,
    /// Distinguishes several clusters in one domain, from `--discovery-srv-name`. It may be empty.
    pub suffix: String,
}

/// Which of the members' URLs to look up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// The client URLs.
    Clients,
    /// The peer URLs.
    Peers,
}

/// The URL from an SRV record, with the record's priority and weight (RFC 2782).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WeightedUrl {
    /// The URL.
    pub url: String,
    /// URLs with a lower number are used first.
    pub priority: u16,
    /// The relative share of traffic among URLs with the same priority.
    pub weight: u16,
}

/// Why the SRV records of a [`Domain`] were not found. The messages are etcd's.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// The resolver's settings are unusable, or the lookup of the client URLs failed.
    #[error(transparent)]
    Lookup(LookupError),
    /// The lookup of the peer URLs failed.
    #[error("error querying DNS SRV records for {label} {error}")]
    PeerLookup {
        /// The first label of the name, such as `_etcd-server-ssl`.
        label: String,
        /// The cause.
        error: LookupError,
    },
}

impl Domain {
    /// Looks up the `https` URLs and the `http` URLs, and returns the two results in that order. A
    /// successful result is a non-empty list, sorted by priority.
    pub fn urls(&self, service: Service) -> [Result<Vec<String>, DiscoveryError>; 2] {
        let urls =
            |records: Vec<WeightedUrl>| records.into_iter().map(|record| record.url).collect();
        self.records(service).map(|result| result.map(urls))
    }

    /// Like [`urls`](Self::urls), but includes priorities and weights.
    pub fn records(&self, service: Service) -> [Result<Vec<WeightedUrl>, DiscoveryError>; 2] {
        let service_name = match service {
            Service::Clients => "etcd-client",
            Service::Peers => "etcd-server",
        };
        let dash = if self.suffix.is_empty() { "" } else { "-" };
        [("https", "-ssl"), ("http", "")].map(|(scheme, ssl)| {
            let label = format!("_{service_name}{ssl}{dash}{}", self.suffix);
            let resolver = DnsResolver::from_system().map_err(DiscoveryError::Lookup)?;
            let result = resolver.lookup(&format!("{label}._tcp.{}", self.name));
            let records = result.map_err(|error| match service {
                Service::Clients => DiscoveryError::Lookup(error),
                Service::Peers => DiscoveryError::PeerLookup { label, error },
            })?;
            let urls = records.iter().map(|record| {
                // etcd's clients keep the trailing dot of a host name, and its members drop it.
                let is_host_name = record.host.parse::<Ipv4Addr>().is_err();
                let dot = if is_host_name && service == Service::Clients { "." } else { "" };
                let url = format!("{scheme}://{}{dot}:{}", record.host, record.port);
                WeightedUrl { url, priority: record.priority, weight: record.weight }
            });
            Ok(urls.collect())
        })
    }
}

/// Returns whether a name has SRV records.
///
/// # Errors
///
/// Returns an error if no DNS server gives a conclusive response.
pub fn has_records(name: &str) -> Result<bool, LookupError> {
    match DnsResolver::from_system()?.lookup(name) {
        Ok(_) => Ok(true),
        Err(LookupError::NotFound(_)) => Ok(false),
        Err(error) => Err(error),
    }
}
