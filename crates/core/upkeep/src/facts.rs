//! [`UpkeepFacts`]: a member's current view of itself and its cluster, shared by all background
//! maintenance jobs. Only events change it.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use core::time::Duration;

use proto::etcdserverpb::AlarmType;
use state::Published;
use tracing::warn;
use units::{NodeId, Term, Time};

use crate::config::{Config, Introduction};
use crate::digest::auth_digest;
use crate::io::TaskIo;
use crate::policy::UpkeepPolicy;

/// The information that events have delivered so far. Every maintenance state machine reads it.
pub(crate) struct UpkeepFacts {
    pub(crate) config: Config,
    /// The latest reported snapshot of the applied state. It cannot read the storage engine: its
    /// engine view is dropped, because a view keeps old files open.
    pub(crate) state: Published,
    /// Whether the keyspace contains a live key, by the rules of etcd's hash. It is computed only
    /// in a mixed cluster, and is true otherwise. Without a live key, a hash mismatch is
    /// inconclusive: etcd's hash then depends on the progress of its compaction.
    pub(crate) has_keys: bool,
    /// The current term, if this member is the leader and has applied all entries of earlier terms.
    pub(crate) leader_term: Option<Term>,
    /// When this member last lost leadership.
    pub(crate) lost_leadership_at: Option<Time>,
    /// The connected peers, and when each one connected.
    pub(crate) connected: BTreeMap<NodeId, Time>,
    /// A counter that increases when this member's data is replaced, and when any member announces
    /// that it was repaired. A hash computed before the counter changed is inconclusive.
    pub(crate) replacements: u64,
    /// Whether this member is being repaired.
    pub(crate) is_under_repair: bool,
    /// Whether the log is stored in a journal instead of being replicated by Raft. Each member then
    /// adds itself to the membership, and is removed if it stops responding.
    pub(crate) has_journal: bool,
    /// The hash of the users and roles in `state`. It is set only in a mixed cluster.
    pub(crate) auth_digest: Option<u32>,
    /// This member's release and role settings, as it reports them to its peers.
    pub(crate) member_info: Introduction,
}

impl UpkeepFacts {
    /// Stores a reported state, after computing the values that need its engine view.
    pub(crate) fn update(&mut self, state: &Published) {
        if !Arc::ptr_eq(&self.state.auth, &state.auth) || self.auth_digest.is_none() {
            self.auth_digest =
                UpkeepPolicy::of(state).compares_with_etcd.then(|| auth_digest(&state.auth));
        }
        self.state = state.closed();
        self.has_keys = !self.policy().compares_with_etcd || has_keys(state);
        self.connected.retain(|id, _| !state.members.removed.contains(id));
    }

    /// Returns whether this member uses a journal, and has not yet added itself to the membership.
    /// Such a member can already be the leader.
    pub(crate) fn is_unregistered(&self) -> bool {
        self.has_journal && !self.state.members.current.contains_key(&self.config.node)
    }

    /// Returns how long a member may be unresponsive before the autopilot replaces it, or `None` if
    /// the autopilot is off.
    pub(crate) fn replace_after(&self) -> Option<Duration> {
        self.member_info.steering?.replace_after
    }

    /// Returns whether the autopilot maintains a target number of voters.
    pub(crate) fn has_voter_target(&self) -> bool {
        self.replace_after().is_some() && self.state.registry().voters > 0
    }

    /// Returns whether the CORRUPT alarm is active for the member `id`.
    pub(crate) fn has_alarm(&self, id: NodeId) -> bool {
        self.state.alarms.of(AlarmType::Corrupt).iter().any(|alarm| alarm.member_id == id.0)
    }

    /// Returns the maintenance rules for the current kind of cluster, mixed or etcdd-only.
    pub(crate) fn policy(&self) -> UpkeepPolicy {
        UpkeepPolicy::of(&self.state)
    }

    /// Returns whether this member is out of service: it still votes, but its data must not be
    /// served.
    pub(crate) fn is_out_of_service(&self) -> bool {
        self.state.out_of_service().is_some()
    }

    /// Returns the IDs of the other members.
    pub(crate) fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.members().filter(|id| *id != self.config.node)
    }

    pub(crate) fn is_learner(&self, id: NodeId) -> bool {
        self.state.conf_state.learners.contains(&id)
    }

    /// Formats a member's ID and name for a message.
    pub(crate) fn describe(&self, id: NodeId) -> String {
        match self.state.members.current.get(&id).map_or("", |member| &member.name) {
            "" => format!("member {id}"),
            name => format!("member {id} ({name})"),
        }
    }

    /// Returns the IDs of all members, including this one.
    pub(crate) fn members(&self) -> impl Iterator<Item = NodeId> {
        self.state.members.current.keys().copied()
    }

    /// Returns the longest-connected other voter, if this member is the leader.
    pub(crate) fn successor_if_leading(&self) -> Option<NodeId> {
        let voters = self.state.conf_state.voters.iter().filter(|id| **id != self.config.node);
        let connected = voters.filter_map(|id| Some((self.connected.get(id)?, *id)));
        self.leader_term.and(connected.min()).map(|(_, id)| id)
    }
}

/// Computes [`UpkeepFacts::has_keys`]. Returns true if the engine fails, so that no mismatch is
/// ignored.
fn has_keys(state: &Published) -> bool {
    let result = state.snapshot.reader().retains_any_key(state.snapshot.revision());
    result.inspect_err(|fault| warn!("error" = %fault, "failed to look for a key")).unwrap_or(true)
}

/// The timer between two rounds of a periodic job that only the leader runs.
#[derive(Default)]
pub(crate) struct LeaderTimer(Option<Time>);

impl LeaderTimer {
    /// Waits for the next round. Returns the current term if the timer has expired, and this member
    /// is the leader and in service. Otherwise returns `None`.
    ///
    /// The first call starts the timer. If it expires while this member cannot run the job, it
    /// restarts. With no `interval`, it never expires.
    pub(crate) fn wait(
        &mut self,
        io: &mut TaskIo,
        facts: &UpkeepFacts,
        interval: Option<Duration>,
    ) -> Option<Term> {
        // The interval must not be zero: a round can finish without any event, and would loop
        // forever.
        let interval = interval?.max(Duration::from_millis(1));
        loop {
            let expiry = *self.0.get_or_insert(io.now + interval);
            io.wait_until(expiry)?;
            self.0 = None;
            if facts.leader_term.is_some() && !facts.is_out_of_service() {
                return facts.leader_term;
            }
        }
    }
}
