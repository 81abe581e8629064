//! How a machine gets certificates. It has none yet, or only expired ones, so it connects to the
//! peer port as a guest. Guests reach only the pages of this module.
//!
//! 1. The machine fetches the certificate of the peers' authority, and compares its key with the
//!    token. It sends nothing on this connection, whose server is not verified.
//! 2. It connects again, and verifies the server by that authority. It sends its credential and new
//!    public keys, and at the first time the token's secret. After a CA rotation, it also needs
//!    a [`KeyProof`] or a new token.

use std::collections::BTreeSet;
use std::path::Path;

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::routing::{get, put};
use futures_util::future::join_all;
use pki::{
    CertificateProfile, ClusterCache, Credential, Issued, KeyProof, MachineDir, MachineKeys,
    PublicKeys, Variables,
};
use proto::autopilotpb::Registry;
use recovery::Timeline;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tls::ConnectErrorKind;
use tonic::{Code, Status};
use tracing::{info, warn};
use urls::Url;

pub use crate::exchange::GUEST_PROTOCOL;
use crate::exchange::{GREETING_PATH, answer, guest, guest_connector, json, request};
use crate::lineage::{Greeting, Lineage, recorded_timeline};
use crate::pilot::Pilot;
use crate::{machines, reachability, settings};

const ADDRESS_PATH: &str = "/address";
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

/// What a machine asks for, besides certificates for its name and address.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct ApplyOptions {
    /// The secret of a token, for a machine that the cluster may not know.
    pub token_secret: Option<String>,
    /// The SANs of its server certificate.
    pub sans: BTreeSet<String>,
    /// Whether a stopped machine with the same name is removed.
    pub replaces: bool,
}

/// What a machine learns about its cluster.
#[derive(Deserialize, Serialize)]
pub struct ClusterFacts {
    /// The peer URLs of all machines.
    pub peers: Vec<String>,
    /// The flags that machines inherit.
    pub flags: Variables,
    /// The wanted number of voters; 0 from release 0.1.3.
    #[serde(default)]
    pub voters: u32,
    used_target: Option<String>,
    cache: Option<ClusterCache>,
}

/// The requests of a machine that changes its address.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveStep {
    /// Asks whether the move can work, before the member is stopped.
    Check,
    /// Makes it.
    Commit,
}

#[derive(Deserialize, Serialize)]
struct Applicant {
    credential: Credential,
    /// The cluster whose data the machine has.
    cluster: Option<String>,
    #[serde(default)]
    timeline: Timeline,
    /// Releases up to 0.1.4 do not send these.
    #[serde(default)]
    proofs: Vec<KeyProof>,
}

#[derive(Deserialize, Serialize)]
struct Application {
    #[serde(flatten)]
    applicant: Applicant,
    #[serde(flatten)]
    options: ApplyOptions,
    keys: PublicKeys,
}

#[derive(Deserialize, Serialize)]
struct Grant {
    issued: Issued,
    #[serde(flatten)]
    facts: ClusterFacts,
}

impl From<Status> for EnrolmentError {
    fn from(status: Status) -> Self {
        Self::Unavailable(status.message().to_owned())
    }
}

impl From<pki::Error> for EnrolmentError {
    fn from(error: pki::Error) -> Self {
        Self::Unavailable(error.into())
    }
}

/// The first step. Returns a member that claims to have or have had one of these peer CAs, if
/// possible one with a quorum. Only a [pinned](Greeting::is_pinned_by) CA may be trusted.
///
/// # Errors
///
/// When no server has this authority.
pub async fn greet(
    peers: &[Url],
    fingerprints: &[String],
) -> Result<(Url, Greeting), EnrolmentError> {
    let connector = &guest_connector(None);
    let ask =
        |url| async move { guest(connector, url).send::<Greeting>(GREETING_PATH, None).await };
    let (mut found, mut failures, mut strangers) = (Vec::new(), Vec::new(), 0);
    for (url, answer) in peers.iter().zip(join_all(peers.iter().map(ask)).await) {
        match answer {
            Ok(Ok(it))
                if fingerprints
                    .iter()
                    .any(|own| it.is_pinned_by(own) || it.fingerprints.contains(own)) =>
            {
                found.push((url.clone(), it));
            }
            Ok(Err(status)) if status.code() == Code::Unavailable => {
                failures.push(format!("{url}: {}", status.message()));
            }
            Err(why) if why.kind == ConnectErrorKind::NoApplicationProtocol => {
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
/// certificates.
///
/// # Errors
///
/// When none of the peers issues certificates.
pub async fn apply(
    directory: &MachineDir,
    data_dir: &Path,
    peers: &[Url],
    options: ApplyOptions,
) -> Result<ClusterFacts, EnrolmentError> {
    let (keys, applicant) =
        (MachineKeys::generate()?, Applicant::new(directory, directory.credential()?, data_dir)?);
    let body = json(&Application { applicant, options, keys: keys.public() });
    let Grant { issued, facts } = send(directory, peers, CERTIFICATES_PATH, body).await?;
    if facts.used_target.is_some() {
        directory.set(MachineDir::USED_TARGET, facts.used_target.as_deref())?;
    }
    facts.cache.iter().try_for_each(|cache| directory.set_cache(cache))?;
    directory.set_peers(&facts.peers)?;
    directory.install(&keys, &issued)?;
    Ok(facts)
}

/// Tells the cluster of the new address in this credential.
///
/// # Errors
///
/// When none of the peers accepts it.
pub async fn request_move(
    directory: &MachineDir,
    data_dir: &Path,
    peers: &[Url],
    moved: &Credential,
    step: MoveStep,
) -> Result<(), EnrolmentError> {
    let body = json(&(Applicant::new(directory, moved.clone(), data_dir)?, step));
    send(directory, peers, ADDRESS_PATH, body).await
}

/// The pages for guests.
pub fn pages(pilot: &Pilot) -> Router {
    let greet = async |State(pilot): State<Pilot>| answer(greeting(&pilot).await);
    let issue = async |State(pilot): State<Pilot>, body: Body| answer(grant(&pilot, body).await);
    let pages = Router::new().route(GREETING_PATH, get(greet)).route(CERTIFICATES_PATH, put(issue));
    let relocate =
        async |State(pilot): State<Pilot>, body: Body| answer(move_machine(&pilot, body).await);
    let probe = async |State(pilot): State<Pilot>, body: Body| {
        answer(reachability::respond(&pilot, body).await)
    };
    let pages = pages.route(ADDRESS_PATH, put(relocate)).route(reachability::PATH, put(probe));
    pages.with_state(pilot.clone())
}

/// The page for the guests of a member that does not run yet.
pub fn starting_page() -> Router {
    Router::new()
        .fallback(async || answer(Err::<(), _>(Status::unavailable("it does not run yet"))))
}

/// What a machine keeps of the registry.
pub(crate) fn cache_of(pilot: &Pilot) -> ClusterCache {
    ClusterCache {
        settings: pilot.cluster().0.settings.clone(),
        has_unique_serials: pilot.is_upgraded(),
    }
}

impl Applicant {
    fn new(
        directory: &MachineDir,
        credential: Credential,
        data_dir: &Path,
    ) -> Result<Self, EnrolmentError> {
        let timeline = recorded_timeline(data_dir)
            .map_err(|why| EnrolmentError::Unavailable(why.to_string()))?;
        let (cluster, proofs) =
            (Lineage::read(data_dir).map(|it| it.cluster), directory.proofs(&credential));
        Ok(Self { credential, cluster, timeline, proofs })
    }

    /// Checks that this member can decide about the machine.
    async fn check_responsible(&self, pilot: &Pilot) -> Result<(), Status> {
        let state = pilot.complete_keyring()?.state;
        if !pilot.has_quorum().await {
            return Err(Status::unavailable("this member reaches no quorum"));
        }
        // Otherwise a restored or forced cluster would take the keys from the former voters.
        if self.cluster.as_ref().is_some_and(|id| *id != Lineage::of(pilot).cluster)
            || self.timeline.compare(&pilot.timeline_report().timeline).differs()
        {
            return Err(Status::unavailable(
                "it runs another cluster than that of this machine's data",
            ));
        }
        if state.excludes(&pki::hash(&self.credential.secret)) {
            return Err(Status::permission_denied("its credential is revoked"));
        }
        Ok(())
    }

    /// Whether the machine needs no token because of a rotation.
    fn is_current(&self, pilot: &Pilot) -> Result<bool, Status> {
        let state = pilot.ca_state()?;
        Ok(!state.has_rotated()
            || !pilot.can_exclude_leaks()
            || self.proofs.iter().any(|proof| proof.is_valid(&self.credential, &state)))
    }

    /// After a rotation, the credential alone could come from a stolen machine or an old disk.
    fn check_current(
        &self,
        pilot: &Pilot,
        token_secret: Option<&str>,
        registry: &Registry,
    ) -> Result<(), Status> {
        if self.is_current(pilot)? {
            return Ok(());
        }
        machines::check_token(token_secret, registry).map_err(|_| {
            Status::unauthenticated(
                "this machine has missed a CA rotation, or has lost its certificates; run `etcdd \
                 join` on it with a new token from `etcdctl token create`",
            )
        })
    }
}

/// Tries the peers in turn, until one decides.
async fn send<T: DeserializeOwned>(
    directory: &MachineDir,
    peers: &[Url],
    path: &str,
    body: String,
) -> Result<T, EnrolmentError> {
    let connector = guest_connector(Some(&directory.file(MachineDir::PEER_AUTHORITY)));
    let (mut failures, mut has_unknown_ca) = (Vec::new(), false);
    for url in peers.iter().filter(|url| url.is_secure()) {
        let why = match guest(&connector, url).send(path, Some(body.clone())).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(status)) => match status.code() {
                Code::PermissionDenied => {
                    // Only a machine with the keys gives this answer, so these are not the last.
                    directory.delete_keys()?;
                    return Err(EnrolmentError::Revoked);
                }
                Code::Unauthenticated | Code::AlreadyExists | Code::InvalidArgument => {
                    return Err(EnrolmentError::Refused(status.message().to_owned()));
                }
                Code::Unimplemented => {
                    format!("{}; does it run an older release?", status.message())
                }
                _ => status.message().to_owned(),
            },
            Err(error) => {
                has_unknown_ca |= error.kind == ConnectErrorKind::UnknownCa;
                error.message
            }
        };
        failures.push(format!("{url}: {why}"));
    }
    if failures.is_empty() {
        failures.push("no other machine is known".into());
    } else if has_unknown_ca {
        failures.push(
            "if this machine has missed a CA rotation, run `etcdd join` with a new token".into(),
        );
    }
    Err(EnrolmentError::Unavailable(failures.join("; ")))
}

async fn greeting(pilot: &Pilot) -> Result<Greeting, Status> {
    let (has_quorum, state) = (pilot.has_quorum().await, pilot.ca_state()?);
    let (authority, fingerprints) = (state.for_machines()[1].clone(), state.fingerprints());
    let (lineage, revoked_serials) = (Lineage::of(pilot), machines::revoked_serials(pilot));
    Ok(Greeting { authority, fingerprints, has_quorum, lineage, revoked_serials })
}

async fn move_machine(pilot: &Pilot, body: Body) -> Result<(), Status> {
    let (applicant, step): (Applicant, MoveStep) = request(body).await?;
    applicant.check_responsible(pilot).await?;
    relocate(pilot, &applicant, None, step).await
}

async fn relocate(
    pilot: &Pilot,
    applicant: &Applicant,
    token_secret: Option<&str>,
    step: MoveStep,
) -> Result<(), Status> {
    let credential = &applicant.credential;
    let is_running = machines::check_move(pilot, credential).await?;
    applicant.check_current(pilot, token_secret, &pilot.cluster().0)?;
    pilot
        .keyring()?
        .check(credential, &profile(pilot, BTreeSet::new()))
        .map_err(Status::invalid_argument)?;
    match step {
        MoveStep::Check => Ok(()),
        // The request may come from a copy of the machine.
        MoveStep::Commit if is_running => {
            Err(Status::already_exists("this machine's member still runs; stop it first"))
        }
        MoveStep::Commit => machines::set_address(pilot, credential).await,
    }
}

async fn grant(pilot: &Pilot, body: Body) -> Result<Grant, Status> {
    let Application { applicant, options, keys } = request(body).await?;
    let (credential, token_secret) = (&applicant.credential, options.token_secret.as_deref());
    applicant.check_responsible(pilot).await?;
    let profile = profile(pilot, options.sans.clone());
    if options.replaces {
        machines::replace(pilot, credential, token_secret).await?;
    }
    // Without current certificates, a machine that has moved by force cannot report its address.
    let (registry, members) = pilot.cluster();
    let known = machines::find(credential, &registry, &members)?;
    if known.is_some_and(|it| it.peer_url != credential.peer_url) && !applicant.is_current(pilot)? {
        relocate(pilot, &applicant, token_secret, MoveStep::Commit).await?;
    }
    let granted = pilot.change(|registry, members| {
        machines::check(pilot, credential, token_secret, registry, members)?;
        applicant.check_current(pilot, token_secret, registry)?;
        let issued = pilot
            .complete_keyring()?
            .issue(credential, &keys, &profile)
            .map_err(Status::invalid_argument)?;
        machines::register(registry, credential);
        let hash = pki::hash(&credential.secret);
        let own = registry.machines.iter().find(|it| it.hash == hash).map(|it| it.member);
        // `member update` changes the URL, and a restore changes the ID.
        let mut voters = members.current.values().filter(|member| !member.is_learner);
        let is_voter =
            voters.any(|it| Some(it.id) == own || it.peer_urls.contains(&credential.peer_url));
        Ok(if is_voter { issued } else { issued.without_keys() })
    });
    let issued = granted.await.inspect_err(|status| {
        warn!("name" = credential.name, "error" = status.message(), "refused a machine");
    })?;
    info!("name" = credential.name, "signed the certificates of a machine");
    if token_secret.is_some() {
        settings::record_flags(pilot).await?;
    }
    let (registry, _) = pilot.cluster();
    let facts = ClusterFacts {
        peers: pilot.peer_urls(),
        flags: registry.flags.clone(),
        voters: registry.voters,
        used_target: pki::read(&pilot.machine_dir()?.file(MachineDir::USED_TARGET)).ok(),
        cache: Some(cache_of(pilot)),
    };
    Ok(Grant { issued, facts })
}

fn profile(pilot: &Pilot, sans: BTreeSet<String>) -> CertificateProfile {
    let life = pilot.config.cluster.autopilot.certificate_life;
    CertificateProfile { life, sans, has_unique_serials: pilot.is_upgraded() }
}
