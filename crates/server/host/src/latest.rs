//! What a member knows at the moment: its leader and its applied state.

mod events;
mod history;
mod journal_health;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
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
    /// Whether this member leads and has applied all entries of earlier terms.
    pub ready: bool,
    /// When the newest leader became known.
    pub elected: Option<Instant>,
    /// How often another leader became known.
    pub changes: u64,
}

impl LeaderStatus {
    /// Whether a member that knew no leader at that time has known one since. A proposal may have
    /// reached that leader, even if it is lost again.
    pub(crate) fn has_had_leader_since(&self, then: Instant) -> bool {
        self.leadership.leader.is_some() || self.elected.is_some_and(|elected| elected >= then)
    }
}

/// What the member's own reads have shown.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ProbeState {
    /// The answer for peers.
    pub(crate) report: ProbeReport,
    /// Whether this member is a learner whose leader is gone.
    pub(crate) has_lost_leader: bool,
}

/// The newest leader and the newest published state. Any thread can read them, and wait for their
/// changes.
pub(crate) struct LatestState {
    pub(crate) identity: Identity,
    pub(crate) policy: HostConsensusPolicy,
    leader_status: watch::Sender<LeaderStatus>,
    published: watch::Sender<Arc<Published>>,
    /// Whether that state is out of service. Each call reads this.
    is_out_of_service: AtomicBool,
    /// How often a snapshot or a repair has replaced the state.
    pub(crate) replacements: AtomicU64,
    /// Whether the member can save backups at present; `None` if only its flags tell.
    pub(crate) saves_backups: Mutex<Option<bool>>,
    history: Mutex<ClusterHistory>,
    pub(crate) events: ClusterEventLog,
    /// Changes with the members, the registry, the timeline and `auth enable` or `disable`.
    pub(crate) cluster_changed: watch::Sender<()>,
    pub(crate) probe: Mutex<ProbeState>,
    /// Wakes the task that removes expired keys of the v2 API, when their store has changed.
    pub(crate) v2_changed: Notify,
    /// `None` if the member has no journal.
    pub(crate) journal: Option<Arc<JournalHealth>>,
}

impl LatestState {
    /// The state at a start, before a leader is known.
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
        let (status, published) = (watch::Sender::new(status), watch::Sender::new(published));
        Self {
            identity,
            policy: HostConsensusPolicy::of(journal.as_ref()),
            leader_status: status,
            published,
            is_out_of_service,
            replacements: AtomicU64::new(0),
            saves_backups: Mutex::default(),
            history: Mutex::new(history),
            events: ClusterEventLog::default(),
            cluster_changed: watch::Sender::default(),
            probe: Mutex::default(),
            v2_changed: Notify::new(),
            journal,
        }
    }

    /// The fault of the journal because of which requests are refused.
    pub(crate) fn journal_refusal(&self) -> Option<FaultKind> {
        self.journal.as_ref()?.rejecting_fault()
    }

    /// The newest state that can be read.
    pub(crate) fn published(&self) -> Arc<Published> {
        self.peek(Arc::clone)
    }

    /// Reads a field of that state under a lock.
    pub(crate) fn peek<T>(&self, field: impl FnOnce(&Arc<Published>) -> T) -> T {
        field(&self.published.borrow())
    }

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

    pub(crate) fn publish(&self, published: Arc<Published>) {
        self.is_out_of_service.store(published.out_of_service().is_some(), Ordering::Release);
        let previous = self.published.send_replace(Arc::clone(&published));
        if !published.descends_from(&previous) {
            self.replacements.fetch_add(1, Ordering::Release);
        }
        if previous.v2_summary() != published.v2_summary() {
            self.v2_changed.notify_one();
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

    /// Adds the recent changes of leader and the ages of learners to the page.
    pub(crate) fn add_history_metrics(&self, page: &mut Page) {
        self.history.lock().add_metrics(Instant::now(), page);
    }

    pub(crate) fn leader_status(&self) -> LeaderStatus {
        *self.leader_status.borrow()
    }

    /// Whether this member knows no leader that works.
    pub(crate) fn lacks_leader(&self) -> bool {
        self.leader_status().leadership.leader.is_none() || self.probe.lock().has_lost_leader
    }

    /// Whether this member leads.
    pub(crate) fn is_leader(&self) -> bool {
        self.leader_status().leadership.leader == Some(self.identity.node)
    }

    pub(crate) fn watch_leader_status(&self) -> watch::Receiver<LeaderStatus> {
        self.leader_status.subscribe()
    }

    /// Waits until the leadership fulfils a condition, and returns it.
    pub(crate) async fn wait_for_leader_status(
        &self,
        condition: impl FnMut(&LeaderStatus) -> bool,
    ) -> LeaderStatus {
        let mut status = self.watch_leader_status();
        *status.wait_for(condition).await.expect("this value holds the sender")
    }

    /// Changes the leadership, and logs a new role or leader.
    pub(crate) fn set_leadership(&self, leadership: Leadership) {
        let node = self.identity.node;
        // A member leads only after a write of the journal, and its followers make no calls.
        if let Some(journal) = self.journal.as_ref().filter(|_| leadership.leader.is_some()) {
            journal.note_success(JournalAccess::Write);
        }
        self.leader_status.send_modify(|status| {
            log_role(node, status.leadership, leadership);
            let Leadership { term, leader, .. } = status.leadership;
            if (term, leader) != (leadership.term, leadership.leader) {
                log_leader_change(node, leader, leadership);
                status.ready = false;
                if let Some(elected) = leadership.leader {
                    self.events.record_leader(node, elected, &self.published().registry().drained);
                    let (now, is_new_leader) = (Instant::now(), leader != leadership.leader);
                    // The first leader after a start is no change.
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

/// Logs a change of this member's role or term in the words of etcd's raft.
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

/// Logs a change of leaders in the words of etcd's raft, because operators search for them.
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

    /// Clients repeat a write that has failed for lack of a leader.
    #[test]
    fn a_leader_that_was_elected_and_lost_again_still_counts() {
        let [before, began, after] = {
            let now = Instant::now();
            [0, 1, 2].map(|seconds| now + Duration::from_secs(seconds))
        };
        let leadership = Leadership { term: Term(2), leader: None, role: Role::Follower };
        let had_leader = [None, Some(before), Some(after)].map(|elected| {
            let status = LeaderStatus { leadership, ready: false, elected, changes: 1 };
            status.has_had_leader_since(began)
        });
        assert_eq!(had_leader, [false, false, true]);
    }
}
