//! Asks and shows what machines hold, and adds a machine as a learner.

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
use lifecycle::discovery::{ClusterReport, DiscoveryRound, NoResponse, Presence};
use pki::MachineDir;
use serde::{Deserialize, Serialize};
use state::Member;
use tls::Connector;
use tokio::net::lookup_host;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tracing::info;
use urls::{Url, Urls, ids};

use crate::exchange::{Contact, answer, json, request};
use crate::lineage::recorded_timeline;
use crate::machines::{is_valid, namesakes};
use crate::pilot::Pilot;
use crate::{conflicts, member_reports};

const PATH: &str = "/autopilot";
const MEMBERS_PATH: &str = "/autopilot/members";

/// Joins a URL and one of its addresses in the name of a contact.
const AT: &str = " at ";

/// A member without a leader asks once in this many election timeouts. An election takes fewer.
const DOUBT_EVERY: u32 = 3;

/// The answer of a machine.
#[derive(Deserialize, Serialize)]
struct Shown {
    /// The hash of `--initial-cluster-token`. An address can pass to a machine of another cluster.
    cluster_name: String,
    presence: Presence,
}

/// The presence of this machine if it has no data.
#[must_use]
pub fn empty(config: &Config) -> Presence {
    Presence::Empty { member: own_member(config), founders: founders(config) }
}

/// The page of a member that does not run yet.
pub fn starting_page(config: &Config, presence: watch::Receiver<Presence>) -> Router {
    let cluster_name = cluster_name(config);
    let show =
        move || ready(answer(Ok(Shown { cluster_name, presence: presence.borrow().clone() })));
    Router::new().route(PATH, get(show))
}

/// The pages of a running member, for its peers.
pub fn pages(pilot: &Pilot) -> Router {
    let show = async |State(pilot): State<Pilot>| answer(Ok(report(&pilot).await));
    let add = async |State(pilot): State<Pilot>, body: Body| answer(admit(&pilot, body).await);
    let timeline = async |State(pilot): State<Pilot>| json(&pilot.timeline_report());
    let announce = async |State(pilot): State<Pilot>, body: Body| {
        answer(pilot.receive_announcement(body).await)
    };
    let describe = async |State(pilot): State<Pilot>, body: Body| {
        answer(member_reports::respond(&pilot, body).await)
    };
    Router::new()
        .route(member_reports::PATH, put(describe))
        .route(PATH, get(show))
        .route(conflicts::PATH, get(timeline).put(announce))
        .route(MEMBERS_PATH, put(add))
        .with_state(pilot.clone())
}

/// Why the other machines cannot be looked up.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// The machine directory cannot be read.
    #[error(transparent)]
    MachineDir(#[from] pki::Error),
    /// The recorded timeline cannot be read.
    #[error(transparent)]
    DataDir(#[from] datadir::Error),
}

/// The cluster has not added this member. The message completes "waiting for".
#[derive(Debug, thiserror::Error)]
#[error("{contact} to add this member: {why}")]
pub struct NotAdded {
    contact: String,
    why: String,
}

/// Asks all known machines at the same time.
///
/// # Errors
///
/// When the machine's list of peers cannot be read.
pub async fn discover(
    config: &Config,
    connector: &Connector,
) -> Result<DiscoveryRound, DiscoveryError> {
    let (settings, patience) =
        (&config.cluster.autopilot, 2 * config.election_timeout + config.connect_timeout());
    let mut contacts = BTreeSet::from_iter(founders(config));
    if let Some(path) = &settings.machine_dir {
        contacts.extend(MachineDir(path.clone()).peers()?.iter().map(Url::to_string));
    } else if config.initial_cluster.len() > 1 {
        contacts.extend(config.initial_cluster.values().flat_map(Urls::to_strings));
    }
    contacts
        .extend(join_all(settings.peers.iter().map(|url| expand(url, patience))).await.concat());
    let ask = |contact: String| async move {
        let answer = send::<Shown>(connector, &contact, (PATH, None), patience).await;
        let presence = answer.map(|answer| match answer {
            Ok(shown) if shown.cluster_name == cluster_name(config) => shown.presence,
            Ok(_) => Presence::Occupied("has another --initial-cluster-token".into()),
            Err(status) => Presence::Occupied(status.message().into()),
        });
        (contact, presence)
    };
    let answers = join_all(contacts.into_iter().map(ask)).await;
    Ok(DiscoveryRound {
        timeline: recorded_timeline(&config.data_dir)?,
        urls: config.advertise_peer_urls.to_strings(),
        founders: founders(config),
        answers,
    })
}

/// Returns when the cluster has removed this member while it was cut off. Only former peers would
/// tell it that, and all of them may be gone.
pub async fn until_excluded(pilot: &Pilot, connector: &Connector) {
    let excludes = |round: DiscoveryRound| {
        DiscoveryRound { timeline: pilot.timeline_report().timeline, ..round }
            .excludes(pilot.handle.identity())
    };
    while pilot.is_led() || !discover(&pilot.config, connector).await.is_ok_and(excludes) {
        sleep(DOUBT_EVERY * pilot.config.election_timeout).await;
    }
}

/// Checks that no known machine has a quorum. A forced cluster would remove its members.
///
/// # Errors
///
/// When one has, or as [`discover`].
pub async fn check_quorum_lost(config: &Config, connector: &Connector) -> Result<(), ForceHazard> {
    for _ in 0..DOUBT_EVERY {
        // The stop of this member may have caused an election.
        sleep(config.election_timeout).await;
        let round = discover(config, connector).await;
        for (url, answer) in
            round.map_err(|error| ForceHazard::CheckFailed(error.to_string()))?.answers
        {
            if matches!(answer, Ok(Presence::Running(report)) if report.has_quorum) {
                return Err(ForceHazard::QuorumExists(url));
            }
        }
    }
    Ok(())
}

/// Asks a contact from a [`discover`] to add this member as a learner.
///
/// # Errors
///
/// What the member waits for, if it is not added.
pub async fn enlist(config: &Config, connector: &Connector, contact: &str) -> Result<(), NotAdded> {
    let request = (MEMBERS_PATH, Some(json(&own_member(config))));
    let answer = send(connector, contact, request, 2 * config.request_timeout()).await;
    let why = match answer {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(status)) => status.message().to_owned(),
        Err(NoResponse(why)) => why,
    };
    Err(NotAdded { contact: contact.to_owned(), why })
}

/// A contact for each address of the URL's host. Without any, the attempt reports the error.
async fn expand(url: &Url, patience: Duration) -> Vec<String> {
    match timeout(patience, lookup_host((url.host(), url.port()))).await {
        Ok(Ok(found)) if url.host().parse::<IpAddr>().is_err() => {
            found.map(|address| format!("{url}{AT}{}", address.ip())).collect()
        }
        _ => vec![url.to_string()],
    }
}

async fn send<T: serde::de::DeserializeOwned>(
    connector: &Connector,
    contact: &str,
    (path, body): (&str, Option<String>),
    patience: Duration,
) -> Result<Result<T, Status>, NoResponse> {
    let (url, address) = contact.split_once(AT).unwrap_or((contact, ""));
    let url = &url.parse::<Url>().map_err(|error| NoResponse(error.to_string()))?;
    let contact = Contact { connector, url, address: address.parse().ok(), patience };
    contact.send(path, body).await.map_err(|error| NoResponse(error.message))
}

async fn report(pilot: &Pilot) -> Shown {
    let has_quorum = pilot.has_quorum().await;
    let (registry, members) = pilot.cluster();
    let presence = Presence::Running(ClusterReport {
        cluster: pilot.handle.identity().cluster.0,
        has_quorum,
        admits: pilot.config.cluster.autopilot.is_on,
        members: members.current.values().cloned().collect(),
        replaced: registry.replaced.clone(),
        timeline: pilot.timeline_report().timeline,
    });
    Shown { cluster_name: cluster_name(&pilot.config), presence }
}

async fn admit(pilot: &Pilot, body: Body) -> Result<(), Status> {
    let Member { name, peer_urls, .. } = request(body).await?;
    let urls = Urls::parse(&peer_urls).map_err(|it| Status::invalid_argument(it.to_string()))?;
    let (id, peer_urls) = (ids::founding_member(&urls, &pki::new_secret()), urls.to_strings());
    let refuse = |why: &str| Err(Status::failed_precondition(why));
    let checked = pilot.change(|registry, members| {
        if !pilot.config.cluster.autopilot.is_on || registry.voters == 0 {
            return refuse("the autopilot is not active yet; see `etcdctl autopilot status`");
        }
        if !registry.wants(&name) {
            return refuse("this name is not among those of `etcdctl autopilot set --members`");
        }
        if members.current.values().flat_map(|it| &it.peer_urls).any(|it| peer_urls.contains(it)) {
            return refuse("a member has this peer URL");
        }
        let is_member = |id: u64| members.current.values().any(|it| it.id == id);
        if namesakes(&name, &peer_urls.concat(), registry, members).any(|it| is_member(it.member)) {
            return refuse(
                "another member has this name; join again with --name, or remove that one",
            );
        }
        let mut machines = registry.machines.iter();
        match machines
            .position(|it| peer_urls == [&*it.peer_url] && is_valid(it, registry, members))
        {
            Some(at) => registry.machines[at].member = id.0,
            None if pilot.machine_dir().is_ok() => return refuse("this machine needs a token"),
            None => {}
        }
        Ok(())
    });
    checked.await?;
    let learner = Member { id: id.0, peer_urls, name: String::new(), ..own_member(&pilot.config) };
    pilot.handle.add_spare_learner(learner).await.map_err(api::status_of)?;
    let reason = format!("the machine {name:?} asked to join");
    info!("added-peer-id" = %id, "reason" = reason, "added a learner automatically");
    pilot.handle.record_incident(&Incident::Added(id), &reason);
    Ok(())
}

fn own_member(config: &Config) -> Member {
    let (name, peer_urls) = (config.name.clone(), config.advertise_peer_urls.to_strings());
    Member { id: 0, peer_urls, is_learner: false, name, client_urls: Vec::new() }
}

fn founders(config: &Config) -> Vec<String> {
    config.cluster.autopilot.founders.iter().map(Url::to_string).collect()
}

fn cluster_name(config: &Config) -> String {
    pki::hash(&config.initial_cluster_token)
}
