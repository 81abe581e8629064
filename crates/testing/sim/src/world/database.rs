//! The simulated journal: an external database that stores the cluster's log in place of Raft. It
//! has a primary and a standby, with random faults and delays.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use journal::{
    Checkpoint, CheckpointId, Faulty, FaultyConnection, Fence, Head, Journal, Memory, Mishap,
    Request, RequestTicket,
};
use raftlog::Marker;
use units::{Entry, Index, NodeId, Term, Time};

use crate::checks::journal_history::HistoryPrefix;
use crate::consensus_kind::CLUSTER;
use crate::parameters::JournalParameters;
use crate::random::Random;
use crate::store::Records;

/// The faults that a call can suffer. A run has a random subset, so that each also occurs in
/// isolation.
const FAULTS: [Mishap; 9] = [
    Mishap::AnswerLost,
    Mishap::Deposed,
    Mishap::Full,
    Mishap::HeldBack,
    Mishap::NotDurable,
    Mishap::ReadOnly,
    Mishap::RequestLost,
    Mishap::Twice,
    Mishap::Unreachable,
];

/// The delay of a call or a response during a latency spike.
const SPIKE: RangeInclusive<Duration> = Duration::from_millis(200)..=Duration::from_secs(3);

/// The maximum number of appends that a lossy failover rolls back, unless it rolls back a whole
/// term. The new history must outgrow the lost one within a run.
const LOST_WRITES_MAX: usize = 8;

/// A member's call to the journal.
pub(crate) enum JournalCall {
    /// Read a checkpoint.
    Fetch(Checkpoint),
    /// A request from the consensus implementation.
    Request(RequestTicket, Request),
    /// A call with which the leader stores a checkpoint.
    Store(StoreCall),
}

/// The calls that store a checkpoint.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StoreCall {
    Chunk(Checkpoint),
    Commit(Fence, Checkpoint),
    Trim(Fence),
}

/// The content of a checkpoint.
#[derive(Clone)]
pub(super) struct StoredCheckpoint {
    pub(super) marker: Marker,
    pub(super) records: Records,
    /// The entries that the checkpoint's state results from.
    pub(super) prefix: HistoryPrefix,
}

/// How often each member writes a key without a client.
#[derive(Clone, Copy)]
pub(super) enum OwnWrites {
    Never,
    Once,
    Always,
}

/// The journal, and the state that the simulation tracks to inject faults and check checkpoints.
pub(crate) struct Database {
    pub(super) parameters: JournalParameters,
    pub(super) random: Random,
    journal: Faulty,
    faults: Vec<Mishap>,
    /// For each disconnected member, the time until which it cannot reach the journal.
    unreachable_until: BTreeMap<NodeId, Time>,
    /// The members that have reached a deposed primary. To them, it looks like a journal that has
    /// lost entries.
    pub(super) saw_old_primary: BTreeSet<NodeId>,
    has_failed_over: bool,
    /// The durable states to which a lossy failover can roll back, oldest first.
    recent: VecDeque<Memory>,
    /// The last such state before the newest leader's term.
    before_last_term: Memory,
    pub(super) checkpoints: BTreeMap<CheckpointId, StoredCheckpoint>,
    /// The leaders whose data a comparison has confirmed since they stored their checkpoint's
    /// chunks.
    pub(super) confirmed: BTreeSet<NodeId>,
    /// The checkpoint that each leader has committed, until it trims the journal.
    pub(super) committed: BTreeMap<NodeId, Checkpoint>,
    pub(super) writes: OwnWrites,
}

impl Database {
    /// Creates a journal that contains a new, empty cluster.
    pub(super) fn new(parameters: JournalParameters, root: &Random) -> Self {
        let mut random = root.stream("database", 0);
        let mut journal = Faulty::default();
        journal.connect(Mishap::None).create(CLUSTER, None).expect("the journal is empty");
        Self {
            parameters,
            faults: FAULTS.into_iter().filter(|_| random.permille(400)).collect(),
            random,
            unreachable_until: BTreeMap::new(),
            saw_old_primary: BTreeSet::new(),
            has_failed_over: false,
            recent: VecDeque::from([journal.durable().clone()]),
            before_last_term: journal.durable().clone(),
            journal,
            checkpoints: BTreeMap::new(),
            confirmed: BTreeSet::new(),
            committed: BTreeMap::new(),
            writes: OwnWrites::Never,
        }
    }

    /// Draws the one-way latency of a call or a response.
    pub(super) fn delay(&mut self) -> Duration {
        let has_spike = self.random.permille(self.parameters.spike_permille);
        let range = if has_spike { SPIKE } else { self.parameters.delay.clone() };
        self.random.duration(&range)
    }

    /// Returns the connection for a member's next call, with a random fault. A delayed write may
    /// take effect first.
    pub(super) fn connection(&mut self, now: Time, from: NodeId) -> FaultyConnection<'_> {
        if self.journal.held() > 0 && self.random.permille(300) {
            let number = self.random.below(self.journal.held());
            self.journal.release(number);
        }
        let fault = if self.unreachable_until.get(&from).is_some_and(|until| now < *until) {
            Mishap::Unreachable
        } else if !self.faults.is_empty() && self.random.permille(self.parameters.faulty_permille) {
            *self.random.pick(&self.faults)
        } else {
            Mishap::None
        };
        if fault == Mishap::Deposed && self.has_failed_over {
            self.saw_old_primary.insert(from);
        }
        self.journal.connect(fault)
    }

    /// Returns the journal's durable head: its latest term and last index.
    pub(super) fn head(&self) -> Head {
        head(self.journal.durable())
    }

    /// Returns the durable entries from `first` on. If there are any, also saves the current state
    /// as a target for a lossy failover.
    pub(super) fn take_durable(&mut self, first: Index) -> Vec<Entry> {
        let durable = self.journal.durable();
        let page = durable.page(first, Term(u64::MAX), usize::MAX).expect("the cluster exists");
        if self.parameters.is_lossy && !page.entries.is_empty() {
            let previous = self.recent.back().expect("a state is always kept");
            if head(previous).term < page.head.term {
                self.before_last_term = previous.clone();
            }
            if self.recent.len() > LOST_WRITES_MAX {
                self.recent.pop_front();
            }
            self.recent.push_back(durable.clone());
        }
        page.entries
    }

    /// Makes a member's calls fail until this time.
    pub(crate) fn disconnect(&mut self, id: NodeId, until: Time) {
        self.unreachable_until.insert(id, until);
    }

    /// Promotes the standby, which has all acknowledged writes.
    pub(crate) fn fail_over(&mut self) {
        self.journal.fail_over();
        self.has_failed_over = true;
    }

    /// Rolls back the last acknowledged writes, or the whole newest term. Returns the index of the
    /// last remaining entry.
    pub(super) fn lose_writes(&mut self) -> Index {
        let recent = &self.recent[self.random.below(self.recent.len())];
        let saved = if self.random.permille(500) { recent } else { &self.before_last_term };
        self.journal.restore(saved.clone());
        self.has_failed_over = true;
        head(self.journal.durable()).last
    }

    /// Ends all faults. Delayed writes can still arrive.
    pub(super) fn end_faults(&mut self) {
        self.unreachable_until.clear();
        self.parameters.faulty_permille = 0;
        self.parameters.spike_permille = 0;
    }
}

fn head(memory: &Memory) -> Head {
    memory.current_head().expect("the cluster exists")
}
