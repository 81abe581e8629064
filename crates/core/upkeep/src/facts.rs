//! A member's current knowledge of itself and its cluster, shared by all background maintenance
//! jobs. Only events change it.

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
    /// The latest reported state, without its engine view, which would keep old files open.
    pub(crate) state: Published,
    /// False only in a mixed cluster (one with etcd members), when the state is known to have no
    /// key that etcd's hash treats as live. etcd's hash then depends on the progress of its
    /// compaction, and the hash of etcdd up to 0.1.2 can differ from it.
    pub(crate) has_keys: bool,
    /// The term in which this member is the leader, once it has applied all entries of earlier
    /// terms.
    pub(crate) leading: Option<Term>,
    /// When this member last lost leadership.
    pub(crate) lost_leadership_at: Option<Time>,
    /// The connected peers, and when each one connected.
    pub(crate) connected: BTreeMap<NodeId, Time>,
    /// How often this member's data was replaced, or another member announced its repair. A hash
    /// computed before this counter changed is inconclusive.
    pub(crate) replacements: u64,
    /// Whether this member is being repaired.
    pub(crate) is_in_repair: bool,
    /// Whether the log is a journal in PostgreSQL. Members then register themselves, and expire.
    pub(crate) has_journal: bool,
    /// The hash of the users and roles in `state`. It is set only in a mixed cluster.
    pub(crate) auth_digest: Option<u32>,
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

    /// Returns whether this member has yet to add itself to the membership. It can become the
    /// leader before that.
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

    pub(crate) fn policy(&self) -> UpkeepPolicy {
        UpkeepPolicy::of(&self.state)
    }

    /// Returns whether this member's data must not be used.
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
        self.leading.and(connected.min()).map(|(_, id)| id)
    }
}

/// Computes [`UpkeepFacts::has_keys`]. Returns true if the engine fails, so that no mismatch is
/// ignored.
fn has_keys(state: &Published) -> bool {
    let result = state.snapshot.reader().keeps_any(state.snapshot.revision());
    result.inspect_err(|fault| warn!("error" = %fault, "failed to look for a key")).unwrap_or(true)
}

/// The timer between two rounds of a periodic job that only the leader runs.
#[derive(Default)]
pub(crate) struct LeaderTimer(Option<Time>);

impl LeaderTimer {
    /// Returns the current term if the timer has expired and this member is a leader that is in
    /// service. Otherwise returns `None`, and restarts the timer if it has expired. The first call
    /// starts the timer. With no `interval`, it never expires.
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
            let end = *self.0.get_or_insert(io.now + interval);
            io.wait_until(end)?;
            self.0 = None;
            if facts.leading.is_some() && !facts.is_out_of_service() {
                return facts.leading;
            }
        }
    }
}
