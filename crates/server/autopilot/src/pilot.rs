//! [`Pilot`], the handle through which the autopilot's RPCs, peer endpoints and background tasks
//! use a running member.
//!
//! This module reads and updates the [`Registry`], which includes the shared settings.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant, UNIX_EPOCH};

use config::Config;
use datadir::RecoveryFiles;
use futures_util::future::join_all;
use host::MemberHandle;
use lifecycle::fencing::{ForkHistory, TimelineReport};
use lifecycle::force::{ForceRecord, LastStart};
use parking_lot::Mutex;
use pki::{CaState, CertificateProfile, Keyring, MachineCredential, MachineDir, Variables};
use prost::Message;
use proto::autopilotpb::Registry;
use recovery::retention::{VersionTimer, tick_credential};
use state::{Level, Members};
use tls::Revocations;
use tokio::sync::Notify;
use tokio::time::timeout;
use tonic::Status;
use tracing::info;
use units::NodeId;
use upkeep::peer_rpc::{PeerRequest, PeerResponse};

use crate::keyspace_pilot::KeyspacePilot;

/// The highest allowed target for the number of voters. More voters would slow all writes, without
/// a meaningful gain in fault tolerance.
pub const VOTERS_MAX: u32 = 9;

/// The size up to which operators may fill the registry. The remainder is reserved for revocations
/// and new members.
const REGISTRY_SOFT_BYTES_MAX: usize = Registry::BYTES_MAX * 3 / 4;

/// The autopilot's handle to a running member: its machine, its CAs and its cluster's registry.
/// Cheap to clone.
#[derive(Clone)]
pub struct Pilot {
    pub(crate) handle: MemberHandle,
    pub(crate) config: Arc<Config>,
    pub(crate) runtime: Arc<RuntimeState>,
    pub(crate) listeners: TlsListeners,
    pub(crate) keyspace: KeyspacePilot,
}

/// The revocation rules and open connections of each of a member's TLS listeners.
#[derive(Clone, Default)]
pub struct TlsListeners {
    /// For the client URLs.
    pub clients: Revocations,
    /// For the metrics URLs.
    pub metrics: Revocations,
    /// For the peer URLs.
    pub peers: Revocations,
    /// For the connections that the member opens to its peers.
    pub outbound: Revocations,
}

/// The autopilot's in-memory state, which is lost when the member stops.
pub(crate) struct RuntimeState {
    pub(crate) started: Instant,
    /// On a standby, the last time at which it had every acknowledged write, or its start.
    pub(crate) caught_up_at: Mutex<Instant>,
    pub(crate) timelines: TimelineState,
    /// The public keys of the peer certificates that this member has used.
    pub(crate) peer_keys: Mutex<BTreeSet<String>>,
    /// The hash of the machine's credential.
    pub(crate) machine_hash: Option<String>,
    /// Serializes updates of the listeners' revocation rules.
    pub(crate) applying_revocations: Mutex<()>,
    /// Whether a CA rotation has locked this member out, so that it rejects all certificates.
    pub(crate) is_locked_out: AtomicBool,
    registry_timer: Mutex<VersionTimer>,
}

/// The state shared between the HTTP endpoints and the monitor that watches for conflicting
/// timelines.
#[derive(Default)]
pub(crate) struct TimelineState {
    pub(crate) conflicts: Mutex<Vec<(String, TimelineReport)>>,
    pub(crate) forks: Mutex<ForkHistory>,
    pub(crate) announcements: Mutex<VecDeque<TimelineReport>>,
    pub(crate) announced: Notify,
}

impl Pilot {
    /// Creates the pilot for the member behind `handle`.
    #[must_use]
    pub fn new(handle: &MemberHandle, config: &Config) -> Self {
        let (timelines, peer_keys, registry_timer, listeners) = Default::default();
        let directory = config.autopilot.machine_dir.clone().map(MachineDir);
        let machine_hash = directory
            .and_then(|machine_dir| Some(pki::hash(machine_dir.credential().ok()?.secret)));
        let started = Instant::now();
        let runtime = Arc::new(RuntimeState {
            started,
            caught_up_at: Mutex::new(started),
            timelines,
            peer_keys,
            machine_hash,
            applying_revocations: Mutex::default(),
            is_locked_out: AtomicBool::new(false),
            registry_timer,
        });
        let keyspace = KeyspacePilot::new(handle);
        Self {
            handle: handle.clone(),
            config: Arc::new(config.clone()),
            runtime,
            listeners,
            keyspace,
        }
    }

    /// Sets the listeners to which the pilot applies revocations.
    #[must_use]
    pub fn with_listeners(self, listeners: TlsListeners) -> Self {
        Self { listeners, ..self }
    }

    /// Records that `etcdd join` has finished the [extra
    /// steps](config::RecoveryConfig::force_has_more_steps) that follow a start with
    /// `--force-new-cluster`.
    ///
    /// # Errors
    ///
    /// Returns an error if the record cannot be read or written.
    pub fn finish_force(&self) -> Result<(), datadir::Error> {
        let files = RecoveryFiles::at(&self.config.storage.data_dir);
        let finish = |stored| {
            files.set_force_record(&ForceRecord { last_start: LastStart::WithoutFlag, ..stored })
        };
        files.force_record().and_then(finish)
    }

    /// Returns the snapshot file in which a forced start has saved the key history, if it exists.
    #[must_use]
    pub fn saved_history(&self) -> Option<std::path::PathBuf> {
        Some(datadir::etcd::history_file(&self.config.storage.data_dir))
            .filter(|file| file.exists())
    }

    /// Returns the time since this member first saw this version of the registry.
    pub(crate) fn observe_registry(&self, registry: &Registry) -> Duration {
        self.runtime.registry_timer.lock().observe(registry.version, self.runtime.started.elapsed())
    }

    pub(crate) fn registry_and_members(&self) -> (Arc<Registry>, Arc<Members>) {
        self.handle
            .cluster()
            .peek(|state| (Arc::clone(state.registry()), Arc::clone(&state.members)))
    }

    /// Returns the peer URLs of the members, and of the machines that may rejoin.
    pub(crate) fn peer_urls(&self) -> Vec<String> {
        let members = self.registry_and_members().1;
        let urls = members.current.values().flat_map(|member| member.peer_urls.clone());
        BTreeSet::from_iter(urls.chain(self.machine_urls())).into_iter().collect()
    }

    /// Returns the sorted peer URLs at which the cluster runs. This member's URLs come from its
    /// flags, because a cloned member is still registered with the URLs of the original.
    pub(crate) fn running_urls(&self) -> Vec<String> {
        let members = self.registry_and_members().1;
        let own_id = self.handle.identity().node.0;
        let others = members.current.values().filter(|member| member.id != own_id);
        let mut urls = self.config.peers.advertise_urls.to_strings();
        urls.extend(others.flat_map(|member| member.peer_urls.clone()));
        urls.sort();
        urls
    }

    /// Returns the peer URLs of the machines that are not revoked.
    #[must_use]
    pub fn machine_urls(&self) -> Vec<String> {
        let registry = self.registry_and_members().0;
        registry
            .machines
            .iter()
            .filter(|machine| !machine.is_revoked)
            .map(|machine| machine.peer_url.clone())
            .collect()
    }

    pub(crate) fn is_voter(&self) -> bool {
        let own_id = self.handle.identity().node;
        self.handle.cluster().peek(|state| state.conf_state.voters.contains(&own_id))
    }

    /// Returns whether this member is the leader, or is connected to the leader. Knowing the
    /// leader's ID is not enough, because a learner keeps that ID even after it has lost contact
    /// with the leader.
    #[must_use]
    pub fn has_leader(&self) -> bool {
        self.handle
            .cluster()
            .leader_status()
            .leadership
            .leader
            .is_some_and(|id| self.is_connected(id.0))
    }

    /// Returns whether `member` is this member, or a connected peer.
    pub(crate) fn is_connected(&self, member: u64) -> bool {
        member == self.handle.identity().node.0
            || self.handle.cluster().connected_for(NodeId(member)).is_some()
    }

    /// Returns whether a quorum confirms, within an election timeout, that this member's state is
    /// current.
    pub async fn has_quorum(&self) -> bool {
        let time_limit = self.config.raft.election_timeout;
        self.handle.cluster().leader_status().leadership.leader.is_some()
            && matches!(timeout(time_limit, self.handle.keyspace().linearize()).await, Ok(Ok(())))
    }

    /// Sends `request` to all members, and returns the responses that arrive within an election
    /// timeout.
    pub(crate) async fn query_all(&self, request: PeerRequest) -> BTreeMap<NodeId, PeerResponse> {
        let query = |id: NodeId| async move {
            let response = timeout(
                self.config.raft.election_timeout,
                self.handle.cluster().query_member(id, request),
            )
            .await;
            Some((id, response.ok()??))
        };
        let members: Vec<NodeId> = self.registry_and_members().1.current.keys().copied().collect();
        join_all(members.into_iter().map(query)).await.into_iter().flatten().collect()
    }

    /// Applies `change` to the registry and commits the result. Also drops expired tokens and
    /// certificates.
    ///
    /// # Errors
    ///
    /// Returns the error of `change`, or an error if the result cannot be committed.
    pub async fn update_registry<T>(
        &self,
        mut change: impl FnMut(&mut Registry, &Members) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let changed = self.handle.cluster().change_registry(|registry, members| {
            let mut pruned = registry.clone();
            drop_expired(&mut pruned, self.observe_registry(registry));
            let mut changed = pruned.clone();
            let outcome = change(&mut changed, members);
            // Write only if `change` modified something. Each registry write adds all users to the
            // next backup, and updating just the expiry countdowns is not worth that.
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
            error => api::from_host_error(error),
        })?
    }

    /// Returns the directory with this machine's certificates and configuration. Fails if the
    /// cluster has no CA ("authority") of its own, because it was not bootstrapped by `etcdd init`.
    pub(crate) fn machine_dir(&self) -> Result<MachineDir, Status> {
        let reason =
            "this cluster has no authority of its own, because `etcdd init` has not founded it";
        let path = self.config.autopilot.machine_dir.clone();
        path.map(MachineDir).ok_or_else(|| Status::failed_precondition(reason))
    }

    /// Returns whether the registry lists this machine. If not, its data comes from another
    /// cluster's snapshot.
    pub(crate) fn is_registered(&self) -> bool {
        self.registry_and_members()
            .0
            .machines
            .iter()
            .any(|machine| Some(&machine.hash) == self.runtime.machine_hash.as_ref())
    }

    /// Returns the member's configuration, overridden by the shared settings.
    pub(crate) fn effective_config(&self) -> Result<Config, config::SharedSettingError> {
        self.config_with(self.registry_and_members().0.settings.clone())
    }

    pub(crate) fn config_with(
        &self,
        mut settings: Variables,
    ) -> Result<Config, config::SharedSettingError> {
        // An unregistered machine may be testing a restore, and must not write to the original
        // cluster's backup target.
        settings.retain(|name, _| !name.starts_with("backup-") || self.is_registered());
        self.config.with_live_settings(&settings)
    }

    /// Returns whether all members support shared settings and CA rotation.
    pub(crate) fn supports_shared_settings(&self) -> bool {
        self.handle.cluster().peek(|state| state.level >= Level::SHARED_SETTINGS)
    }

    /// Returns whether all members send and check a [`pki::KeyProof`], and store the list of leaked
    /// backup keys. Such a proof shows that a machine has not missed a CA rotation.
    pub(crate) fn supports_rotation_lockout(&self) -> bool {
        self.handle.cluster().peek(|state| state.level >= Level::CA_ROTATION_LOCKOUT)
    }

    /// Waits until this member has applied all committed changes.
    pub(crate) async fn catch_up(&self) -> Result<(), Status> {
        self.handle.keyspace().linearize().await.map_err(api::from_host_error)
    }

    pub(crate) async fn require_shared_settings(&self) -> Result<(), Status> {
        self.catch_up().await?;
        let reason = "this needs `etcdctl upgrade finish`";
        self.supports_shared_settings()
            .then_some(())
            .ok_or_else(|| Status::failed_precondition(reason))
    }

    /// Returns the cluster's CAs, after bringing the machine's files up to date with the registry.
    pub(crate) fn ca_state(&self) -> Result<CaState, Status> {
        let directory = self.machine_dir()?;
        if let Some(state) = recorded_ca_state(&self.registry_and_members().0)
            && directory.advance_ca_state(&state).map_err(Status::internal)?
        {
            info!("phase" = ?state.phase, "followed a step of the CA rotation");
        }
        directory.ca_state().map_err(Status::internal)
    }

    /// Returns the CAs with their private keys. Fails if this machine does not have the keys; only
    /// voters do.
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

    /// Returns the keyring. Fails unless it also has the new keys of an ongoing CA rotation.
    pub(crate) fn complete_keyring(&self) -> Result<Keyring, Status> {
        let reason = "this voter lacks the key of a CA; see `etcdctl ca status`";
        Some(self.keyring()?)
            .filter(Keyring::is_complete)
            .ok_or_else(|| Status::failed_precondition(reason))
    }
}

/// Returns the certificate profile for a machine with this configuration.
///
/// # Errors
///
/// Returns an error if the credential's peer URL is malformed.
pub fn profile(
    config: &Config,
    machine: &MachineCredential,
) -> Result<CertificateProfile, pki::Error> {
    let life = config.autopilot.certificate_life;
    let sans = config.server_names(&machine.host()?);
    Ok(CertificateProfile { life, sans, has_unique_serials: false })
}

/// Returns the CA state in the registry, which is `None` before the first rotation.
pub(crate) fn recorded_ca_state(registry: &Registry) -> Option<CaState> {
    serde_json::from_str(&registry.ca_state).ok()
}

/// Drops the expired token and certificate records. Each record has a countdown of how much longer
/// it is kept. This function advances the countdowns by `elapsed`, and starts those of new records.
fn drop_expired(registry: &mut Registry, elapsed: Duration) {
    let now = unix_time_after(Duration::ZERO);
    let is_retained = |remaining_s: &mut Option<u64>, expires: i64| {
        tick_credential(remaining_s, elapsed, expires.saturating_sub(now))
    };
    registry.tokens.retain_mut(|entry| is_retained(&mut entry.keep_seconds, entry.expires));
    registry.certificates.retain_mut(|entry| is_retained(&mut entry.keep_seconds, entry.expires));
}

/// Returns the Unix time in seconds at `delay` from now.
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
