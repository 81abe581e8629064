//! What the pages and calls of a running member share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use config::Config;
use datadir::RecoveryFiles;
use futures_util::future::join_all;
use host::Handle;
use parking_lot::Mutex;
use pki::{Authorities, MachineDir};
use proto::autopilotpb::Registry;
use recovery::fencing::TimelineReport;
use recovery::retention::{VersionTimer, keeps_credential};
use serde::{Deserialize, Serialize};
use state::{Members, Refusal};
use tokio::time::timeout;
use tonic::Status;
use units::NodeId;
use upkeep::question::{Answer, Question};

/// The most voters that can be wanted. Each further one slows all writes, and adds no safety that
/// matters.
pub const VOTERS_MAX: u32 = 9;

/// A running member, as the autopilot sees it. Cheap to clone.
#[derive(Clone)]
pub struct Pilot {
    pub(crate) handle: Handle,
    pub(crate) config: Arc<Config>,
    pub(crate) run: Arc<MemberRun>,
}

/// What the pilot knows only until the member stops.
pub(crate) struct MemberRun {
    pub(crate) id: String,
    pub(crate) began: Instant,
    pub(crate) conflicts: Mutex<Vec<(String, TimelineReport)>>,
    registry_timer: Mutex<VersionTimer>,
}

/// What an encrypted backup has besides the state.
#[derive(Deserialize, Serialize)]
pub struct Heritage {
    /// The authorities with their keys.
    pub authorities: Authorities,
    /// The peer URLs of the machines.
    pub peers: Vec<String>,
}

impl Pilot {
    /// The pilot of this member.
    #[must_use]
    pub fn new(handle: &Handle, config: &Config) -> Self {
        let (conflicts, registry_timer) = Default::default();
        let run =
            MemberRun { id: pki::new_secret(), began: Instant::now(), conflicts, registry_timer };
        Self { handle: handle.clone(), config: Arc::new(config.clone()), run: Arc::new(run) }
    }

    /// Records that a force with [more steps](config::ClusterConfig::force_has_more_steps) is done.
    ///
    /// # Errors
    ///
    /// When the file system reports an error.
    pub fn finish_force(&self) -> Result<(), String> {
        let files = RecoveryFiles::at(&self.config.data_dir);
        files.set_force_token(None).map_err(|error| error.to_string())
    }

    /// For how long this member has known this version of the registry.
    pub(crate) fn observe_registry(&self, registry: &Registry) -> Duration {
        self.run.registry_timer.lock().observe(registry.version, self.run.began.elapsed())
    }

    pub(crate) fn cluster(&self) -> (Arc<Registry>, Arc<Members>) {
        self.handle.peek(|state| (Arc::clone(state.registry()), Arc::clone(&state.members)))
    }

    /// The peer URLs of the members, and of the machines that may return.
    pub(crate) fn peer_urls(&self) -> Vec<String> {
        let (registry, members) = self.cluster();
        let machines = registry.machines.iter().filter(|it| !it.is_revoked).map(|it| &it.peer_url);
        let urls = members.current.values().flat_map(|member| &member.peer_urls).chain(machines);
        BTreeSet::from_iter(urls).into_iter().cloned().collect()
    }

    pub(crate) fn is_voter(&self) -> bool {
        let own = self.handle.identity().node;
        self.handle.peek(|state| state.conf_state.voters.contains(&own))
    }

    /// Whether this member leads, or reaches its leader. A learner never forgets a lost leader.
    #[must_use]
    pub fn is_led(&self) -> bool {
        let (handle, leader) = (&self.handle, self.handle.leading().leadership.leader);
        leader.is_some_and(|id| id == handle.identity().node || handle.connected(id).is_some())
    }

    /// Whether a quorum confirms at once that this member's state is current.
    pub async fn has_quorum(&self) -> bool {
        let patience = self.config.election_timeout;
        self.handle.leading().leadership.leader.is_some()
            && matches!(timeout(patience, self.handle.linearize()).await, Ok(Ok(())))
    }

    /// The answers of the members that give one within an election timeout.
    pub(crate) async fn ask_all(&self, question: Question) -> BTreeMap<NodeId, Answer> {
        let ask = |id: NodeId| async move {
            let answer = timeout(self.config.election_timeout, self.handle.ask(id, question)).await;
            Some((id, answer.ok()??))
        };
        let members: Vec<NodeId> = self.cluster().1.current.keys().copied().collect();
        join_all(members.into_iter().map(ask)).await.into_iter().flatten().collect()
    }

    /// Changes the registry, and drops what has expired.
    ///
    /// # Errors
    ///
    /// That of `change`, or why the cluster does not store the result.
    pub async fn change<T>(
        &self,
        mut change: impl FnMut(&mut Registry, &Members) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let changed = self.handle.change_registry(|registry, members| {
            let mut aged = registry.clone();
            drop_expired(&mut aged, self.observe_registry(registry));
            let mut changed = aged.clone();
            let outcome = change(&mut changed, members);
            // The countdowns alone are not worth a write, which would cause a full backup.
            if changed != aged {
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
        let why =
            "this cluster has no authority of its own, because `etcdd init` has not founded it";
        let path = self.config.cluster.autopilot.machine_dir.clone();
        path.map(MachineDir).ok_or_else(|| Status::failed_precondition(why))
    }

    pub(crate) fn authorities(&self) -> Result<Authorities, Status> {
        let directory = self.machine_dir()?;
        if !directory.can_sign() {
            return Err(Status::failed_precondition(
                "this machine lacks the keys of the authorities, which voters get from each other",
            ));
        }
        directory.authorities().map_err(Status::internal)
    }
}

/// Advances the countdowns of tokens and certificates, or starts them.
fn drop_expired(registry: &mut Registry, waited: Duration) {
    let now = from_now(Duration::ZERO);
    let keeps = |left_s: &mut Option<u64>, expires: i64| {
        keeps_credential(left_s, waited, expires.saturating_sub(now))
    };
    registry.tokens.retain_mut(|it| keeps(&mut it.keep_seconds, it.expires));
    registry.certificates.retain_mut(|it| keeps(&mut it.keep_seconds, it.expires));
}

/// A time in seconds since 1970.
pub(crate) fn from_now(span: Duration) -> i64 {
    let time = UNIX_EPOCH.elapsed().unwrap_or_default().saturating_add(span);
    time.as_secs().try_into().unwrap_or(i64::MAX)
}
