//! Peer discovery for the autopilot: finds out which machines have data or run a cluster, and adds
//! an empty machine as a learner.
//!
//! Each machine serves its [`MachinePresence`] on the peer port, which says whether it is empty,
//! has data, or runs a cluster. A starting member collects the presence of all known machines, and
//! `lifecycle::discovery` then decides whether the member bootstraps, joins or waits.
//!
//! A *contact* is a peer URL, optionally followed by one of its host's IP addresses.

use std::collections::BTreeSet;
use std::future::ready;
use std::net::IpAddr;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::routing::{get, put};
use config::Config;
use futures_util::future::join_all;
use host::Incident;
use lifecycle::ForceHazard;
use lifecycle::discovery::{ClusterReport, DiscoveryRound, MachinePresence, UnusableResponse};
use pki::{CertificateAuthority, MachineDir};
use serde::{Deserialize, Serialize};
use state::Member;
use tls::Connector;
use tokio::net::lookup_host;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tracing::info;
use urls::{Url, Urls, ids};

use crate::lineage::{fetch_cluster_info, recorded_timeline};
use crate::machines::{is_valid, with_same_name};
use crate::peer_http::{PeerHttpClient, json_response, read_request, to_json};
use crate::pilot::Pilot;
use crate::{conflicts, member_reports};

const PATH: &str = "/autopilot";
const MEMBERS_PATH: &str = "/autopilot/members";

/// Separates the URL from the IP address in a contact.
const CONTACT_SEPARATOR: &str = " at ";

/// How many election timeouts to allow for an election to finish. A member without a leader also
/// queries its peers at this interval.
const ELECTION_WAIT_TIMEOUTS: u32 = 3;

/// A machine's response to a discovery request.
#[derive(Deserialize, Serialize)]
struct PresenceResponse {
    /// The hash of `--initial-cluster-token`. It detects an address that was reassigned to a
    /// machine of another cluster.
    cluster_name: String,
    presence: MachinePresence,
}

/// Returns the presence that this machine reports if it has no data. `founders` are the URLs of the
/// bootstrap members.
#[must_use]
pub fn empty_presence(config: &Config) -> MachinePresence {
    MachinePresence::Empty { member: own_member(config), founders: bootstrap_urls(config) }
}

/// Returns the discovery endpoint of a member that is still starting.
pub fn startup_routes(config: &Config, presence: watch::Receiver<MachinePresence>) -> Router {
    let cluster_name = cluster_name(config);
    let presence_route = move || {
        ready(json_response(Ok(PresenceResponse {
            cluster_name,
            presence: presence.borrow().clone(),
        })))
    };
    Router::new().route(PATH, get(presence_route))
}

/// Returns the autopilot endpoints that a running member serves to its peers.
pub fn routes(pilot: &Pilot) -> Router {
    let presence_route =
        async |State(pilot): State<Pilot>| json_response(Ok(running_presence(&pilot).await));
    let add_route = async |State(pilot): State<Pilot>, body: Body| {
        json_response(add_learner(&pilot, body).await)
    };
    let timeline_route = async |State(pilot): State<Pilot>| to_json(&pilot.timeline_report());
    let announce_route = async |State(pilot): State<Pilot>, body: Body| {
        json_response(pilot.receive_announcement(body).await)
    };
    let report_route = async |State(pilot): State<Pilot>, body: Body| {
        json_response(member_reports::handle_request(&pilot, body).await)
    };
    Router::new()
        .route(member_reports::PATH, put(report_route))
        .route(PATH, get(presence_route))
        .route(conflicts::PATH, get(timeline_route).put(announce_route))
        .route(MEMBERS_PATH, put(add_route))
        .with_state(pilot.clone())
}

/// Why the other machines cannot be looked up.
#[derive(Debug, thiserror::Error)]
pub enum PeerLookupError {
    /// The machine directory cannot be read.
    #[error(transparent)]
    MachineDir(#[from] pki::Error),
    /// The recorded timeline cannot be read.
    #[error(transparent)]
    DataDir(#[from] datadir::Error),
}

/// The error for a join request that the cluster has not accepted. Its message is a sentence
/// fragment, which the caller prints after "waiting for".
#[derive(Debug, thiserror::Error)]
#[error("{contact} to add this member: {why}")]
pub struct NotAdded {
    contact: String,
    why: String,
}

/// Queries all known machines concurrently for their presence.
///
/// # Errors
///
/// Returns an error if the machine's peer list or its timeline cannot be read.
pub async fn discover(
    config: &Config,
    connector: &Connector,
) -> Result<DiscoveryRound, PeerLookupError> {
    let settings = &config.autopilot;
    let time_limit = 2 * config.raft.election_timeout + config.connect_timeout();
    let mut contacts = BTreeSet::from_iter(bootstrap_urls(config));
    if let Some(path) = &settings.machine_dir {
        contacts.extend(MachineDir(path.clone()).peers()?.iter().map(Url::to_string));
    } else if config.cluster.initial_members.len() > 1 {
        contacts.extend(config.cluster.initial_members.values().flat_map(Urls::to_strings));
    }
    contacts.extend(
        join_all(settings.peers.iter().map(|url| resolve_contacts(url, time_limit))).await.concat(),
    );
    let timeline = recorded_timeline(&config.storage.data_dir)?;
    let obstacle = &if timeline.is_unknown() { unfollowed_promotion(config).await } else { None };
    let query = |contact: String| async move {
        let result = send::<PresenceResponse>(connector, &contact, (PATH, None), time_limit).await;
        let presence = result.map(|result| match result {
            Ok(PresenceResponse { presence: MachinePresence::Running(_), .. })
                if let Some(reason) = obstacle =>
            {
                MachinePresence::Occupied(reason.clone())
            }
            Ok(body) if body.cluster_name == cluster_name(config) => body.presence,
            Ok(_) => MachinePresence::Occupied("has another --initial-cluster-token".into()),
            Err(status) => MachinePresence::Occupied(status.message().into()),
        });
        (contact, presence)
    };
    let responses = join_all(contacts.into_iter().map(query)).await;
    Ok(DiscoveryRound {
        timeline,
        local_urls: config.peers.advertise_urls.to_strings(),
        bootstrap_urls: bootstrap_urls(config),
        responses,
    })
}

/// Returns why an empty machine may join no running cluster, if it has the CAs of a promotion that
/// no reachable member has followed. It would trust CAs that the cluster does not.
async fn unfollowed_promotion(config: &Config) -> Option<String> {
    let directory = MachineDir(config.autopilot.machine_dir.clone()?);
    let state = directory.ca_state().ok().filter(|state| !state.lost.is_empty())?;
    let own = CertificateAuthority::fingerprint(&state.newest()[1]).ok()?;
    let members = fetch_cluster_info(&directory, &directory.peers().unwrap_or_default()).await;
    let has_followed = members.iter().any(|(_, it)| it.fingerprints.contains(&own));
    (!has_followed).then(|| {
        format!(
            "lacks the CAs of this machine's promotion; to join it, move {} away, and run `etcdd \
             join --replace` with a new token",
            directory.0.display()
        )
    })
}

/// Completes once discovery shows that the cluster removed this member while it was partitioned.
/// Normally one of its old peers would notify the member, but all of them may have left the cluster
/// too.
pub async fn wait_until_removed(pilot: &Pilot, connector: &Connector) {
    let shows_removal = |round: DiscoveryRound| {
        DiscoveryRound { timeline: pilot.timeline_report().timeline, ..round }
            .is_member_removed(pilot.handle.identity())
    };
    while pilot.has_leader() || !discover(&pilot.config, connector).await.is_ok_and(shows_removal) {
        sleep(ELECTION_WAIT_TIMEOUTS * pilot.config.raft.election_timeout).await;
    }
}

/// Checks that no known machine has a quorum, before a forced start removes the other members.
///
/// # Errors
///
/// Returns an error if a machine has a quorum, or if [`discover`] fails.
pub async fn check_quorum_lost(config: &Config, connector: &Connector) -> Result<(), ForceHazard> {
    for _ in 0..ELECTION_WAIT_TIMEOUTS {
        // Wait first, because stopping this member may have triggered an election.
        sleep(config.raft.election_timeout).await;
        let round = discover(config, connector).await;
        for (url, response) in
            round.map_err(|error| ForceHazard::CheckFailed(error.to_string()))?.responses
        {
            if matches!(response, Ok(MachinePresence::Running(report)) if report.has_quorum) {
                return Err(ForceHazard::QuorumExists(url));
            }
        }
    }
    Ok(())
}

/// Requests that this member be added as a learner. `contact` is one that [`discover`] has found.
///
/// # Errors
///
/// Returns an error if the member was not added. The error describes what the member is waiting
/// for.
pub async fn request_join(
    config: &Config,
    connector: &Connector,
    contact: &str,
) -> Result<(), NotAdded> {
    let request = (MEMBERS_PATH, Some(to_json(&own_member(config))));
    let response = send(connector, contact, request, 2 * config.request_timeout()).await;
    let reason = match response {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(status)) => status.message().to_owned(),
        Err(UnusableResponse(reason)) => reason,
    };
    Err(NotAdded { contact: contact.to_owned(), why: reason })
}

/// Returns a contact for each IP address of the URL's host. If the lookup fails, returns the plain
/// URL, so that the connection attempt reports the error.
async fn resolve_contacts(url: &Url, time_limit: Duration) -> Vec<String> {
    match timeout(time_limit, lookup_host((url.host(), url.port()))).await {
        Ok(Ok(addresses)) if url.host().parse::<IpAddr>().is_err() => {
            addresses.map(|address| format!("{url}{CONTACT_SEPARATOR}{}", address.ip())).collect()
        }
        _ => vec![url.to_string()],
    }
}

async fn send<T: serde::de::DeserializeOwned>(
    connector: &Connector,
    contact: &str,
    (path, body): (&str, Option<String>),
    time_limit: Duration,
) -> Result<Result<T, Status>, UnusableResponse> {
    let (url, address) = contact.split_once(CONTACT_SEPARATOR).unwrap_or((contact, ""));
    let url = &url.parse::<Url>().map_err(|error| UnusableResponse(error.to_string()))?;
    let contact = PeerHttpClient { connector, url, address: address.parse().ok(), time_limit };
    contact.send(path, body).await.map_err(|error| UnusableResponse(error.message))
}

async fn running_presence(pilot: &Pilot) -> PresenceResponse {
    let has_quorum = pilot.has_quorum().await;
    let (registry, members) = pilot.registry_and_members();
    let presence = MachinePresence::Running(ClusterReport {
        cluster: pilot.handle.identity().cluster.0,
        has_quorum,
        admits: pilot.config.autopilot.is_on,
        members: members.current.values().cloned().collect(),
        replaced: registry.replaced.clone(),
        timeline: pilot.timeline_report().timeline,
    });
    PresenceResponse { cluster_name: cluster_name(&pilot.config), presence }
}

async fn add_learner(pilot: &Pilot, body: Body) -> Result<(), Status> {
    let Member { name, peer_urls, .. } = read_request(body).await?;
    let urls =
        Urls::parse(&peer_urls).map_err(|entry| Status::invalid_argument(entry.to_string()))?;
    let id = ids::bootstrap_member(&urls, &pki::new_secret());
    let peer_urls = urls.to_strings();
    let reject = |message: &str| Err(Status::failed_precondition(message));
    let checked = pilot.update_registry(|registry, members| {
        if !pilot.config.autopilot.is_on || registry.voters == 0 {
            return reject("the autopilot is not active yet; see `etcdctl autopilot status`");
        }
        if !registry.wants(&name) {
            return reject("this name is not among those of `etcdctl autopilot set --members`");
        }
        if members
            .current
            .values()
            .flat_map(|entry| &entry.peer_urls)
            .any(|entry| peer_urls.contains(entry))
        {
            return reject("a member has this peer URL");
        }
        let is_member = |id: u64| members.current.values().any(|entry| entry.id == id);
        if with_same_name(&name, &peer_urls.concat(), registry, members)
            .any(|entry| is_member(entry.member))
        {
            return reject(
                "another member has this name; join again with --name, or remove that one",
            );
        }
        let mut machines = registry.machines.iter();
        match machines
            .position(|entry| peer_urls == [&*entry.peer_url] && is_valid(entry, registry, members))
        {
            Some(index) => registry.machines[index].member = id.0,
            None if pilot.machine_dir().is_ok() => return reject("this machine needs a token"),
            None => {}
        }
        Ok(())
    });
    checked.await?;
    let learner = Member { id: id.0, peer_urls, name: String::new(), ..own_member(&pilot.config) };
    pilot.handle.cluster().add_spare_learner(learner).await.map_err(api::from_host_error)?;
    let reason = format!("the machine {name:?} asked to join");
    info!("added-peer-id" = %id, "reason" = reason, "added a learner automatically");
    pilot.handle.cluster().record_incident(&Incident::Added(id), &reason);
    Ok(())
}

fn own_member(config: &Config) -> Member {
    let name = config.name.clone();
    let peer_urls = config.peers.advertise_urls.to_strings();
    Member { id: 0, peer_urls, is_learner: false, name, client_urls: Vec::new() }
}

fn bootstrap_urls(config: &Config) -> Vec<String> {
    config.autopilot.founders.iter().map(Url::to_string).collect()
}

fn cluster_name(config: &Config) -> String {
    pki::hash(&config.cluster.initial_token)
}
