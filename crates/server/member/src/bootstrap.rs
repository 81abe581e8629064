//! How a member without a log gets into its cluster: it founds the cluster or joins it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::ids;
use state::Member;
use tokio::time;
use units::{ClusterId, NodeId};
use urls::{Url, Urls};

use crate::ask::{self, Membership, Reach};
use crate::config::ClusterState;
use crate::{BadConfig, Config};

/// How long to retry the lookup of host names, as in etcd.
const RESOLVE_PATIENCE: Duration = Duration::from_secs(30);

/// The pause between two lookups.
const RESOLVE_AGAIN: Duration = Duration::from_millis(500);

/// The identity of this member, and the members of its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) cluster: ClusterId,
    pub(crate) id: NodeId,
    /// All members by id, including this one.
    pub(crate) members: Vec<Member>,
    /// Whether these members found the cluster. Otherwise the cluster exists, and its log contains
    /// its members.
    pub(crate) founds: bool,
}

impl Origin {
    /// Whether this member joins a cluster in which it has already taken part.
    pub(crate) fn has_started(&self) -> bool {
        !self.founds && is_started(&self.members, self.id)
    }
}

/// Why a member cannot get into its cluster. The messages are etcd's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refused {
    /// The cluster exists, and this member has already taken part in it.
    #[error("member {0} has already been bootstrapped")]
    AlreadyBootstrapped(NodeId),
    /// No member of the cluster answers.
    #[error(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from \
         the given URLs"
    )]
    ClusterUnknown,
    /// The flags list a URL twice.
    #[error("initial cluster {0} has duplicate url")]
    DuplicateUrl(String),
    /// `--initial-cluster` and `--initial-advertise-peer-urls` differ for this member.
    #[error("{0}")]
    Mismatch(String),
    /// The flags do not name this member.
    #[error("couldn't find local name {0:?} in the initial cluster configuration")]
    NameUnknown(String),
    /// The members of the cluster are not those in the flags.
    #[error("error validating peerURLs {members}: {why}")]
    OtherMembers { members: String, why: String },
    /// The cluster has more learners than `--max-learners` allows.
    #[error("{}", BadConfig::TooManyLearners)]
    TooManyLearners,
}

/// Determines the identity of this member and the members of its cluster.
pub(crate) async fn origin(config: &Config, reach: &Reach<'_>) -> Result<Origin, Refused> {
    let cluster = &config.initial_cluster;
    let Some(own) = cluster.get(&config.name) else {
        return Err(Refused::NameUnknown(config.name.clone()));
    };
    let mut others = Vec::new();
    for (name, urls) in cluster {
        if *name != config.name {
            others.extend(urls.iter().cloned());
        }
    }
    match config.initial_cluster_state {
        ClusterState::New => {
            // As in etcd, only founders are checked. If a member joins, its cluster knows its peer
            // URLs already.
            check_advertised(config, own).await?;
            check_duplicates(cluster)?;
            let origin = founding(config);
            // No answer is normal here, because the other founders may not run yet.
            let known = ask::membership(&others, reach, config.connect_timeout()).await;
            let founded = known.is_some_and(|known| is_started(&known.members, origin.id));
            if founded { Err(Refused::AlreadyBootstrapped(origin.id)) } else { Ok(origin) }
        }
        ClusterState::Existing => {
            check_duplicates(cluster)?;
            let known = ask::membership(&others, reach, config.connect_timeout())
                .await
                .ok_or(Refused::ClusterUnknown)?;
            joining(config, known).await
        }
    }
}

/// Whether this member has joined its cluster before. A member publishes its client URLs when it
/// joins.
fn is_started(members: &[Member], id: NodeId) -> bool {
    members.iter().any(|member| member.id == id.0 && !member.client_urls.is_empty())
}

/// The cluster that the flags describe. It is the same on every member with the same flags.
fn founding(config: &Config) -> Origin {
    let members = datadir::etcd::founders(&config.initial_cluster, &config.initial_cluster_token);
    let own = members.iter().find(|member| member.name == config.name);
    let id = NodeId(own.expect("the name was looked up before").id);
    let cluster = ids::cluster(members.iter().map(|member| NodeId(member.id)));
    Origin { cluster, id, members, founds: true }
}

/// Matches the members of the running cluster with those that the flags list, by their peer URLs.
async fn joining(config: &Config, known: Membership) -> Result<Origin, Refused> {
    let refused = |why: String| Refused::OtherMembers { members: in_words(&known), why };
    let mut members = known.members.clone();
    members.sort_by_key(|member| member.id);
    if members.len() != config.initial_cluster.len() {
        return Err(refused("member count is unequal".to_owned()));
    }
    if members.iter().filter(|member| member.is_learner).count() > config.learners_max {
        return Err(Refused::TooManyLearners);
    }
    let token = &config.initial_cluster_token;
    let mut listed: Vec<(&String, &Urls)> = config.initial_cluster.iter().collect();
    // In etcd's order, because the error names the last mismatch.
    listed.sort_by_key(|(_, urls)| ids::founding_member(urls, token));
    let mut own = None;
    for member in &mut members {
        let mut last_mismatch = String::new();
        let mut matching = None;
        for (at, (_, urls)) in listed.iter().enumerate() {
            match same_places(&member.peer_urls, &urls.to_strings()).await {
                Ok(()) => {
                    matching = Some(at);
                    break;
                }
                Err(mismatch) => last_mismatch = mismatch,
            }
        }
        let Some(at) = matching else {
            return Err(refused(format!(
                "PeerURLs: no match found for existing member ({}, [{}]), last resolver error \
                 ({last_mismatch})",
                NodeId(member.id),
                member.peer_urls.join(" ")
            )));
        };
        let (name, _) = listed.remove(at);
        if *name == config.name {
            own = Some(NodeId(member.id));
        }
        member.name.clone_from(name);
    }
    let id = own.expect("each listed member matches one of the cluster, and this one is listed");
    Ok(Origin { cluster: known.cluster, id, members, founds: false })
}

/// The members of a cluster as etcd's errors show them.
fn in_words(known: &Membership) -> String {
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
    let members: Vec<String> = known.members.iter().map(member).collect();
    // The answer of another member does not contain the removed members.
    let (cluster, members) = (known.cluster, members.join(" "));
    format!("{{ClusterID:{cluster} Members:[{members}] RemovedMemberIDs:[]}}")
}

fn check_duplicates(cluster: &BTreeMap<String, Urls>) -> Result<(), Refused> {
    let mut seen = BTreeSet::new();
    let mut urls = cluster.values().flat_map(Urls::iter);
    if urls.all(|url| seen.insert(url.as_str())) {
        return Ok(());
    }
    Err(Refused::DuplicateUrl(listing(cluster.iter())))
}

/// Checks that `--initial-cluster` and `--initial-advertise-peer-urls` have the same URLs for this
/// member.
async fn check_advertised(config: &Config, listed: &Urls) -> Result<(), Refused> {
    let (advertised, own) = (config.advertise_peer_urls.to_strings(), listed.to_strings());
    let Err(why) = same_places(&advertised, &own).await else { return Ok(()) };
    let missing = |from: &[String], all: &[String]| {
        all.iter().filter(|url| !from.contains(url)).cloned().collect::<Vec<_>>()
    };
    // Here, too, etcd shows the advertised URLs.
    let cluster = listing([(&config.name, &config.advertise_peer_urls)]);
    let unadvertised = missing(&advertised, &own);
    if !unadvertised.is_empty() {
        let listed: Vec<_> =
            unadvertised.iter().map(|url| format!("{}={url}", config.name)).collect();
        return Err(Refused::Mismatch(format!(
            "--initial-cluster has {} but missing from --initial-advertise-peer-urls={} ({why})",
            listed.join(","),
            advertised.join(",")
        )));
    }
    let unlisted = missing(&own, &advertised);
    if !unlisted.is_empty() {
        return Err(Refused::Mismatch(format!(
            "--initial-advertise-peer-urls has {} but missing from --initial-cluster={cluster}",
            unlisted.join(",")
        )));
    }
    Err(Refused::Mismatch(format!(
        "failed to resolve {} to match --initial-cluster={cluster} ({why})",
        advertised.join(",")
    )))
}

/// Names and peer URLs as `--initial-cluster` lists them, in etcd's order.
pub(crate) fn listing<'a>(members: impl IntoIterator<Item = (&'a String, &'a Urls)>) -> String {
    let urls = |(name, urls): (&String, &Urls)| {
        urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>()
    };
    let mut listed: Vec<String> = members.into_iter().flat_map(urls).collect();
    listed.sort_unstable();
    listed.join(",")
}

/// Checks whether two lists of URLs are equal, either literally or after their host names are
/// resolved. The error describes the difference in etcd's words.
async fn same_places(one: &[String], other: &[String]) -> Result<(), String> {
    if one.len() != other.len() {
        return Err(format!("len({}) != len({})", go::quote_each(one), go::quote_each(other)));
    }
    if one == other {
        return Ok(());
    }
    let parsed = |urls| Urls::parse(urls).map_err(|error| error.to_string());
    let (one, other) = (parsed(one)?, parsed(other)?);
    let both = async { (places(&one).await, places(&other).await) };
    let (one, other) = time::timeout(RESOLVE_PATIENCE, both)
        .await
        .map_err(|_| "context deadline exceeded".to_owned())?;
    match one.iter().zip(&other).find(|(one, other)| one != other) {
        Some((one, other)) => Err(format!("resolved urls: {one:?} != {other:?}")),
        None => Ok(()),
    }
}

/// The URLs with addresses instead of host names, sorted. Retries until every name is resolved.
async fn places(urls: &Urls) -> Vec<String> {
    let mut places = Vec::new();
    for url in urls.iter() {
        loop {
            match resolve(url).await {
                Ok(place) => {
                    places.push(format!("{}://{place}", url.scheme()));
                    break;
                }
                Err(error) => {
                    tracing::warn!("url" = %url, "error" = %error, "failed to resolve URL Host");
                    time::sleep(RESOLVE_AGAIN).await;
                }
            }
        }
    }
    places.sort();
    places
}

async fn resolve(url: &Url) -> std::io::Result<String> {
    if url.is_unix() {
        return Ok(url.address());
    }
    let mut found = tokio::net::lookup_host((url.host(), url.port())).await?;
    let found = found.next().ok_or_else(|| std::io::Error::other("the host has no address"))?;
    Ok(found.to_string())
}

#[cfg(test)]
mod tests;
