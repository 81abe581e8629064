//! The names of etcd's SRV records, and the URLs that the records stand for.

use std::net::Ipv4Addr;

use crate::resolver::DnsResolver;

/// The place of a cluster's records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Domain {
    /// `--discovery-srv`: the domain's name.
    pub name: String,
    /// `--discovery-srv-name`: tells several clusters in one domain apart. It may be empty.
    pub suffix: String,
}

/// Which URLs of the members are looked up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// The client URLs.
    Clients,
    /// The peer URLs.
    Peers,
}

/// The URL that a record stands for, and how much it is preferred (RFC 2782).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WeightedUrl {
    /// The URL.
    pub url: String,
    /// URLs with a lower number are used first.
    pub priority: u16,
    /// Its share among the URLs of its priority.
    pub weight: u16,
}

impl Domain {
    /// Looks up the URLs with `https`, and those with `http`. Each list is sorted by priority, and
    /// is not empty. The errors have Go's words.
    pub fn urls(&self, service: Service) -> [Result<Vec<String>, String>; 2] {
        let urls =
            |records: Vec<WeightedUrl>| records.into_iter().map(|record| record.url).collect();
        self.records(service).map(|found| found.map(urls))
    }

    /// The same as [`urls`](Self::urls), with priorities and weights.
    pub fn records(&self, service: Service) -> [Result<Vec<WeightedUrl>, String>; 2] {
        let resolver = DnsResolver::from_system();
        let service_name = match service {
            Service::Clients => "etcd-client",
            Service::Peers => "etcd-server",
        };
        let dash = if self.suffix.is_empty() { "" } else { "-" };
        [("https", "-ssl"), ("http", "")].map(|(scheme, ssl)| {
            let label = format!("_{service_name}{ssl}{dash}{}", self.suffix);
            let found = resolver
                .as_ref()
                .map_err(ToString::to_string)?
                .lookup(&format!("{label}._tcp.{}", self.name));
            let records = found.map_err(|why| match service {
                Service::Clients => why.to_string(),
                Service::Peers => format!("error querying DNS SRV records for {label} {why}"),
            })?;
            let urls = records.iter().map(|record| {
                // etcd's clients keep the final dot of a name, and its members drop it.
                let is_name = record.host.parse::<Ipv4Addr>().is_err();
                let dot = if is_name && service == Service::Clients { "." } else { "" };
                let url = format!("{scheme}://{}{dot}:{}", record.host, record.port);
                WeightedUrl { url, priority: record.priority, weight: record.weight }
            });
            Ok(urls.collect())
        })
    }
}
