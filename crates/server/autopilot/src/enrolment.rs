//! How a machine gets certificates. It has none yet, or only expired ones, so it connects to the
//! peer port as a guest. Guests reach only the pages of this module.
//!
//! 1. The machine fetches the certificate of the peers' authority, and compares its key with the
//!    token. It sends nothing on this connection, whose server is not verified.
//! 2. It connects again, and verifies the server by that authority. It sends its credential and new
//!    public keys, and at the first time the token's secret.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::routing::{get, put};
use futures_util::future::join_all;
use pki::{Authority, Credential, Issued, MachineDir, MachineKeys, PublicKeys};
use proto::autopilotpb::{Machine, Registry};
use recovery::Timeline;
use serde::{Deserialize, Serialize};
use state::Members;
use tonic::{Code, Status};
use tracing::{info, warn};
use units::NodeId;
use urls::Url;

pub use crate::exchange::GUEST_PROTOCOL;
use crate::exchange::{GREETING_PATH, answer, guest, guest_connector, json, request};
use crate::lineage::{Greeting, Lineage, recorded_timeline};
use crate::pilot::{Pilot, from_now};

const CERTIFICATES_PATH: &str = "/certificates";

/// Why a machine gets no certificates.
#[derive(Debug, thiserror::Error)]
pub enum EnrolmentError {
    /// Another attempt would fail in the same way. The cluster has stored nothing.
    #[error("{0}")]
    Refused(String),
    /// The credential has ended.
    #[error("this machine was removed from its cluster, and its credential is revoked")]
    Revoked,
    /// No voter with a quorum has answered.
    #[error("{0}")]
    Unavailable(String),
}

#[derive(Deserialize, Serialize)]
struct Application {
    credential: Credential,
    token_secret: Option<String>,
    keys: PublicKeys,
    /// The cluster whose data the machine has.
    cluster: Option<String>,
    #[serde(default)]
    timeline: Timeline,
}

#[derive(Deserialize, Serialize)]
struct Grant {
    issued: Issued,
    peers: Vec<String>,
    flags: BTreeMap<String, String>,
    used_target: Option<String>,
}

impl From<pki::Error> for EnrolmentError {
    fn from(error: pki::Error) -> Self {
        Self::Unavailable(error.into())
    }
}

/// The first step. Returns a member with this authority, if possible one with a quorum.
///
/// # Errors
///
/// When no server has this authority.
pub async fn greet(peers: &[Url], fingerprint: &str) -> Result<(Url, Greeting), EnrolmentError> {
    let connector = &guest_connector(None);
    let ask =
        |url| async move { guest(connector, url).send::<Greeting>(GREETING_PATH, None).await };
    let (mut found, mut failures, mut strangers) = (Vec::new(), Vec::new(), 0);
    for (url, answer) in peers.iter().zip(join_all(peers.iter().map(ask)).await) {
        match answer {
            Ok(Ok(it))
                if Authority::fingerprint(&it.authority).is_ok_and(|it| it == fingerprint) =>
            {
                found.push((url.clone(), it));
            }
            Ok(Err(status)) if status.code() == Code::Unavailable => {
                failures.push(format!("{url}: {}", status.message()));
            }
            Err(why) if why.contains("no application protocol") => {
                failures.push(format!("{url}: {why}; is this the port for peers?"));
            }
            Ok(_) => {
                strangers += 1;
                failures.push(format!("{url} does not have the authority that the token names"));
            }
            Err(why) => failures.push(format!("{url}: {why}")),
        }
    }
    let error = if strangers == peers.len() {
        EnrolmentError::Refused
    } else {
        EnrolmentError::Unavailable
    };
    found.into_iter().max_by_key(|(_, it)| it.has_quorum).ok_or_else(|| error(failures.join("; ")))
}

/// The second step. The directory must have the credential and the peers' authority. Stores the
/// certificates, and returns the flags that all machines share.
///
/// # Errors
///
/// When none of the peers issues certificates.
pub async fn apply(
    directory: &MachineDir,
    data_dir: &Path,
    peers: &[Url],
    token_secret: Option<&str>,
) -> Result<BTreeMap<String, String>, EnrolmentError> {
    let (keys, credential) = (MachineKeys::generate()?, directory.credential()?);
    let token_secret = token_secret.map(str::to_owned);
    let cluster = Lineage::read(data_dir).map(|it| it.cluster);
    let timeline = recorded_timeline(data_dir).map_err(EnrolmentError::Unavailable)?;
    let body =
        json(&Application { credential, token_secret, keys: keys.public(), cluster, timeline });
    let connector = guest_connector(Some(&directory.file(MachineDir::PEER_AUTHORITY)));
    let mut failures = Vec::new();
    for url in peers.iter().filter(|url| url.is_secure()) {
        let why = match guest(&connector, url).send(CERTIFICATES_PATH, Some(body.clone())).await {
            Ok(Ok(Grant { issued, peers, flags, used_target })) => {
                if used_target.is_some() {
                    directory.set(MachineDir::USED_TARGET, used_target.as_deref())?;
                }
                directory.set_peers(&peers)?;
                directory.install(&keys, &issued)?;
                return Ok(flags);
            }
            Ok(Err(status)) => match status.code() {
                Code::PermissionDenied => {
                    // Only a machine with the keys gives this answer, so these are not the last.
                    directory.delete_keys()?;
                    return Err(EnrolmentError::Revoked);
                }
                Code::Unauthenticated | Code::AlreadyExists | Code::InvalidArgument => {
                    return Err(EnrolmentError::Refused(status.message().to_owned()));
                }
                _ => status.message().to_owned(),
            },
            Err(why) => why,
        };
        failures.push(format!("{url}: {why}"));
    }
    if failures.is_empty() {
        failures.push("no other machine is known".into());
    }
    Err(EnrolmentError::Unavailable(failures.join("; ")))
}

/// The pages for guests.
pub fn pages(pilot: &Pilot) -> Router {
    let greet = async |State(pilot): State<Pilot>| answer(greeting(&pilot).await);
    let issue = async |State(pilot): State<Pilot>, body: Body| answer(grant(&pilot, body).await);
    let pages = Router::new().route(GREETING_PATH, get(greet)).route(CERTIFICATES_PATH, put(issue));
    pages.with_state(pilot.clone())
}

/// The page for the guests of a member that does not run yet.
pub fn starting_page() -> Router {
    Router::new()
        .fallback(async || answer(Err::<(), _>(Status::unavailable("it does not run yet"))))
}

/// Lists a machine, unless it is listed. It succeeds any other one with its URL.
pub fn register(registry: &mut Registry, credential: &Credential) {
    let hash = pki::hash(&credential.secret);
    if registry.machines.iter().any(|machine| machine.hash == hash) {
        return;
    }
    let (name, peer_url) = (credential.name.clone(), credential.peer_url.clone());
    for former in &mut registry.machines {
        former.is_revoked |= former.peer_url == peer_url;
    }
    registry.machines.push(proto::message!(Machine { hash: hash, name: name, peer_url: peer_url }));
}

/// The removal of a member by an operator ends its credential at once.
pub(crate) fn is_valid(machine: &Machine, registry: &Registry, members: &Members) -> bool {
    let is_removed = members.removed.contains(&NodeId(machine.member));
    !machine.is_revoked && (!is_removed || registry.replaced.contains(&machine.member))
}

async fn greeting(pilot: &Pilot) -> Result<Greeting, Status> {
    let authority = pki::read(&pilot.machine_dir()?.file(MachineDir::PEER_AUTHORITY));
    Ok(Greeting {
        authority: authority.map_err(Status::internal)?,
        has_quorum: pilot.has_quorum().await,
        lineage: Lineage::of(pilot),
    })
}

async fn grant(pilot: &Pilot, body: Body) -> Result<Grant, Status> {
    let application: Application = request(body).await?;
    let (Application { credential, keys, .. }, authorities) = (&application, pilot.authorities()?);
    if !pilot.has_quorum().await {
        return Err(Status::unavailable("this member reaches no quorum"));
    }
    // Otherwise a restored or forced cluster would take the keys from the voters of the former one.
    if application.cluster.as_ref().is_some_and(|id| *id != Lineage::of(pilot).cluster)
        || application.timeline.compare(&pilot.timeline_report().timeline).differs()
    {
        return Err(Status::unavailable(
            "it runs another cluster than that of this machine's data",
        ));
    }
    let life = pilot.config.cluster.autopilot.certificate_life;
    let granted = pilot.change(|registry, members| {
        check(pilot, &application, registry, members)?;
        let issued = authorities.issue(credential, keys, life).map_err(Status::invalid_argument)?;
        register(registry, credential);
        let hash = pki::hash(&credential.secret);
        let own = registry.machines.iter().find(|it| it.hash == hash).map(|it| it.member);
        // `member update` changes the URL, and a restore changes the ID.
        let mut voters = members.current.values().filter(|member| !member.is_learner);
        let is_voter =
            voters.any(|it| Some(it.id) == own || it.peer_urls.contains(&credential.peer_url));
        Ok((if is_voter { issued } else { issued.without_keys() }, registry.flags.clone()))
    });
    let (issued, flags) = granted.await.inspect_err(|status| {
        warn!("name" = credential.name, "error" = status.message(), "refused a machine");
    })?;
    info!("name" = credential.name, "signed the certificates of a machine");
    let used_target = pki::read(&pilot.machine_dir()?.file(MachineDir::USED_TARGET)).ok();
    Ok(Grant { issued, peers: pilot.peer_urls(), flags, used_target })
}

fn check(
    pilot: &Pilot,
    application: &Application,
    registry: &Registry,
    members: &Members,
) -> Result<(), Status> {
    let Credential { secret, name, peer_url } = &application.credential;
    let hash = pki::hash(secret);
    match registry.machines.iter().find(|machine| machine.hash == hash) {
        Some(known) if !is_valid(known, registry, members) => {
            return Err(Status::permission_denied("its credential is revoked"));
        }
        Some(known) if known.peer_url == *peer_url => return Ok(()),
        Some(_) => return Err(Status::invalid_argument("the credential is for another address")),
        None => check_token(application.token_secret.as_deref(), registry)?,
    }
    // A machine that has lost all its files returns at the same address, with a token.
    let own = pilot.handle.identity().node;
    for (id, member) in &members.current {
        let is_taken = match member.peer_urls.contains(peer_url) {
            true => *id == own || pilot.handle.connected(*id).is_some(),
            false => member.name == *name,
        };
        if is_taken {
            let why = format!("member {id} has the name {name:?} or the URL {peer_url}");
            return Err(Status::already_exists(format!("{why}; set --name, --address or --port")));
        }
    }
    Ok(())
}

fn check_token(secret: Option<&str>, registry: &Registry) -> Result<(), Status> {
    let hash = secret.map(pki::hash);
    let why = match registry.tokens.iter().find(|token| Some(&token.hash) == hash.as_ref()) {
        Some(token) if token.expires > from_now(Duration::ZERO) => return Ok(()),
        Some(_) => "the token has expired",
        None if secret.is_none() => "the cluster does not know this machine: it must join again",
        None => "the token is wrong, was revoked, or has long expired",
    };
    Err(Status::unauthenticated(format!("{why}; `etcdctl token create` prints a new token")))
}
