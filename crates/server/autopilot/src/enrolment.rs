//! The enrolment protocol, by which a machine gets its certificates.
//!
//! The machine has no certificate yet, or only expired ones, so it connects to the peer port
//! without one. Such connections can reach only the endpoints of this module. The machine
//! identifies itself with its credential.
//!
//! 1. The machine fetches the peer CA's certificate, and checks its key against the fingerprint in
//!    the join token. It sends nothing on this connection, because the server is not verified.
//! 2. It reconnects, and verifies the server against that CA. It sends its credential and new
//!    public keys, and on first contact the token's secret. After a CA rotation, it also needs a
//!    new token or a [`KeyProof`], a signature made with the key of one of its certificates.
//!
//! The serving member records machines in the registry.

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
use state::Members;
use tls::ConnectErrorKind;
use tonic::{Code, Status};
use tracing::{info, warn};
use urls::Url;

use crate::lineage::{Lineage, PublicClusterInfo, recorded_timeline};
pub use crate::peer_http::ENROLMENT_ALPN;
use crate::peer_http::{
    CLUSTER_INFO_PATH, enrolment_client, enrolment_connector, json_response, read_request, to_json,
};
use crate::pilot::Pilot;
use crate::{first_token, machines, reachability, settings};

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
    /// The target number of voters.
    pub voters: u32,
    /// The backup directory that the cluster is known to use, and its mount point.
    used_target: Option<String>,
    /// The settings that the machine needs before its member runs.
    cache: ClusterCache,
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
    /// The cluster history (since a bootstrap, restore or forced start) that the data belongs to.
    timeline: Timeline,
    /// Proofs that the machine has certificates from after the last CA rotation.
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

/// Performs step 1 of the protocol. Returns a peer that reports one of `fingerprints` for its
/// current or a previous peer CA. A peer with a quorum is preferred.
///
/// The peer's report is not verified. The caller may trust the returned CA only if its certificate
/// [matches a fingerprint](PublicClusterInfo::is_pinned_by).
///
/// # Errors
///
/// Returns an error if no peer reports such a CA.
pub async fn find_cluster(
    peers: &[Url],
    fingerprints: &[String],
) -> Result<(Url, PublicClusterInfo), EnrolmentError> {
    let members = find_members(peers, fingerprints).await?.into_iter();
    let best = members.max_by_key(|(_, info)| {
        (info.has_quorum, fingerprints.iter().any(|it| info.is_pinned_by(it)))
    });
    Ok(best.expect("finding no member is an error"))
}

/// Like [`find_cluster`], but returns all such peers.
pub(crate) async fn find_members(
    peers: &[Url],
    fingerprints: &[String],
) -> Result<Vec<(Url, PublicClusterInfo)>, EnrolmentError> {
    let connector = &enrolment_connector(None);
    let fetch = |url| async move {
        enrolment_client(connector, url).send::<PublicClusterInfo>(CLUSTER_INFO_PATH, None).await
    };
    let mut matching = Vec::new();
    let mut failures = Vec::new();
    let mut foreign_count = 0;
    for (url, response) in peers.iter().zip(join_all(peers.iter().map(fetch)).await) {
        match response {
            Ok(Ok(info))
                if fingerprints.iter().any(|pinned| {
                    info.is_pinned_by(pinned) || info.fingerprints.contains(pinned)
                }) =>
            {
                matching.push((url.clone(), info));
            }
            Ok(Err(status)) if status.code() == Code::Unavailable => {
                failures.push(format!("{url}: {}", status.message()));
            }
            Err(reason) if reason.kind == ConnectErrorKind::NoApplicationProtocol => {
                failures.push(format!("{url}: {reason}; is this the port for peers?"));
            }
            Ok(Err(status)) if status.code() == Code::Unimplemented => {
                foreign_count += 1;
                failures.push(format!("{url} {}", status.message()));
            }
            Ok(_) => {
                foreign_count += 1;
                // The peer's CA does not match the fingerprint in the join token.
                failures.push(format!("{url} does not have the authority that the token names"));
            }
            Err(reason) => failures.push(format!("{url}: {reason}")),
        }
    }
    let make_error = if foreign_count == peers.len() {
        EnrolmentError::Refused
    } else {
        EnrolmentError::Unavailable
    };
    if matching.is_empty() { Err(make_error(failures.join("; "))) } else { Ok(matching) }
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
    let keys = MachineKeys::generate()?;
    let applicant = MachineIdentity::new(directory, directory.credential()?, data_dir)?;
    let body = to_json(&CertificateRequest { applicant, options, keys: keys.public() });
    let CertificateResponse { issued, facts: cluster_info } =
        send_to_any(directory, peers, CERTIFICATES_PATH, body).await?;
    if cluster_info.used_target.is_some() {
        directory.set(MachineDir::USED_TARGET, cluster_info.used_target.as_deref())?;
    }
    directory.set_cache(&cluster_info.cache)?;
    directory.set_peers(&cluster_info.peers)?;
    directory.install(&keys, &issued)?;
    Ok(cluster_info)
}

/// Requests one step of an address change from the cluster. `new_credential` is the machine's
/// credential with its new address.
///
/// # Errors
///
/// Returns an error if none of the peers accepts the request.
pub async fn request_move(
    directory: &MachineDir,
    data_dir: &Path,
    peers: &[Url],
    new_credential: &MachineCredential,
    step: MoveStep,
) -> Result<(), EnrolmentError> {
    let body = to_json(&(MachineIdentity::new(directory, new_credential.clone(), data_dir)?, step));
    send_to_any(directory, peers, ADDRESS_PATH, body).await
}

/// Returns the endpoints for peer connections that have no certificate.
pub fn routes(pilot: &Pilot) -> Router {
    let info_route = async |State(pilot): State<Pilot>| json_response(cluster_info(&pilot).await);
    let issue_route = async |State(pilot): State<Pilot>, body: Body| {
        json_response(issue_certificates(&pilot, body).await)
    };
    let router = Router::new()
        .route(CLUSTER_INFO_PATH, get(info_route))
        .route(CERTIFICATES_PATH, put(issue_route));
    let move_route = async |State(pilot): State<Pilot>, body: Body| {
        json_response(move_machine(&pilot, body).await)
    };
    let probe_route = async |State(pilot): State<Pilot>, body: Body| {
        json_response(reachability::handle_request(&pilot, body).await)
    };
    let router =
        router.route(ADDRESS_PATH, put(move_route)).route(reachability::PATH, put(probe_route));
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
        settings: pilot.registry_and_members().0.settings.clone(),
        has_unique_serials: pilot.supports_shared_settings(),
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
        let cluster = Lineage::read(data_dir).map(|lineage| lineage.cluster);
        let proofs = directory.proofs(&credential);
        Ok(Self { credential, cluster, timeline, proofs })
    }

    /// Checks that this member is able to handle the machine's request: the member must have the CA
    /// keys and a quorum, and must belong to the machine's cluster. Also rejects a machine that a
    /// CA rotation has excluded.
    async fn check_can_serve(&self, pilot: &Pilot) -> Result<(), Status> {
        let ca_state = pilot.complete_keyring()?.state;
        if !pilot.has_quorum().await {
            return Err(Status::unavailable("this member reaches no quorum"));
        }
        // Reject a machine whose data belongs to another cluster or history. Otherwise a restored
        // or force-started cluster would not recognize the old cluster's voters as voters, and
        // would make them delete their CA keys.
        if self.cluster.as_ref().is_some_and(|id| *id != Lineage::of(pilot).cluster)
            || self.timeline.compare(&pilot.timeline_report().timeline).differs()
        {
            return Err(Status::unavailable(
                "it runs another cluster than that of this machine's data",
            ));
        }
        if ca_state.is_machine_removed(&pki::hash(&self.credential.secret)) {
            return Err(Status::permission_denied("its credential is revoked"));
        }
        Ok(())
    }

    /// Returns whether the machine has proved that it has certificates from after the last CA
    /// rotation. Also returns `true` if no proof is required.
    fn has_followed_rotation(&self, pilot: &Pilot) -> Result<bool, Status> {
        let ca_state = pilot.ca_state()?;
        Ok(!ca_state.has_rotated()
            || !pilot.supports_rotation_lockout()
            || self.proofs.iter().any(|proof| proof.is_valid(&self.credential, &ca_state)))
    }

    /// Requires a key proof or a new token after a CA rotation, because the credential alone could
    /// come from a stolen machine or an old disk.
    fn check_rotation(
        &self,
        pilot: &Pilot,
        token_secret: Option<&str>,
        registry: &Registry,
        members: &Members,
    ) -> Result<(), Status> {
        if self.has_followed_rotation(pilot)? {
            return Ok(());
        }
        machines::check_token(token_secret, registry, members).map_err(|_| {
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
    let mut failures = Vec::new();
    let mut has_unknown_ca = false;
    for url in peers.iter().filter(|url| url.is_secure()) {
        let reason = match enrolment_client(&connector, url).send(path, Some(body.clone())).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(status)) => match status.code() {
                Code::PermissionDenied => {
                    // The credential is revoked. Only a member that has the CA keys sends this
                    // status, so deleting the local keys does not destroy the last copy.
                    directory.delete_keys()?;
                    return Err(EnrolmentError::Revoked);
                }
                Code::Unauthenticated | Code::AlreadyExists | Code::InvalidArgument => {
                    return Err(EnrolmentError::Refused(status.message().to_owned()));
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
    let has_quorum = pilot.has_quorum().await;
    let ca_state = pilot.ca_state()?;
    // The pair consists of the client CA and the peer CA.
    let peer_ca = pilot.machine_dir()?.issuers(&ca_state)[1].clone();
    let fingerprints = ca_state.fingerprints();
    let lineage = Lineage::of(pilot);
    let revoked_serials = machines::revoked_serials(pilot);
    Ok(PublicClusterInfo {
        authority: peer_ca,
        fingerprints,
        retired_fingerprints: ca_state.retired_fingerprints(),
        has_quorum,
        lineage,
        applied_index: pilot.keyspace.data.peek(|state| state.applied.index.0),
        revoked_serials,
    })
}

async fn move_machine(pilot: &Pilot, body: Body) -> Result<(), Status> {
    let (applicant, step): (MachineIdentity, MoveStep) = read_request(body).await?;
    applicant.check_can_serve(pilot).await?;
    relocate(pilot, &applicant, None, step).await
}

/// Checks that the machine may move to the address in its credential. For `MoveStep::Commit`, also
/// stores that address.
async fn relocate(
    pilot: &Pilot,
    applicant: &MachineIdentity,
    token_secret: Option<&str>,
    step: MoveStep,
) -> Result<(), Status> {
    let credential = &applicant.credential;
    let is_running = machines::check_move(pilot, credential).await?;
    let (registry, members) = pilot.registry_and_members();
    applicant.check_rotation(pilot, token_secret, &registry, &members)?;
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
    let credential = &applicant.credential;
    let token_secret = options.token_secret.as_deref();
    applicant.check_can_serve(pilot).await?;
    let profile = profile(pilot, options.sans.clone());
    if options.replaces {
        machines::remove_replaced(pilot, credential, token_secret).await?;
    }
    // After a forced move, a machine without current certificates cannot report its new address in
    // the usual way, so record the move here.
    let (registry, members) = pilot.registry_and_members();
    let known_machine = machines::find(credential, &registry, &members)?;
    if known_machine.is_some_and(|entry| entry.peer_url != credential.peer_url)
        && !applicant.has_followed_rotation(pilot)?
    {
        relocate(pilot, &applicant, token_secret, MoveStep::Commit).await?;
    }
    let signed = pilot.update_registry(|registry, members| {
        machines::check_enrolment(pilot, credential, token_secret, registry, members)?;
        applicant.check_rotation(pilot, token_secret, registry, members)?;
        let issued = pilot
            .complete_keyring()?
            .issue(credential, &keys, &profile)
            .map_err(Status::invalid_argument)?;
        machines::register(registry, credential);
        first_token::end_if_complete(&pilot.machine_dir()?, registry, members);
        let hash = pki::hash(&credential.secret);
        let member_id =
            registry.machines.iter().find(|entry| entry.hash == hash).map(|entry| entry.member);
        // Match by ID or by URL, because `member update` changes the URL, and a restore changes the
        // ID.
        let mut voters = members.current.values().filter(|member| !member.is_learner);
        let is_voter = voters.any(|entry| {
            Some(entry.id) == member_id || entry.peer_urls.contains(&credential.peer_url)
        });
        Ok(if is_voter { issued } else { issued.without_keys() })
    });
    let issued = signed.await.inspect_err(|status| {
        warn!("name" = credential.name, "error" = status.message(), "refused a machine");
    })?;
    info!("name" = credential.name, "signed the certificates of a machine");
    if token_secret.is_some() {
        settings::record_flags(pilot).await?;
    }
    let (registry, _) = pilot.registry_and_members();
    let cluster = EnrolledCluster {
        peers: pilot.peer_urls(),
        flags: registry.flags.clone(),
        voters: registry.voters,
        used_target: pki::read(&pilot.machine_dir()?.file(MachineDir::USED_TARGET)).ok(),
        cache: cluster_cache(pilot),
    };
    Ok(CertificateResponse { issued, facts: cluster })
}

fn profile(pilot: &Pilot, sans: BTreeSet<String>) -> CertificateProfile {
    let life = pilot.config.autopilot.certificate_life;
    CertificateProfile { life, sans, has_unique_serials: pilot.supports_shared_settings() }
}
