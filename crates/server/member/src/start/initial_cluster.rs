//! Validates the `--initial-*` flags of a member that has no Raft log yet, against each other and
//! against the running cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::ids;
use config::{ClusterState, Config, Error, format_initial_cluster};
use lifecycle::{Event, InitialCluster, Membership};
use raftlog::Identity;
use state::Member;
use tokio::time;
use units::NodeId;
use urls::{Url, Urls};

/// How long to retry DNS lookups, as in etcd.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);

const RESOLVE_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Checks the flags, and returns the cluster that they would bootstrap. Members with the same flags
/// compute the same cluster. Error messages match etcd's.
pub(super) async fn initial_cluster(config: &Config) -> Result<InitialCluster, Error> {
    let cluster = &config.cluster.initial_members;
    let name = &config.name;
    let not_listed_error =
        || format!("couldn't find local name {name:?} in the initial cluster configuration");
    let own = cluster.get(name).ok_or_else(|| Error::Bootstrap(not_listed_error()))?;
    // As in etcd, only bootstrap members are checked. The peer URLs of a joining member are already
    // registered in the cluster.
    if config.cluster.initial_state == ClusterState::New {
        check_advertised(config, own).await.map_err(|cause| Error::Bootstrap(cause.to_string()))?;
    }
    check_duplicates(cluster).map_err(|cause| Error::Bootstrap(cause.to_string()))?;
    let members = datadir::etcd::bootstrap_members(cluster, &config.cluster.initial_token);
    let own = members.iter().find(|member| member.name == *name).expect("the name is listed");
    let cluster = ids::cluster(members.iter().map(|member| NodeId(member.id)));
    Ok(InitialCluster { identity: Identity { node: NodeId(own.id), cluster }, members })
}

/// Returns the peer URLs of the other members in `--initial-cluster`.
pub(super) fn other_peer_urls(config: &Config) -> Vec<Url> {
    let others = config.cluster.initial_members.iter().filter(|(name, _)| **name != config.name);
    others.flat_map(|(_, urls)| urls.iter().cloned()).collect()
}

/// Matches the members of the running cluster against `--initial-cluster`, by their peer URLs.
pub(super) async fn match_members(config: &Config, membership: Membership) -> Event {
    match match_all(config, &membership).await {
        Ok(own) => Event::MembersMatched { membership, local_id: Some(own), mismatch: None },
        Err(cause) => {
            let mismatch = Some(format!(
                "error validating peerURLs {}: {cause}",
                format_like_etcd(&membership)
            ));
            // Compare the URLs literally, because resolving the name of a member that is gone can
            // take long.
            let urls = config.cluster.initial_members[&config.name].to_strings();
            let own = membership.members.iter().find(|member| member.peer_urls == urls);
            Event::MembersMatched {
                local_id: own.map(|member| NodeId(member.id)),
                membership,
                mismatch,
            }
        }
    }
}

/// Why `--initial-cluster` contradicts the cluster or the other flags. The messages are etcd's.
#[derive(Debug, thiserror::Error)]
enum ClusterFlagMismatch {
    #[error("member count is unequal")]
    MemberCount,
    #[error(
        "PeerURLs: no match found for existing member ({id}, [{urls}]), last resolver error \
         ({last_mismatch})"
    )]
    UnmatchedMember { id: NodeId, urls: String, last_mismatch: String },
    #[error("initial cluster {cluster} has duplicate url")]
    DuplicateUrl { cluster: String },
    #[error(
        "--initial-cluster has {listed} but missing from \
         --initial-advertise-peer-urls={advertised} ({cause})"
    )]
    NotAdvertised { listed: String, advertised: String, cause: UrlMismatch },
    #[error(
        "--initial-advertise-peer-urls has {unlisted} but missing from \
         --initial-cluster={cluster}"
    )]
    NotListed { unlisted: String, cluster: String },
    #[error("failed to resolve {advertised} to match --initial-cluster={cluster} ({cause})")]
    Unresolved { advertised: String, cluster: String, cause: UrlMismatch },
}

/// Returns this member's ID if every member of the cluster matches one in `--initial-cluster`.
async fn match_all(
    config: &Config,
    membership: &Membership,
) -> Result<NodeId, ClusterFlagMismatch> {
    let mut members: Vec<&Member> = membership.members.iter().collect();
    members.sort_by_key(|member| member.id);
    if members.len() != config.cluster.initial_members.len() {
        return Err(ClusterFlagMismatch::MemberCount);
    }
    let token = &config.cluster.initial_token;
    let mut listed: Vec<(&String, &Urls)> = config.cluster.initial_members.iter().collect();
    // Sort as etcd does, because the error message includes the last mismatch.
    listed.sort_by_key(|(_, urls)| ids::bootstrap_member(urls, token));
    let mut local_id = None;
    for member in members {
        let mut last_mismatch = String::new();
        let mut matching = None;
        for (index, (_, urls)) in listed.iter().enumerate() {
            match check_same_addresses(&member.peer_urls, &urls.to_strings()).await {
                Ok(()) => {
                    matching = Some(index);
                    break;
                }
                Err(mismatch) => last_mismatch = mismatch.to_string(),
            }
        }
        let Some(index) = matching else {
            return Err(ClusterFlagMismatch::UnmatchedMember {
                id: NodeId(member.id),
                urls: member.peer_urls.join(" "),
                last_mismatch,
            });
        };
        if *listed.remove(index).0 == config.name {
            local_id = Some(NodeId(member.id));
        }
    }
    Ok(local_id.expect("every member in --initial-cluster has matched, including the local one"))
}

/// Formats a member list as it appears in etcd's error messages.
fn format_like_etcd(membership: &Membership) -> String {
    let member = |member: &Member| {
        let Member { id, peer_urls, is_learner, name, client_urls } = member;
        format!(
            "&{{ID:{} RaftAttributes:{{PeerURLs:[{}] IsLearner:{is_learner}}} \
             Attributes:{{Name:{name} ClientURLs:[{}]}}}}",
            NodeId(*id),
            peer_urls.join(" "),
            client_urls.join(" ")
        )
    };
    let members: Vec<String> = membership.members.iter().map(member).collect();
    // A peer's member list does not include the removed members.
    let cluster = membership.cluster;
    let members = members.join(" ");
    format!("{{ClusterID:{cluster} Members:[{members}] RemovedMemberIDs:[]}}")
}

fn check_duplicates(cluster: &BTreeMap<String, Urls>) -> Result<(), ClusterFlagMismatch> {
    let mut seen = BTreeSet::new();
    let mut urls = cluster.values().flat_map(Urls::iter);
    if urls.all(|url| seen.insert(url.as_str())) {
        return Ok(());
    }
    Err(ClusterFlagMismatch::DuplicateUrl { cluster: format_initial_cluster(cluster.iter()) })
}

/// Checks that `--initial-cluster` and `--initial-advertise-peer-urls` have the same URLs for this
/// member.
async fn check_advertised(config: &Config, listed: &Urls) -> Result<(), ClusterFlagMismatch> {
    let advertised = config.peers.advertise_urls.to_strings();
    let listed_urls = listed.to_strings();
    let Err(cause) = check_same_addresses(&advertised, &listed_urls).await else { return Ok(()) };
    let missing = |from: &[String], all: &[String]| {
        all.iter().filter(|url| !from.contains(url)).cloned().collect::<Vec<_>>()
    };
    // etcd's messages show the advertised URLs as the value of `--initial-cluster`, too.
    let cluster = format_initial_cluster([(&config.name, &config.peers.advertise_urls)]);
    let unadvertised = missing(&advertised, &listed_urls);
    if !unadvertised.is_empty() {
        let listed: Vec<_> =
            unadvertised.iter().map(|url| format!("{}={url}", config.name)).collect();
        return Err(ClusterFlagMismatch::NotAdvertised {
            listed: listed.join(","),
            advertised: advertised.join(","),
            cause,
        });
    }
    let unlisted = missing(&listed_urls, &advertised);
    if !unlisted.is_empty() {
        return Err(ClusterFlagMismatch::NotListed { unlisted: unlisted.join(","), cluster });
    }
    Err(ClusterFlagMismatch::Unresolved { advertised: advertised.join(","), cluster, cause })
}

/// Why two lists of URLs do not resolve to the same addresses. The messages are etcd's.
#[derive(Debug, thiserror::Error)]
enum UrlMismatch {
    #[error(transparent)]
    Invalid(#[from] urls::BadUrl),
    #[error("len({left}) != len({right})")]
    Count { left: String, right: String },
    #[error("context deadline exceeded")]
    ResolveTimeout,
    #[error("resolved urls: {left:?} != {right:?}")]
    Addresses { left: String, right: String },
}

/// Checks that two lists of URLs are equal, either literally or after resolving their host names.
/// The error describes the difference as etcd does.
async fn check_same_addresses(left: &[String], right: &[String]) -> Result<(), UrlMismatch> {
    if left.len() != right.len() {
        return Err(UrlMismatch::Count {
            left: go::quote_each(left),
            right: go::quote_each(right),
        });
    }
    if left == right {
        return Ok(());
    }
    let left = Urls::parse(left)?;
    let right = Urls::parse(right)?;
    let both = async { (resolve_all(&left).await, resolve_all(&right).await) };
    let (left, right) =
        time::timeout(RESOLVE_TIMEOUT, both).await.map_err(|_| UrlMismatch::ResolveTimeout)?;
    match left.iter().zip(&right).find(|(left, right)| left != right) {
        Some((left, right)) => {
            Err(UrlMismatch::Addresses { left: left.to_string(), right: right.to_string() })
        }
        None => Ok(()),
    }
}

/// Returns the sorted URLs, with IP addresses instead of host names. Retries until every name
/// resolves.
async fn resolve_all(urls: &Urls) -> Vec<String> {
    let mut resolved = Vec::new();
    for url in urls.iter() {
        loop {
            match resolve(url).await {
                Ok(address) => {
                    resolved.push(format!("{}://{address}", url.scheme()));
                    break;
                }
                Err(error) => {
                    tracing::warn!("url" = %url, "error" = %error, "failed to resolve URL Host");
                    time::sleep(RESOLVE_RETRY_DELAY).await;
                }
            }
        }
    }
    resolved.sort();
    resolved
}

async fn resolve(url: &Url) -> std::io::Result<String> {
    if url.is_unix() {
        return Ok(url.address());
    }
    let mut addresses = tokio::net::lookup_host((url.host(), url.port())).await?;
    let addresses =
        addresses.next().ok_or_else(|| std::io::Error::other("the host has no address"))?;
    Ok(addresses.to_string())
}

#[cfg(test)]
mod tests;
