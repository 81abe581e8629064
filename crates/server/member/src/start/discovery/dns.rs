//! DNS discovery (`--discovery-srv`): each SRV record of a domain is the peer URL of one member.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use srv::{Domain, Service};
use tokio::net::lookup_host;
use tokio::task::spawn_blocking;
use tracing::{info, warn};
use urls::{Url, Urls};

use crate::{ClusterState, Config};

/// Why the initial cluster cannot be read from SRV records.
#[derive(Debug, thiserror::Error)]
pub(super) enum DnsDiscoveryError {
    #[error(transparent)]
    InvalidUrl(#[from] urls::BadUrl),
    #[error(transparent)]
    Panicked(#[from] tokio::task::JoinError),
    #[error("cannot find local etcd member {name:?} in SRV records")]
    NotListed { name: String },
    #[error("{secure}; {plain}")]
    NoRecords { secure: Box<srv::DiscoveryError>, plain: Box<srv::DiscoveryError> },
    #[error("lookup {host}: {error}")]
    NoAddress { host: String, error: std::io::Error },
    #[error("{0}; give that host an address, or delete its SRV record")]
    UnresolvedRecord(Box<Self>),
}

/// Returns the members in the domain's SRV records. The local member is recognized by the resolved
/// address of one of its peer URLs. The others get numbers as names until they publish their own.
pub(super) async fn discover_members(
    config: &Config,
    domain: &Domain,
) -> Result<BTreeMap<String, Urls>, DnsDiscoveryError> {
    let mut own = BTreeMap::new();
    for url in config.peers.advertise_urls.iter().filter(|url| !url.is_unix()) {
        own.extend(resolve(url).await?.into_iter().map(|address| (address, url)));
    }
    let mut numbers =
        (0_u32..).map(|number| number.to_string()).filter(|name| *name != config.name);
    let mut listed = Vec::new();
    for url in lookup_srv(domain.clone()).await?.iter() {
        let addresses = match resolve(url).await {
            Ok(addresses) => addresses,
            // A joining member compares its list with the cluster's, so it may skip a record.
            Err(error) if config.cluster.initial_state == ClusterState::Existing => {
                warn_skipped(&error.to_string());
                continue;
            }
            // Members that skipped each other would bootstrap separate clusters.
            Err(error) => return Err(DnsDiscoveryError::UnresolvedRecord(Box::new(error))),
        };
        let name = match addresses.iter().find_map(|address| own.get(address)) {
            Some(own) if own.scheme() == url.scheme() => config.name.clone(),
            Some(own) => {
                warn_skipped(&format!(
                    "bootstrap at {url} from DNS has scheme mismatch with expected peer {own}"
                ));
                continue;
            }
            None => numbers.next().expect("a DNS response has fewer than 2^32 records"),
        };
        let node = format!("{name}={url}");
        info!("node" = node, "got bootstrap from DNS for etcd-server");
        listed.push(node);
    }
    let members = urls::parse_cluster(&listed.join(","))?;
    if !members.contains_key(&config.name) {
        return Err(DnsDiscoveryError::NotListed { name: config.name.to_string() });
    }
    Ok(members)
}

/// Looks up the SRV records for both TLS and plaintext peers. Most domains have only one kind.
async fn lookup_srv(domain: Domain) -> Result<Urls, DnsDiscoveryError> {
    let found = spawn_blocking(move || domain.urls(Service::Peers)).await;
    let urls = match found? {
        [Ok(secure), Ok(plain)] => [secure, plain].concat(),
        [Ok(urls), Err(why)] | [Err(why), Ok(urls)] => {
            warn_skipped(&why.to_string());
            urls
        }
        [Err(secure), Err(plain)] => {
            return Err(DnsDiscoveryError::NoRecords {
                secure: secure.into(),
                plain: plain.into(),
            });
        }
    };
    Ok(Urls::parse(&urls)?)
}

async fn resolve(url: &Url) -> Result<Vec<SocketAddr>, DnsDiscoveryError> {
    let found = lookup_host((url.host(), url.port())).await;
    Ok(found
        .map_err(|error| DnsDiscoveryError::NoAddress { host: url.host().to_string(), error })?
        .collect())
}

fn warn_skipped(reason: &str) {
    warn!("error" = reason, "failed to resolve during SRV discovery");
}
