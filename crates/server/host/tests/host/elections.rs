//! Wraps Raft with a controlled clock, so that elections in tests do not depend on the speed of the
//! machine.
//!
//! Raft gets an election timeout that no test reaches, and a clock that advances only with the
//! member's heartbeat timer. The clock is fast-forwarded while a member has really lost its leader
//! or its quorum. A member that is merely slow causes no election.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use consensus::{
    Change, Config, Consensus, Effect, FailoverTiming, Leadership, Marker, Message, ReadTicket,
    Refused, Role, Status, WriteTicket,
};
use host::MakeConsensus;
use parking_lot::Mutex;
use raft::Raft;
use transport::Transport;
use units::{ConfState, Entry, EntryKind, Index, NodeId, Time};

/// A timeout that no test reaches, used as Raft's election timeout. If a member is configured with
/// it too, its clock is never fast-forwarded.
pub(crate) const NEVER: Duration = Duration::from_secs(36_000);

/// A leader that is configured with this election timeout transfers leadership if its log stalls.
/// Other leaders do not, because a slow machine would look like a slow disk.
pub(crate) const STALL_DETECTING_TIMEOUT: Duration = Duration::from_millis(400);

/// The members of a cluster that currently consider themselves the leader.
#[derive(Clone, Default)]
pub(crate) struct CurrentLeaders(Arc<Mutex<BTreeSet<NodeId>>>);

/// Raft with the controlled clock.
struct ClockedRaft {
    raft: Raft,
    config: Config,
    /// The time that Raft sees.
    now: Time,
    /// The real time at which `now` next advances.
    next_tick: Time,
    leaders: CurrentLeaders,
    transport: Weak<dyn Transport>,
}

impl CurrentLeaders {
    /// Returns the consensus factory for a member with this transport.
    pub(crate) fn consensus(&self, transport: &Arc<dyn Transport>) -> MakeConsensus {
        let leaders = self.clone();
        let transport = Arc::downgrade(transport);
        Box::new(move |now, config, start| {
            let raft = Raft::new(now, Config { election_timeout: NEVER, ..config.clone() }, start);
            Box::new(ClockedRaft { raft, config, now, next_tick: now, leaders, transport })
        })
    }

    fn with<T>(&self, operation: impl FnOnce(&mut BTreeSet<NodeId>) -> T) -> T {
        operation(&mut self.0.lock())
    }
}

impl ClockedRaft {
    /// Returns how far the next tick advances Raft's clock.
    fn tick_size(&self) -> Duration {
        let status = self.raft.status();
        let transport = self.transport.upgrade();
        let is_reachable = |id: &NodeId| {
            *id == status.id || transport.as_ref().is_some_and(|open| open.connected(*id).is_some())
        };
        let is_lost = if status.role == Role::Leader {
            let voters = &status.conf_state.voters;
            voters.iter().filter(|id| is_reachable(id)).count() <= voters.len() / 2
                || status.transferee.is_some_and(|id| !is_reachable(&id))
        } else {
            !status
                .leader
                .is_some_and(|id| is_reachable(&id) && self.leaders.with(|all| all.contains(&id)))
        };
        if is_lost && self.config.election_timeout < NEVER {
            NEVER / 10
        } else if status.transferee.is_some() {
            // A transferee can ignore the request, so the leader must reach its timeout and give
            // up.
            NEVER / 100
        } else {
            self.config.heartbeat
        }
    }
}

/// Forwards methods to Raft, with the controlled time in place of the real time.
macro_rules! with_controlled_time {
    ($(fn $name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)+) => {$(
        fn $name(&mut self, _: Time, $($argument: $type),*) $(-> $result)? {
            self.raft.$name(self.now, $($argument),*)
        }
    )+};
}

impl Consensus for ClockedRaft {
    with_controlled_time! {
        fn step(message: Message);
        fn propose(commands: Vec<Bytes>) -> Result<(), Refused>;
        fn propose_change(kind: EntryKind, data: Bytes) -> Result<(), Refused>;
        fn apply_change(change: &Change) -> ConfState;
        fn read_index(ticket: ReadTicket) -> Result<(), Refused>;
        fn transfer(to: NodeId) -> Result<(), Refused>;
        fn persisted(ticket: WriteTicket);
        fn entries_read(first: Index, entries: Vec<Entry>);
        fn applied(index: Index);
        fn snapshot_ended(to: NodeId, arrived: bool);
        fn snapshot_installed(marker: &Marker);
        fn forget_leader() -> bool;
        fn campaign_early();
    }

    fn trimmed(&mut self, marker: &Marker) {
        self.raft.trimmed(marker);
    }

    fn snapshot_started(&mut self, to: NodeId, marker: &Marker) {
        self.raft.snapshot_started(to, marker);
    }

    fn unreachable(&mut self, peer: NodeId) {
        self.raft.unreachable(peer);
    }

    fn hasten_election(&mut self, _: Time, by: Duration) {
        let share = by.div_duration_f64(self.config.election_timeout);
        self.raft.hasten_election(self.now, NEVER.mul_f64(share));
    }

    fn deadline(&self) -> Option<Time> {
        let is_due = self.raft.deadline()? <= self.now;
        Some(if is_due { Time::ZERO } else { self.next_tick })
    }

    fn handle_timeout(&mut self, now: Time) {
        if now >= self.next_tick {
            self.now = self.now + self.tick_size();
            self.next_tick = now + self.config.heartbeat;
        }
        self.raft.handle_timeout(self.now);
    }

    fn poll(&mut self) -> Option<Effect> {
        // Register a new leader before it sends its first message.
        let id = self.config.id;
        let is_leader = self.raft.status().role == Role::Leader;
        self.leaders.with(|all| if is_leader { all.insert(id) } else { all.remove(&id) });
        self.raft.poll()
    }

    fn status(&self) -> Status {
        self.raft.status()
    }

    fn leadership(&self) -> Leadership {
        self.raft.leadership()
    }

    fn failover_timing(&self) -> Option<FailoverTiming> {
        let detects_stalls = self.config.election_timeout == STALL_DETECTING_TIMEOUT;
        let election_timeout = if detects_stalls { STALL_DETECTING_TIMEOUT } else { NEVER };
        Some(FailoverTiming::new(self.config.heartbeat, election_timeout))
    }
}

impl Drop for ClockedRaft {
    fn drop(&mut self) {
        self.leaders.with(|all| all.remove(&self.config.id));
    }
}
