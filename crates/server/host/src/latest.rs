//! A member's current leader and latest applied ("published") state, shared by all its threads.

mod events;
mod history;
mod journal_health;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use journal::FaultKind;
use metrics::Page;
use node::{Leadership, Role};
use parking_lot::Mutex;
use raftlog::Identity;
use recovery::TimelineGate;
use state::Published;
use tokio::sync::{Notify, watch};
use tracing::info;
use units::{NodeId, Term};
use upkeep::peer_rpc::ProbeReport;

use self::events::ClusterEventLog;
use self::history::ClusterHistory;
pub(crate) use self::journal_health::{JournalAccess, JournalHealth};
use crate::policy::{ClusterPolicy, HostConsensusPolicy};

/// The current leader, as far as this member knows.
#[derive(Clone, Copy, Debug)]
pub struct LeaderStatus {
    /// The leader, the term, and this member's role in it.
    pub leadership: Leadership,
    /// Whether this member is the leader and has applied all entries of earlier terms.
    pub ready: bool,
    /// When this member learned of the most recent leader.
    pub elected: Option<Instant>,
    /// The number of leader changes that this member has seen, counting the first leader.
    pub changes: u64,
}

impl LeaderStatus {
    /// Whether this member has known a leader at any time after `since`, when it knew none. If so,
    /// a proposal made then may have reached that leader, even if the leader is gone again.
    pub(crate) fn has_had_leader_since(&self, since: Instant) -> bool {
        self.leadership.leader.is_some() || self.elected.is_some_and(|elected| elected >= since)
    }
}

/// The result of the member's health probes, which are periodic linearizable reads.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ProbeState {
    /// The result that is reported to peers.
    pub(crate) report: ProbeReport,
    /// Whether this member is a learner whose leader is gone.
    pub(crate) has_lost_leader: bool,
}

/// The current leader and the latest published state. Any thread can read them, or wait for them to
/// change.
pub(crate) struct LatestState {
    pub(crate) identity: Identity,
    pub(crate) policy: HostConsensusPolicy,
    leader_status: watch::Sender<LeaderStatus>,
    published: watch::Sender<Arc<Published>>,
    /// Whether the member is out of service, which means that its data must not be served. This is
    /// copied from the published state, because every client call reads it.
    is_out_of_service: AtomicBool,
    /// Whether the member can currently save backups; `None` if only its command-line flags decide.
    pub(crate) saves_backups: Mutex<Option<bool>>,
    history: Mutex<ClusterHistory>,
    pub(crate) events: ClusterEventLog,
    /// Notified on `auth enable` and `auth disable`, and when any of these changes: the membership,
    /// the registry, or the timeline.
    pub(crate) cluster_changed: watch::Sender<()>,
    /// Notified when users or roles have changed, or authentication was enabled or disabled.
    pub(crate) auth_changed: watch::Sender<()>,
    pub(crate) probe: Mutex<ProbeState>,
    /// Wakes the task that removes expired v2 keys when the v2 store has changed.
    pub(crate) v2_changed: Notify,
    /// The health of the journal; `None` if the member has none.
    pub(crate) journal: Option<Arc<JournalHealth>>,
}

impl LatestState {
    /// Creates the state at startup, before a leader is known.
    pub(crate) fn new(
        identity: Identity,
        term: Term,
        published: Arc<Published>,
        journal: Option<Arc<JournalHealth>>,
    ) -> Self {
        let leadership = Leadership { term, leader: None, role: Role::Follower };
        let status = LeaderStatus { leadership, ready: false, elected: None, changes: 0 };
        let mut history = ClusterHistory::default();
        history.set_learners(Instant::now(), &published.conf_state.learners);
        let is_out_of_service = AtomicBool::new(published.out_of_service().is_some());
        let status = watch::Sender::new(status);
        let published = watch::Sender::new(published);
        Self {
            identity,
            policy: HostConsensusPolicy::of(journal.as_ref()),
            leader_status: status,
            published,
            is_out_of_service,
            saves_backups: Mutex::default(),
            history: Mutex::new(history),
            events: ClusterEventLog::default(),
            cluster_changed: watch::Sender::default(),
            auth_changed: watch::Sender::default(),
            probe: Mutex::default(),
            v2_changed: Notify::new(),
            journal,
        }
    }

    /// Returns the kind of journal error that currently makes the member reject requests, if any.
    pub(crate) fn journal_refusal(&self) -> Option<FaultKind> {
        self.journal.as_ref()?.rejecting_fault()
    }

    /// Returns the latest published state.
    pub(crate) fn published(&self) -> Arc<Published> {
        self.peek(Arc::clone)
    }

    /// Calls `read` on the published state while holding a lock, so `read` must return quickly.
    pub(crate) fn peek<T>(&self, read: impl FnOnce(&Arc<Published>) -> T) -> T {
        read(&self.published.borrow())
    }

    /// Returns the filter that tags outgoing peer messages with this member's timeline, and rejects
    /// incoming messages from another timeline.
    pub(crate) fn timeline_gate(&self) -> TimelineGate {
        self.peek(|state| TimelineGate::new(state.timeline()))
    }

    pub(crate) fn cluster_policy(&self) -> ClusterPolicy {
        self.peek(|state| ClusterPolicy::of(state))
    }

    /// Whether the data of this member must not be served.
    pub(crate) fn is_out_of_service(&self) -> bool {
        self.is_out_of_service.load(Ordering::Acquire)
    }

    pub(crate) fn watch_published(&self) -> watch::Receiver<Arc<Published>> {
        self.published.subscribe()
    }

    /// Replaces the published state, records what has changed, and notifies the subscribers.
    pub(crate) fn publish(&self, published: Arc<Published>) {
        self.is_out_of_service.store(published.out_of_service().is_some(), Ordering::Release);
        let previous = self.published.send_replace(Arc::clone(&published));
        if previous.v2_summary() != published.v2_summary() {
            self.v2_changed.notify_one();
        }
        let auth_version = |state: &Published| (state.auth.is_enabled(), state.auth.revision());
        if auth_version(&previous) != auth_version(&published) {
            self.auth_changed.send_replace(());
        }
        if !Arc::ptr_eq(&previous.alarms, &published.alarms) {
            self.events.record_alarm_changes(&previous.alarms, &published.alarms);
        }
        if !Arc::ptr_eq(&previous.members, &published.members)
            || !Arc::ptr_eq(previous.registry(), published.registry())
            || !Arc::ptr_eq(previous.timeline(), published.timeline())
            || previous.auth.is_enabled() != published.auth.is_enabled()
        {
            self.history.lock().set_learners(Instant::now(), &published.conf_state.learners);
            self.events.record_member_changes(&previous.members, &published.members);
            self.cluster_changed.send_replace(());
        }
    }

    /// Adds the metrics for recent leader changes and learner ages to `page`.
    pub(crate) fn add_history_metrics(&self, page: &mut Page) {
        self.history.lock().add_metrics(Instant::now(), page);
    }

    pub(crate) fn leader_status(&self) -> LeaderStatus {
        *self.leader_status.borrow()
    }

    /// Whether this member knows no working leader.
    pub(crate) fn lacks_leader(&self) -> bool {
        self.leader_status().leadership.leader.is_none() || self.probe.lock().has_lost_leader
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.leader_status().leadership.leader == Some(self.identity.node)
    }

    pub(crate) fn watch_leader_status(&self) -> watch::Receiver<LeaderStatus> {
        self.leader_status.subscribe()
    }

    /// Waits until the leader status satisfies `condition`, and returns it.
    pub(crate) async fn wait_for_leader_status(
        &self,
        condition: impl FnMut(&LeaderStatus) -> bool,
    ) -> LeaderStatus {
        let mut status = self.watch_leader_status();
        *status
            .wait_for(condition)
            .await
            .expect("the channel stays open, because `self` owns the sender")
    }

    /// Updates the leadership, and logs a new role or leader.
    pub(crate) fn set_leadership(&self, leadership: Leadership) {
        let node = self.identity.node;
        // If there is a leader, the journal works, because a member becomes leader only after a
        // successful journal write. Clear the error here, because a follower makes no journal calls
        // that could clear it.
        if let Some(journal) = self.journal.as_ref().filter(|_| leadership.leader.is_some()) {
            journal.note_success(JournalAccess::Write);
        }
        self.leader_status.send_modify(|status| {
            log_role(node, status.leadership, leadership);
            let Leadership { term, leader, .. } = status.leadership;
            if (term, leader) != (leadership.term, leadership.leader) {
                log_leader_change(node, leader, leadership);
                status.ready = false;
                if let Some(new_leader) = leadership.leader {
                    self.events.record_leader(
                        node,
                        new_leader,
                        &self.published().registry().drained,
                    );
                    let now = Instant::now();
                    let is_new_leader = leader != leadership.leader;
                    // The first leader after startup does not count as a recent leader change.
                    if is_new_leader && status.changes > 0 {
                        self.history.lock().note_leader_change(now);
                    }
                    status.elected = Some(now);
                    status.changes += u64::from(is_new_leader);
                }
            }
            status.leadership = leadership;
        });
    }

    /// Records that this leader has applied all entries of earlier terms.
    pub(crate) fn set_ready(&self) {
        self.leader_status.send_modify(|status| status.ready = true);
    }
}

/// Logs a change of this member's role or term, with the wording of etcd's Raft library.
fn log_role(node: NodeId, previous: Leadership, Leadership { term, role, .. }: Leadership) {
    if (previous.term, previous.role) == (term, role) {
        return;
    }
    if previous.role == Role::Follower && role != Role::Follower {
        info!("logger" = "raft", "{node} is starting a new election at term {}", previous.term);
    }
    let role = match role {
        Role::Follower => "follower",
        Role::PreCandidate => "pre-candidate",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
    };
    info!("logger" = "raft", "{node} became {role} at term {term}");
}

/// Logs a leader change with the wording of etcd's Raft library, because operators search for it.
fn log_leader_change(node: NodeId, previous: Option<NodeId>, leadership: Leadership) {
    let term = leadership.term;
    let change = match (previous, leadership.leader) {
        (None, Some(leader)) => format!("elected leader {leader}"),
        (Some(previous), Some(leader)) => format!("changed leader from {previous} to {leader}"),
        (Some(previous), None) => format!("lost leader {previous}"),
        (None, None) => return,
    };
    info!("logger" = "raft", "raft.node: {node} {change} at term {term}");
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{LeaderStatus, Leadership, Role, Term};

    /// Clients retry a write that failed for lack of a leader, so that error must not be returned
    /// if a leader may have received the write.
    #[test]
    fn a_leader_that_was_elected_and_lost_again_still_counts() {
        let [before, proposed_at, after] = {
            let now = Instant::now();
            [0, 1, 2].map(|seconds| now + Duration::from_secs(seconds))
        };
        let leadership = Leadership { term: Term(2), leader: None, role: Role::Follower };
        let had_leader = [None, Some(before), Some(after)].map(|elected| {
            let status = LeaderStatus { leadership, ready: false, elected, changes: 1 };
            status.has_had_leader_since(proposed_at)
        });
        assert_eq!(had_leader, [false, false, true]);
    }
}
