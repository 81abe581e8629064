//! What a member knows about itself and its cluster. Only events change it.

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

/// What the events have told the machines.
pub(crate) struct UpkeepFacts {
    pub(crate) config: Config,
    /// The newest state that was reported. It has no view, which would keep old files open.
    pub(crate) state: Published,
    /// False if that state is of an open cluster, and is known to have no key that etcd's hash
    /// keeps. etcd's hash then depends on the progress of its compaction, and that of releases up
    /// to 0.1.2 can differ from it.
    pub(crate) has_keys: bool,
    /// The term that this member leads, once it has applied all entries of earlier terms.
    pub(crate) leading: Option<Term>,
    /// When this member has last stopped leading.
    pub(crate) lost_leadership_at: Option<Time>,
    /// Since when each peer is connected.
    pub(crate) connected: BTreeMap<NodeId, Time>,
    /// How often the data of this member was replaced, or another one has announced its repair. A
    /// hash from before that proves nothing.
    pub(crate) replacements: u64,
    /// Whether this member is being repaired.
    pub(crate) is_in_repair: bool,
    /// Whether members register themselves and expire, because the cluster has a journal.
    pub(crate) has_journal: bool,
    /// In an open cluster, the digest of the users and roles in that state.
    pub(crate) auth_digest: Option<u32>,
    pub(crate) member_info: Introduction,
}

impl UpkeepFacts {
    /// Takes a reported state, and reads what needs its view.
    pub(crate) fn update(&mut self, state: &Published) {
        if !Arc::ptr_eq(&self.state.auth, &state.auth) || self.auth_digest.is_none() {
            self.auth_digest =
                UpkeepPolicy::of(state).compares_with_etcd.then(|| auth_digest(&state.auth));
        }
        self.state = state.closed();
        self.has_keys = !self.policy().compares_with_etcd || has_keys(state);
        self.connected.retain(|id, _| !state.members.removed.contains(id));
    }

    /// Whether this member has yet to add itself to the members. It can lead before that.
    pub(crate) fn is_unregistered(&self) -> bool {
        self.has_journal && !self.state.members.current.contains_key(&self.config.node)
    }

    /// For how long a member may be silent; `None` without the autopilot.
    pub(crate) fn replace_after(&self) -> Option<Duration> {
        self.member_info.steering?.replace_after
    }

    /// Whether the autopilot decides how many voters there are.
    pub(crate) fn has_voter_target(&self) -> bool {
        self.replace_after().is_some() && self.state.registry().voters > 0
    }

    /// Whether the alarm CORRUPT names this member.
    pub(crate) fn has_alarm(&self, id: NodeId) -> bool {
        self.state.alarms.of(AlarmType::Corrupt).iter().any(|alarm| alarm.member_id == id.0)
    }

    pub(crate) fn policy(&self) -> UpkeepPolicy {
        UpkeepPolicy::of(&self.state)
    }

    /// Whether this member's data must not be used.
    pub(crate) fn is_out_of_service(&self) -> bool {
        self.state.out_of_service().is_some()
    }

    /// The ids of the other members.
    pub(crate) fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.members().filter(|id| *id != self.config.node)
    }

    /// Whether the member is a learner.
    pub(crate) fn is_learner(&self, id: NodeId) -> bool {
        self.state.conf_state.learners.contains(&id)
    }

    /// A member in a sentence.
    pub(crate) fn describe(&self, id: NodeId) -> String {
        match self.state.members.current.get(&id).map_or("", |member| &member.name) {
            "" => format!("member {id}"),
            name => format!("member {id} ({name})"),
        }
    }

    /// The ids of all members, including this one.
    pub(crate) fn members(&self) -> impl Iterator<Item = NodeId> {
        self.state.members.current.keys().copied()
    }

    /// If this member leads, the other voter that has been connected for the longest time.
    pub(crate) fn successor_if_leading(&self) -> Option<NodeId> {
        let voters = self.state.conf_state.voters.iter().filter(|id| **id != self.config.node);
        let connected = voters.filter_map(|id| Some((self.connected.get(id)?, *id)));
        self.leading.and(connected.min()).map(|(_, id)| id)
    }
}

/// The answer is true if the engine fails, so that no difference is excused.
fn has_keys(state: &Published) -> bool {
    let result = state.snapshot.reader().keeps_any(state.snapshot.revision());
    result.inspect_err(|fault| warn!("error" = %fault, "failed to look for a key")).unwrap_or(true)
}

/// The pause between two rounds of one of the leader's checks.
#[derive(Default)]
pub(crate) struct LeaderTimer(Option<Time>);

impl LeaderTimer {
    /// Waits for the end of a pause at which this member leads, and returns its term. The pause
    /// begins with the first call. Without a length, it never ends.
    pub(crate) fn wait(
        &mut self,
        io: &mut TaskIo,
        facts: &UpkeepFacts,
        interval: Option<Duration>,
    ) -> Option<Term> {
        // Time must pass between two rounds, because a round can end without an event.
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
