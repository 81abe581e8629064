//! The configuration and the stored state with which a machine starts.

use alloc::vec::Vec;
use core::time::Duration;

use raftlog::Opened;
use units::{HardState, Index, NodeId, Position};

use crate::{Marker, TermRun};

/// How a member runs consensus. All members have the same values, except `id` and `seed`.
#[derive(Clone, Debug)]
pub struct Config {
    /// This member's ID.
    pub id: NodeId,
    /// Interval between a leader's heartbeats (etcd: 100 ms).
    pub heartbeat: Duration,
    /// Shortest time without a message from the leader after which a follower campaigns (etcd:
    /// 1000 ms). The actual timeout is drawn from one to two times this value.
    pub election_timeout: Duration,
    /// Whether to ask for pre-votes before a campaign, so that a returning member does not depose a
    /// leader (§9.6).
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

/// How a leader makes sure that it still leads before it answers a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadPolicy {
    /// By a round of heartbeats (§6.4), as etcd does by default.
    Quorum,
    /// By its clock: a quorum has answered within the election timeout. This is weaker, because a
    /// member whose clock stops or runs slowly can return old data. Requires `check_quorum`.
    Lease,
}

/// Limits on entries in memory and in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of entries in one message (etcd: 1 MiB). A single entry may exceed this.
    pub message_bytes_max: usize,
    /// Unacknowledged messages with entries to one peer (etcd: 512).
    pub inflight_messages_max: usize,
    /// Unacknowledged bytes of entries to one peer.
    pub inflight_bytes_max: usize,
    /// Bytes of entries that are not committed yet. Proposals beyond this are rejected, unless no
    /// other entry waits.
    pub uncommitted_bytes_max: usize,
    /// Bytes of entries kept in memory for peers that are slightly behind. Older entries are read
    /// from the log.
    pub cached_bytes_max: usize,
    /// Bytes of entries that may be handed to the state machine and not applied yet.
    pub apply_bytes_max: usize,
}

/// What the log and the engine contain when the member starts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Start {
    /// The position before the first readable entry, and the configuration *as of `applied`*. The
    /// configuration comes from the engine, not from the log.
    pub marker: Marker,
    /// The last hard state in the log.
    pub hard_state: HardState,
    /// The terms of the readable entries.
    pub runs: Vec<TermRun>,
    /// The last entry of the log.
    pub last: Position,
    /// The index up to which the engine has applied entries. It is not below the marker and not
    /// above `last`. A crash during the installation of a snapshot can break this; the caller must
    /// repair that before it starts the machine, see [`StartMismatch`].
    pub applied: Index,
}

/// Why a log and an engine cannot be started together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartMismatch {
    /// The engine contains a snapshot that the log does not know, because the member crashed
    /// between the two writes. Pass the snapshot to the log's `install` and open the log again.
    EngineAhead,
    /// The log was trimmed beyond the engine's applied index, so entries are lost.
    LogAhead,
}

impl Start {
    /// Computes the start of a member from its opened log and its engine's applied position.
    ///
    /// # Errors
    ///
    /// If the log and the engine do not fit together. Then the member cannot start with them as
    /// they are.
    pub fn of(opened: &Opened, engine: &Marker) -> Result<Self, StartMismatch> {
        let (head, applied) = (opened.marker.position, engine.position);
        if applied.index < head.index {
            return Err(StartMismatch::LogAhead);
        }
        // The log may still hold entries before the marker for other readers. A machine starts
        // after it.
        let first = head.index.next();
        let covering = opened.runs.iter().rposition(|run| run.first <= first).unwrap_or(0);
        let after = opened.runs[covering..].iter().filter(|_| opened.last.index >= first);
        let runs: Vec<TermRun> =
            after.map(|run| TermRun { first: run.first.max(first), ..*run }).collect();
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
