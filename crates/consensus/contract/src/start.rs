//! The configuration and stored state from which a [`Consensus`](crate::Consensus) implementation
//! is created.
//!
//! A [`Marker`] is Raft's snapshot metadata: a log position and a cluster configuration. Each §
//! refers to the Raft dissertation.

use alloc::vec::Vec;
use core::time::Duration;

use raftlog::Opened;
use units::{HardState, Index, NodeId, Position};

use crate::{Marker, TermRun};

/// A member's consensus settings. All members use the same values, except for `id` and `seed`.
#[derive(Clone, Debug)]
pub struct Config {
    /// This member's ID.
    pub id: NodeId,
    /// The leader's heartbeat interval (etcd: 100 ms).
    pub heartbeat: Duration,
    /// The minimum time without a message from the leader before a follower campaigns (etcd: 1000
    /// ms). The actual timeout is randomized between one and two times this value.
    pub election_timeout: Duration,
    /// Whether to request pre-votes before a campaign, so that a rejoining member does not depose
    /// the leader (§9.6).
    pub pre_vote: bool,
    /// Whether a leader steps down when it receives nothing from a quorum, and whether followers of
    /// a live leader ignore candidates (§6.2).
    pub check_quorum: bool,
    /// How a leader confirms reads.
    pub reads: ReadPolicy,
    /// Limits on entries in memory and in flight.
    pub limits: Limits,
    /// The seed for election timeouts.
    pub seed: u64,
}

/// How a leader confirms its leadership before it serves a linearizable read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadPolicy {
    /// By a round of heartbeats (§6.4), as etcd does by default.
    Quorum,
    /// By a leader lease: a quorum has responded within the election timeout. This is weaker,
    /// because a member whose clock stops or runs slowly can return stale data. Requires
    /// `check_quorum`.
    Lease,
}

/// Limits on entries in memory and in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum bytes of entries in one message (etcd: 1 MiB). A single entry may exceed this.
    pub message_bytes_max: usize,
    /// The maximum number of unacknowledged append messages per peer (etcd: 512).
    pub inflight_messages_max: usize,
    /// The maximum unacknowledged bytes of entries per peer.
    pub inflight_bytes_max: usize,
    /// The maximum bytes of uncommitted entries. A proposal that exceeds this is rejected, unless
    /// no other entry is uncommitted.
    pub uncommitted_bytes_max: usize,
    /// The maximum bytes of entries that are cached in memory for peers that are slightly behind.
    /// Older entries are read from the log.
    pub cached_bytes_max: usize,
    /// The maximum bytes of entries that have been delivered to the state machine but not applied
    /// yet.
    pub apply_bytes_max: usize,
}

/// The state recovered from the Raft log and the storage engine at startup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Start {
    /// The position just before the first readable entry. The marker's configuration is not the one
    /// at that position: it comes from the storage engine, and is the one at `applied`.
    pub marker: Marker,
    /// The last hard state in the log.
    pub hard_state: HardState,
    /// The terms of the readable entries.
    pub runs: Vec<TermRun>,
    /// The last entry of the log.
    pub last: Position,
    /// The engine's applied index, which must lie between the marker and `last`. A crash during
    /// snapshot installation can violate this. The caller must repair that before it starts
    /// consensus, see [`StartMismatch`].
    pub applied: Index,
}

/// An inconsistency between the Raft log and the storage engine that prevents startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartMismatch {
    /// The engine contains a snapshot that the log has not recorded, because the member crashed
    /// between the two writes. Pass the snapshot to the log's `install`, and reopen the log.
    EngineAhead,
    /// The log was trimmed beyond the engine's applied index, so entries are lost.
    LogAhead,
}

impl Start {
    /// Computes the startup state from the opened Raft log, and from the storage engine's applied
    /// position and configuration.
    ///
    /// # Errors
    ///
    /// Returns an error if the log and the engine are inconsistent. The member cannot start with
    /// them as they are.
    pub fn of(opened: &Opened, engine: &Marker) -> Result<Self, StartMismatch> {
        let head = opened.marker.position;
        let applied = engine.position;
        if applied.index < head.index {
            return Err(StartMismatch::LogAhead);
        }
        // The log may retain entries before the marker for other readers. Consensus only sees the
        // entries after it.
        let first = head.index.next();
        let first_run = opened.runs.iter().rposition(|run| run.first <= first).unwrap_or(0);
        let remaining_runs = opened.runs[first_run..].iter().filter(|_| opened.last.index >= first);
        let runs: Vec<TermRun> =
            remaining_runs.map(|run| TermRun { first: run.first.max(first), ..*run }).collect();
        let term = match runs.iter().rev().find(|run| run.first <= applied.index) {
            Some(run) => run.term,
            None => head.term,
        };
        // If the terms differ, the log holds an entry that the engine's snapshot has replaced.
        if applied.index > opened.last.index || applied.term != term {
            return Err(StartMismatch::EngineAhead);
        }
        Ok(Self {
            marker: Marker { position: head, conf_state: engine.conf_state.clone() },
            hard_state: opened.hard_state,
            runs,
            last: opened.last,
            applied: applied.index,
        })
    }
}
