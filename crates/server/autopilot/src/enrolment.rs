//! The enrolment protocol, by which a machine (a host that runs a member) gets its certificates.
//!
//! The machine has no certificate yet, or only expired ones, so it connects to the peer port
//! without one. Such connections can reach only the endpoints of this module.
//!
//! 1. The machine fetches the peer CA's certificate, and checks its key against the fingerprint in
//!    the join token. It sends nothing on this connection, because the server is not verified.
//! 2. It reconnects, and verifies the server against that CA. It sends its credential and new
//!    public keys, and on first contact the token's secret. After a CA rotation, it also needs a
//!    [`KeyProof`] or a new token.

use std::collections::BTreeSet;
use std::path::Path;

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::routing::{get, put};
use futures_util::future::join_all;
use pki::{
    CertificateProfile, ClusterCache, IssuedCertificates, KeyProof, MachineCredential, MachineDir,
    MachineKeys, MachinePublicKeys, Variables,
};
use proto::autopilotpb::Registry;
use recovery::Timeline;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tls::ConnectErrorKind;
use tonic::{Code, Status};
use tracing::{info, warn};
use urls::Url;

use crate::lineage::{Lineage, PublicClusterInfo, recorded_timeline};
pub use crate::peer_http::ENROLMENT_ALPN;
use crate::peer_http::{
    CLUSTER_INFO_PATH, enrolment_client, enrolment_connector, json, json_response, read_request,
};
use crate::pilot::Pilot;
use crate::{machines, reachability, settings};

const ADDRESS_PATH: &str = "/address";
const CERTIFICATES_PATH: &str = "/certificates";

/// The reason why a machine did not get certificates.
#[derive(Debug, thiserror::Error)]
pub enum EnrolmentError {
    /// The request was rejected, and a retry would be too. The cluster has stored nothing.
    #[error("{0}")]
    Refused(String),
    /// The machine's credential is revoked.
    #[error("this machine was removed from its cluster, and its credential is revoked")]
    Revoked,
    /// No voter that has a quorum responded.
    #[error("{0}")]
    Unavailable(String),
}

/// The options of a certificate request.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct EnrolmentOptions {
    /// The secret of a join token. It is needed if the cluster does not know the machine yet.
    pub token_secret: Option<String>,
    /// The SANs for the machine's server certificate.
    pub sans: BTreeSet<String>,
    /// Whether to remove a stopped machine that has the same name.
    pub replaces: bool,
}

/// The cluster information that a machine receives with its certificates.
#[derive(Deserialize, Serialize)]
pub struct EnrolledCluster {
    /// The peer URLs of all machines.
    pub peers: Vec<String>,
    /// The flags that machines inherit.
    pub flags: Variables,
    /// The target number of voters. Release 0.1.3 does not send it, which reads as 0.
    #[serde(default)]
    pub voters: u32,
    used_target: Option<String>,
    cache: Option<ClusterCache>,
}

/// The two steps by which a machine changes its address.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveStep {
    /// Checks that the move is possible, before the member is stopped.
    Check,
    /// Changes the address.
    Commit,
}

#[derive(Deserialize, Serialize)]
struct MachineIdentity {
    credential: MachineCredential,
    /// The ID of the cluster whose data the machine has, if any.
    cluster: Option<String>,
    #[serde(default)]
    timeline: Timeline,
    /// Proofs that the machine has followed the last CA rotation. Releases up to 0.1.4 send none.
    #[serde(default)]
    proofs: Vec<KeyProof>,
}

#[derive(Deserialize, Serialize)]
struct CertificateRequest {
    #[serde(flatten)]
    applicant: MachineIdentity,
    #[serde(flatten)]
    options: EnrolmentOptions,
    keys: MachinePublicKeys,
}

#[derive(Deserialize, Serialize)]
struct CertificateResponse {
    issued: IssuedCertificates,
    #[serde(flatten)]
    facts: EnrolledCluster,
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

/// Performs step 1 of the protocol. Returns a peer that claims to have or have had a peer CA with
/// one of these `fingerprints`, preferring one with a quorum.
///
/// The claim is not verified, so the caller may trust the CA only if it is
/// [pinned](PublicClusterInfo::is_pinned_by).
///
/// # Errors
///
/// Returns an error if no peer reports such a CA.
pub async fn find_cluster(
    peers: &[Url],
    fingerprints: &[String],
) -> Result<(Url, PublicClusterInfo), EnrolmentError> {
    let connector = &enrolment_connector(None);
    let fetch = |url| async move {
        enrolment_client(connector, url).send::<PublicClusterInfo>(CLUSTER_INFO_PATH, None).await
    };
    let (mut matching, mut failures, mut foreign_count) = (Vec::new(), Vec::new(), 0);
    for (url, response) in peers.iter().zip(join_all(peers.iter().map(fetch)).await) {
        match response {
            Ok(Ok(it))
                if fingerprints
                    .iter()
                    .any(|pinned| it.is_pinned_by(pinned) || it.fingerprints.contains(pinned)) =>
            {
                matching.push((url.clone(), it));
            }
            Ok(Err(status)) if status.code() == Code::Unavailable => {
                failures.push(format!("{url}: {}", status.message()));
            }
            Err(reason) if reason.kind == ConnectErrorKind::NoApplicationProtocol => {
                failures.push(format!("{url}: {reason}; is this the port for peers?"));
            }
            Ok(_) => {
                foreign_count += 1;
                failures.push(format!("{url} does not have the authority that the token names"));
            }
            Err(reason) => failures.push(format!("{url}: {reason}")),
        }
    }
    let error = if foreign_count == peers.len() {
        EnrolmentError::Refused
    } else {
        EnrolmentError::Unavailable
    };
    matching
        .into_iter()
        .max_by_key(|(_, it)| it.has_quorum)
        .ok_or_else(|| error(failures.join("; ")))
}

/// Performs step 2 of the protocol: requests certificates, and stores them in `directory`. The
/// directory must already contain the credential and the peer CA's certificate.
///
/// # Errors
///
/// Returns an error if none of the peers issues certificates.
pub async fn request_certificates(
    directory: &MachineDir,
    data_dir: &Path,
    peers: &[Url],
    options: EnrolmentOptions,
) -> Result<EnrolledCluster, EnrolmentError> {
    let (keys, applicant) = (
        MachineKeys::generate()?,
        MachineIdentity::new(directory, directory.credential()?, data_dir)?,
    );
    let body = json(&CertificateRequest { applicant, options, keys: keys.public() });
    let CertificateResponse { issued, facts } =
        send_to_any(directory, peers, CERTIFICATES_PATH, body).await?;
    if facts.used_target.is_some() {
        directory.set(MachineDir::USED_TARGET, facts.used_target.as_deref())?;
    }
    facts.cache.iter().try_for_each(|cache| directory.set_cache(cache))?;
    directory.set_peers(&facts.peers)?;
    directory.install(&keys, &issued)?;
    Ok(facts)
}

/// Sends one step of a move to the cluster. `moved` is the machine's credential with its new
/// address.
///
/// # Errors
///
/// Returns an error if none of the peers accepts the request.
pub async fn request_move(
    directory: &MachineDir,
    data_dir: &Path,
    peers: &[Url],
    moved: &MachineCredential,
    step: MoveStep,
) -> Result<(), EnrolmentError> {
    let body = json(&(MachineIdentity::new(directory, moved.clone(), data_dir)?, step));
    send_to_any(directory, peers, ADDRESS_PATH, body).await
}

/// Returns the endpoints for peer connections that have no certificate.
pub fn routes(pilot: &Pilot) -> Router {
    let describe = async |State(pilot): State<Pilot>| json_response(cluster_info(&pilot).await);
    let issue = async |State(pilot): State<Pilot>, body: Body| {
        json_response(issue_certificates(&pilot, body).await)
    };
    let router =
        Router::new().route(CLUSTER_INFO_PATH, get(describe)).route(CERTIFICATES_PATH, put(issue));
    let change_address = async |State(pilot): State<Pilot>, body: Body| {
        json_response(move_machine(&pilot, body).await)
    };
    let probe = async |State(pilot): State<Pilot>, body: Body| {
        json_response(reachability::handle_request(&pilot, body).await)
    };
    let router =
        router.route(ADDRESS_PATH, put(change_address)).route(reachability::PATH, put(probe));
    router.with_state(pilot.clone())
}

/// Returns the replacement for [`routes`] while the member is starting. It fails every request as
/// unavailable.
pub fn startup_routes() -> Router {
    Router::new()
        .fallback(async || json_response(Err::<(), _>(Status::unavailable("it does not run yet"))))
}

/// Returns the cluster state that a machine caches for the time before its member runs.
pub(crate) fn cluster_cache(pilot: &Pilot) -> ClusterCache {
    ClusterCache {
        settings: pilot.cluster().0.settings.clone(),
        has_unique_serials: pilot.is_upgraded(),
    }
}

impl MachineIdentity {
    fn new(
        directory: &MachineDir,
        credential: MachineCredential,
        data_dir: &Path,
    ) -> Result<Self, EnrolmentError> {
        let timeline = recorded_timeline(data_dir)
            .map_err(|reason| EnrolmentError::Unavailable(reason.to_string()))?;
        let (cluster, proofs) =
            (Lineage::read(data_dir).map(|it| it.cluster), directory.proofs(&credential));
        Ok(Self { credential, cluster, timeline, proofs })
    }

    /// Checks that this member may decide on the machine's request: it has the CA keys and a
    /// quorum, and belongs to the machine's cluster. Also rejects a machine that a CA rotation has
    /// excluded.
    async fn check_can_serve(&self, pilot: &Pilot) -> Result<(), Status> {
        let state = pilot.complete_keyring()?.state;
        if !pilot.has_quorum().await {
            return Err(Status::unavailable("this member reaches no quorum"));
        }
        // Otherwise a restored or forced cluster would make the old cluster's voters delete their
        // CA keys.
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

    /// Returns whether the machine has proved that it followed the last CA rotation, or needs no
    /// such proof.
    fn has_followed_rotation(&self, pilot: &Pilot) -> Result<bool, Status> {
        let state = pilot.ca_state()?;
        Ok(!state.has_rotated()
            || !pilot.has_key_proofs()
            || self.proofs.iter().any(|proof| proof.is_valid(&self.credential, &state)))
    }

    /// Requires a key proof or a new token after a CA rotation, because the credential alone could
    /// come from a stolen machine or an old disk.
    fn check_rotation(
        &self,
        pilot: &Pilot,
        token_secret: Option<&str>,
        registry: &Registry,
    ) -> Result<(), Status> {
        if self.has_followed_rotation(pilot)? {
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

/// Sends the request to one peer after another, until one accepts or definitively rejects it.
async fn send_to_any<T: DeserializeOwned>(
    directory: &MachineDir,
    peers: &[Url],
    path: &str,
    body: String,
) -> Result<T, EnrolmentError> {
    let connector = enrolment_connector(Some(&directory.file(MachineDir::PEER_CA)));
    let (mut failures, mut has_unknown_ca) = (Vec::new(), false);
    for url in peers.iter().filter(|url| url.is_secure()) {
        let reason = match enrolment_client(&connector, url).send(path, Some(body.clone())).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(status)) => match status.code() {
                Code::PermissionDenied => {
                    // Only a machine that has the CA keys sends this status, so this is not the
                    // last copy of them.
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
        failures.push(format!("{url}: {reason}"));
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

async fn cluster_info(pilot: &Pilot) -> Result<PublicClusterInfo, Status> {
    let (has_quorum, state) = (pilot.has_quorum().await, pilot.ca_state()?);
    let (peer_ca, fingerprints) = (state.for_machines()[1].clone(), state.fingerprints());
    let (lineage, revoked_serials) = (Lineage::of(pilot), machines::revoked_serials(pilot));
    Ok(PublicClusterInfo { authority: peer_ca, fingerprints, has_quorum, lineage, revoked_serials })
}

async fn move_machine(pilot: &Pilot, body: Body) -> Result<(), Status> {
    let (applicant, step): (MachineIdentity, MoveStep) = read_request(body).await?;
    applicant.check_can_serve(pilot).await?;
    relocate(pilot, &applicant, None, step).await
}

async fn relocate(
    pilot: &Pilot,
    applicant: &MachineIdentity,
    token_secret: Option<&str>,
    step: MoveStep,
) -> Result<(), Status> {
    let credential = &applicant.credential;
    let is_running = machines::check_move(pilot, credential).await?;
    applicant.check_rotation(pilot, token_secret, &pilot.cluster().0)?;
    pilot
        .keyring()?
        .check_can_issue(credential, &profile(pilot, BTreeSet::new()))
        .map_err(Status::invalid_argument)?;
    match step {
        MoveStep::Check => Ok(()),
        // The member is still running, so the request may come from a clone of the machine.
        MoveStep::Commit if is_running => {
            Err(Status::already_exists("this machine's member still runs; stop it first"))
        }
        MoveStep::Commit => machines::set_address(pilot, credential).await,
    }
}

/// Handles a certificate request: checks and registers the machine, and signs its keys. Only a
/// voter also receives the CA keys.
async fn issue_certificates(pilot: &Pilot, body: Body) -> Result<CertificateResponse, Status> {
    let CertificateRequest { applicant, options, keys } = read_request(body).await?;
    let (credential, token_secret) = (&applicant.credential, options.token_secret.as_deref());
    applicant.check_can_serve(pilot).await?;
    let profile = profile(pilot, options.sans.clone());
    if options.replaces {
        machines::remove_replaced(pilot, credential, token_secret).await?;
    }
    // A machine that was moved by force cannot report its new address without current certificates,
    // so record the move here.
    let (registry, members) = pilot.cluster();
    let known = machines::find(credential, &registry, &members)?;
    if known.is_some_and(|it| it.peer_url != credential.peer_url)
        && !applicant.has_followed_rotation(pilot)?
    {
        relocate(pilot, &applicant, token_secret, MoveStep::Commit).await?;
    }
    let signed = pilot.update_registry(|registry, members| {
        machines::check_enrolment(pilot, credential, token_secret, registry, members)?;
        applicant.check_rotation(pilot, token_secret, registry)?;
        let issued = pilot
            .complete_keyring()?
            .issue(credential, &keys, &profile)
            .map_err(Status::invalid_argument)?;
        machines::register(registry, credential);
        let hash = pki::hash(&credential.secret);
        let member_id = registry.machines.iter().find(|it| it.hash == hash).map(|it| it.member);
        // Match by ID or by URL, because `member update` changes the URL, and a restore changes the
        // ID.
        let mut voters = members.current.values().filter(|member| !member.is_learner);
        let is_voter = voters
            .any(|it| Some(it.id) == member_id || it.peer_urls.contains(&credential.peer_url));
        Ok(if is_voter { issued } else { issued.without_keys() })
    });
    let issued = signed.await.inspect_err(|status| {
        warn!("name" = credential.name, "error" = status.message(), "refused a machine");
    })?;
    info!("name" = credential.name, "signed the certificates of a machine");
    if token_secret.is_some() {
        settings::record_flags(pilot).await?;
    }
    let (registry, _) = pilot.cluster();
    let facts = EnrolledCluster {
        peers: pilot.peer_urls(),
        flags: registry.flags.clone(),
        voters: registry.voters,
        used_target: pki::read(&pilot.machine_dir()?.file(MachineDir::USED_TARGET)).ok(),
        cache: Some(cluster_cache(pilot)),
    };
    Ok(CertificateResponse { issued, facts })
}

fn profile(pilot: &Pilot, sans: BTreeSet<String>) -> CertificateProfile {
    let life = pilot.config.cluster.autopilot.certificate_life;
    CertificateProfile { life, sans, has_unique_serials: pilot.is_upgraded() }
}
