//! What the pages and calls of a running member share.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use config::Config;
use datadir::RecoveryFiles;
use futures_util::future::join_all;
use host::Handle;
use lifecycle::fencing::{ForkHistory, TimelineReport};
use lifecycle::force::{ForceRecord, LastStart};
use parking_lot::Mutex;
use pki::{
    CaState, CertificateProfile, Keyring, MachineCredential, MachineDir, SigningCas, Variables,
};
use prost::Message;
use proto::autopilotpb::{BackupProblem, Certificate, Machine, Registry};
use recovery::retention::{VersionTimer, tick_credential};
use serde::{Deserialize, Serialize};
use state::{Level, Members, Refusal};
use tls::Revocations;
use tokio::sync::Notify;
use tokio::time::timeout;
use tonic::Status;
use tracing::info;
use units::NodeId;
use upkeep::peer_rpc::{PeerRequest, PeerResponse};

/// The most voters that can be wanted. Each further one slows all writes, and adds no safety that
/// matters.
pub const VOTERS_MAX: u32 = 9;

/// Operators may fill the registry up to here. The rest remains for revocations and new members.
const REGISTRY_SOFT_BYTES_MAX: usize = Registry::BYTES_MAX * 3 / 4;

/// A running member, as the autopilot sees it. Cheap to clone.
#[derive(Clone)]
pub struct Pilot {
    pub(crate) handle: Handle,
    pub(crate) config: Arc<Config>,
    pub(crate) runtime: Arc<RuntimeState>,
    pub(crate) listeners: TlsListeners,
}

/// The revocations and the connections of a member's TLS listeners.
#[derive(Clone, Default)]
pub struct TlsListeners {
    /// Of the client URLs.
    pub clients: Revocations,
    /// Of the metrics URLs.
    pub metrics: Revocations,
    /// Of the peer URLs.
    pub peers: Revocations,
    /// Of the connections that the member opens to its peers.
    pub outbound: Revocations,
}

/// What the pilot knows only until the member stops.
pub(crate) struct RuntimeState {
    pub(crate) id: String,
    pub(crate) started: Instant,
    pub(crate) timelines: TimelineState,
    /// The public keys of the peer certificates that this member has used.
    pub(crate) peer_keys: Mutex<BTreeSet<String>>,
    /// The hash of the machine's credential.
    pub(crate) machine_hash: Option<String>,
    /// What the backup schedule needs an operator for.
    pub(crate) backup_problems: Mutex<Vec<BackupProblem>>,
    /// Held while the listeners get new rules.
    pub(crate) applying_revocations: Mutex<()>,
    registry_timer: Mutex<VersionTimer>,
}

/// What the member's timeline monitor shares with its endpoints.
#[derive(Default)]
pub(crate) struct TimelineState {
    pub(crate) conflicts: Mutex<Vec<(String, TimelineReport)>>,
    pub(crate) forks: Mutex<ForkHistory>,
    pub(crate) announcements: Mutex<VecDeque<TimelineReport>>,
    pub(crate) announced: Notify,
}

/// What an encrypted backup has besides the state.
#[derive(Deserialize, Serialize)]
pub struct BackupSecrets {
    /// The CAs that sign for machines. A backup of release 0.1.3 has only these.
    pub(crate) authorities: SigningCas,
    pub(crate) keyring: Option<Keyring>,
    /// The flags that machines inherit, and the shared settings.
    pub configuration: Option<(Variables, Variables)>,
    /// The hashes of the revoked machines.
    #[serde(default)]
    pub revoked_machines: BTreeSet<String>,
    /// The user and the expiry of each revoked serial number.
    #[serde(default)]
    pub(crate) revoked_certificates: BTreeMap<String, (String, i64)>,
    #[serde(default)]
    pub(crate) revoked_users: BTreeMap<String, i64>,
    /// The peer URLs of the machines.
    pub peers: Vec<String>,
}

impl BackupSecrets {
    /// Adds the revocations to the registry of an earlier backup, which may lack their records.
    pub fn apply_revocations(&self, registry: &mut Registry) {
        // A later cluster may have revoked a user without having the records of this backup.
        for certificate in registry.certificates.iter_mut().filter(|it| !it.is_anonymous) {
            let (later, recorded) = (
                self.revoked_users.get(&certificate.user),
                registry.revoked_users.get(&certificate.user),
            );
            let issued = certificate.expires - certificate.life_seconds;
            certificate.is_revoked |= later > recorded && later >= Some(&issued);
        }
        registry.revoked_users.extend(self.revoked_users.clone());
        registry.machines.retain(|it| !self.revoked_machines.contains(&it.hash));
        for hash in self.revoked_machines.clone() {
            registry.machines.push(proto::message!(Machine { hash: hash, is_revoked: true }));
        }
        for (serial, (user, expires)) in self.revoked_certificates.clone() {
            match registry.certificates.iter_mut().find(|it| it.serial == serial) {
                Some(listed) => listed.is_revoked = true,
                None => registry.certificates.push(proto::message!(Certificate {
                    serial: serial,
                    user: user,
                    expires: expires,
                    is_revoked: true
                })),
            }
        }
    }

    /// The CAs with their keys.
    #[must_use]
    pub fn keyring(&self) -> Keyring {
        self.keyring.clone().unwrap_or_else(|| self.authorities.clone().into())
    }
}

impl Pilot {
    /// The pilot of this member.
    #[must_use]
    pub fn new(handle: &Handle, config: &Config) -> Self {
        let (timelines, peer_keys, registry_timer, listeners, backup_problems) = Default::default();
        let directory = config.cluster.autopilot.machine_dir.clone().map(MachineDir);
        let machine_hash = directory.and_then(|it| Some(pki::hash(it.credential().ok()?.secret)));
        let (id, started) = (pki::new_secret(), Instant::now());
        let runtime = Arc::new(RuntimeState {
            id,
            started,
            timelines,
            peer_keys,
            machine_hash,
            backup_problems,
            applying_revocations: Mutex::default(),
            registry_timer,
        });
        Self { handle: handle.clone(), config: Arc::new(config.clone()), runtime, listeners }
    }

    /// The same pilot, which applies revocations to these listeners.
    #[must_use]
    pub fn with_listeners(self, listeners: TlsListeners) -> Self {
        Self { listeners, ..self }
    }

    /// Records that a force with [more steps](config::ClusterConfig::force_has_more_steps) is done.
    ///
    /// # Errors
    ///
    /// When the file system reports an error.
    pub fn finish_force(&self) -> Result<(), datadir::Error> {
        let files = RecoveryFiles::at(&self.config.data_dir);
        let finish = |stored| {
            files.set_force_record(&ForceRecord { last_start: LastStart::WithoutFlag, ..stored })
        };
        files.force_record().and_then(finish)
    }

    /// For how long this member has known this version of the registry.
    pub(crate) fn observe_registry(&self, registry: &Registry) -> Duration {
        self.runtime.registry_timer.lock().observe(registry.version, self.runtime.started.elapsed())
    }

    pub(crate) fn cluster(&self) -> (Arc<Registry>, Arc<Members>) {
        self.handle.peek(|state| (Arc::clone(state.registry()), Arc::clone(&state.members)))
    }

    /// The peer URLs of the members, and of the machines that may return.
    pub(crate) fn peer_urls(&self) -> Vec<String> {
        let members = self.cluster().1;
        let urls = members.current.values().flat_map(|member| member.peer_urls.clone());
        BTreeSet::from_iter(urls.chain(self.machine_urls())).into_iter().collect()
    }

    /// The sorted peer URLs at which the cluster runs. A cloned member is still registered with the
    /// URLs of the original, so its own come from its flags.
    pub(crate) fn running_urls(&self) -> Vec<String> {
        let (members, own_id) = (self.cluster().1, self.handle.identity().node.0);
        let others = members.current.values().filter(|member| member.id != own_id);
        let mut urls = self.config.advertise_peer_urls.to_strings();
        urls.extend(others.flat_map(|member| member.peer_urls.clone()));
        urls.sort();
        urls
    }

    /// The peer URLs of the machines that are not revoked.
    #[must_use]
    pub fn machine_urls(&self) -> Vec<String> {
        let registry = self.cluster().0;
        registry.machines.iter().filter(|it| !it.is_revoked).map(|it| it.peer_url.clone()).collect()
    }

    pub(crate) fn is_voter(&self) -> bool {
        let own_id = self.handle.identity().node;
        self.handle.peek(|state| state.conf_state.voters.contains(&own_id))
    }

    /// Whether this member leads, or reaches its leader. A learner never forgets a lost leader.
    #[must_use]
    pub fn has_leader(&self) -> bool {
        self.handle.leading().leadership.leader.is_some_and(|id| self.is_connected(id.0))
    }

    /// Whether this is the member with this ID, or has a connection to it.
    pub(crate) fn is_connected(&self, member: u64) -> bool {
        member == self.handle.identity().node.0 || self.handle.connected(NodeId(member)).is_some()
    }

    /// Whether a quorum confirms at once that this member's state is current.
    pub async fn has_quorum(&self) -> bool {
        let time_limit = self.config.election_timeout;
        self.handle.leading().leadership.leader.is_some()
            && matches!(timeout(time_limit, self.handle.linearize()).await, Ok(Ok(())))
    }

    /// The answers of the members that give one within an election timeout.
    pub(crate) async fn query_all(&self, request: PeerRequest) -> BTreeMap<NodeId, PeerResponse> {
        let query = |id: NodeId| async move {
            let response =
                timeout(self.config.election_timeout, self.handle.query_member(id, request)).await;
            Some((id, response.ok()??))
        };
        let members: Vec<NodeId> = self.cluster().1.current.keys().copied().collect();
        join_all(members.into_iter().map(query)).await.into_iter().flatten().collect()
    }

    /// Changes the registry, and drops what has expired.
    ///
    /// # Errors
    ///
    /// That of `change`, or why the cluster does not store the result.
    pub async fn update_registry<T>(
        &self,
        mut change: impl FnMut(&mut Registry, &Members) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let changed = self.handle.change_registry(|registry, members| {
            let mut pruned = registry.clone();
            drop_expired(&mut pruned, self.observe_registry(registry));
            let mut changed = pruned.clone();
            let outcome = change(&mut changed, members);
            // The countdowns alone are not worth a write, which would cause a full backup.
            if changed != pruned {
                drop_expired(&mut changed, Duration::ZERO);
                *registry = changed;
            }
            outcome
        });
        changed.await.map_err(|error| match error {
            host::Error::NotCapable => Status::failed_precondition(
                "not all members are known to support this; see `etcdctl upgrade status`",
            ),
            host::Error::Refused(Refusal::NoSpace) => Status::failed_precondition(
                "the registry is full; wait until certificates expire, or revoke tokens",
            ),
            error => api::status_of(error),
        })?
    }

    pub(crate) fn machine_dir(&self) -> Result<MachineDir, Status> {
        let reason =
            "this cluster has no authority of its own, because `etcdd init` has not founded it";
        let path = self.config.cluster.autopilot.machine_dir.clone();
        path.map(MachineDir).ok_or_else(|| Status::failed_precondition(reason))
    }

    /// Whether the registry lists this machine. Otherwise its data is from a foreign snapshot.
    pub(crate) fn is_registered(&self) -> bool {
        self.cluster()
            .0
            .machines
            .iter()
            .any(|it| Some(&it.hash) == self.runtime.machine_hash.as_ref())
    }

    /// The member's configuration, overridden by the shared settings.
    pub(crate) fn effective_config(&self) -> Result<Config, config::SharedSettingError> {
        self.config_with(self.cluster().0.settings.clone())
    }

    pub(crate) fn config_with(
        &self,
        mut settings: Variables,
    ) -> Result<Config, config::SharedSettingError> {
        // A restore drill must not write to the original's target.
        settings.retain(|name, _| !name.starts_with("backup-") || self.is_registered());
        self.config.with_live_settings(&settings)
    }

    /// Whether all members know shared settings and CA rotation.
    pub(crate) fn is_upgraded(&self) -> bool {
        self.handle.peek(|state| state.level >= Level::SHARED_SETTINGS)
    }

    /// Whether all members send and check a [`pki::KeyProof`], and remember leaked backup keys.
    pub(crate) fn has_key_proofs(&self) -> bool {
        self.handle.peek(|state| state.level >= Level::KEY_PROOFS)
    }

    /// Waits until this member has applied all committed changes.
    pub(crate) async fn catch_up(&self) -> Result<(), Status> {
        self.handle.linearize().await.map_err(api::status_of)
    }

    pub(crate) async fn require_upgrade(&self) -> Result<(), Status> {
        self.catch_up().await?;
        let reason = "this needs etcdd 0.1.4 on all members, and `etcdctl upgrade finish`";
        self.is_upgraded().then_some(()).ok_or_else(|| Status::failed_precondition(reason))
    }

    /// The cluster's CAs. This brings the machine's files up to date with the registry.
    pub(crate) fn ca_state(&self) -> Result<CaState, Status> {
        let directory = self.machine_dir()?;
        if let Some(state) = recorded_ca_state(&self.cluster().0)
            && directory.advance_ca_state(&state).map_err(Status::internal)?
        {
            info!("phase" = ?state.phase, "followed a step of the CA rotation");
        }
        directory.ca_state().map_err(Status::internal)
    }

    pub(crate) fn keyring(&self) -> Result<Keyring, Status> {
        let directory = self.machine_dir()?;
        if !directory.can_sign() {
            return Err(Status::failed_precondition(
                "this machine lacks the keys of the authorities, which voters get from each other",
            ));
        }
        self.ca_state()?;
        directory.keyring().map_err(Status::internal)
    }

    /// The keyring, if it also has the keys of a rotation that has begun.
    pub(crate) fn complete_keyring(&self) -> Result<Keyring, Status> {
        let reason = "this voter lacks the key of a CA; see `etcdctl ca status`";
        Some(self.keyring()?)
            .filter(Keyring::is_complete)
            .ok_or_else(|| Status::failed_precondition(reason))
    }
}

/// The certificates that a machine with this configuration needs.
///
/// # Errors
///
/// When the credential is malformed.
pub fn profile(
    config: &Config,
    machine: &MachineCredential,
) -> Result<CertificateProfile, pki::Error> {
    let (life, sans) =
        (config.cluster.autopilot.certificate_life, config.server_names(&machine.host()?));
    Ok(CertificateProfile { life, sans, has_unique_serials: false })
}

/// The state of the CAs, from the first rotation on.
pub(crate) fn recorded_ca_state(registry: &Registry) -> Option<CaState> {
    serde_json::from_str(&registry.ca_state).ok()
}

/// Advances the countdowns of tokens and certificates, or starts them.
fn drop_expired(registry: &mut Registry, waited: Duration) {
    let now = unix_time_after(Duration::ZERO);
    let is_retained = |left_s: &mut Option<u64>, expires: i64| {
        tick_credential(left_s, waited, expires.saturating_sub(now))
    };
    registry.tokens.retain_mut(|it| is_retained(&mut it.keep_seconds, it.expires));
    registry.certificates.retain_mut(|it| is_retained(&mut it.keep_seconds, it.expires));
}

/// A time in seconds since 1970.
pub(crate) fn unix_time_after(delay: Duration) -> i64 {
    let time = UNIX_EPOCH.elapsed().unwrap_or_default().saturating_add(delay);
    time.as_secs().try_into().unwrap_or(i64::MAX)
}

pub(crate) fn parse_lifetime(seconds: i64) -> Result<Duration, Status> {
    let lifetime =
        u64::try_from(seconds).ok().filter(|seconds| *seconds > 0).map(Duration::from_secs);
    lifetime.ok_or_else(|| Status::invalid_argument("the life must be at least a second"))
}

pub(crate) fn check_registry_size(registry: &Registry) -> Result<(), Status> {
    let reason = "the registry has too many certificates, tokens or names";
    (registry.encoded_len() <= REGISTRY_SOFT_BYTES_MAX)
        .then_some(())
        .ok_or_else(|| Status::failed_precondition(reason))
}
