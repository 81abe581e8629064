//! The core of one cluster member, as a state machine without I/O. It wraps a consensus
//! implementation, and adds proposal queues, linearizable reads, membership changes, snapshots and
//! log trimming.
//!
//! ```text
//!   Propose, Read, …  (clients) ─┐  ┌─────────────┐  ┌─► Append, Trim, … ──► log ──► Persisted, …
//!   Receive           (peers) ───┼─►│ Node        │  ├─► Send, SendSnapshot ──► peers
//!   handle_timeout    (time) ────┘  │ └ Consensus │──┼─► Apply, … ──► state machine ──► Applied, …
//!                                   └─────────────┘  └─► ReadDone, Refused, Leadership ──► clients
//! ```
//!
//! The caller passes [`Event`]s with the current time to a node, and takes [`Effect`]s from
//! [`Node::poll`]. All events between two polls are batched: their proposals go to consensus
//! together, and their reads share one read index request.
//!
//! # Invariants
//!
//! - A read completes only when the published state contains every write that completed before the
//!   read began.
//! - The log is trimmed only up to the engine's durable index. It retains the entries that the
//!   receiver of a snapshot needs to catch up, if there is enough disk space. With a journal (see
//!   below), the log may be trimmed up to the applied index.
//! - A configuration change takes effect when the state machine has applied and accepted it.
//! - A proposal is committed at most once. It is retried only if no earlier attempt can ever be
//!   committed.
//! - Every queue is bounded. A request that does not fit is rejected.
//!
//! # Leader failover
//!
//! Pending reads are retried with each new leader. If consensus reports its
//! [timing](consensus::Consensus::failover_timing), the node also:
//!
//! - binds each proposal to a term (`binding.rs`), and retries the lost ones (`attempts.rs`);
//! - starts an early election when the leader's process exits (`early_election.rs`);
//! - transfers its leadership when its disk stalls (`stall.rs`).
//!
//! A proposal that is *bound* to a term is appended at most once, and only by the leader of that
//! term. So if an entry of a later term commits first, the proposal is certainly lost. Only then
//! does the node retry it. If the node receives a snapshot in place of those entries, it cannot
//! tell, and the proposal fails with an unknown outcome. Lease keep-alives and other peer RPCs are
//! not proposals; the `host` crate resends them to the new leader.
//!
//! # Journals
//!
//! With `--consensus=journal`, the authoritative log is the journal, and the local log is only a
//! cache. The node passes journal calls from consensus through to its caller
//! ([`Node::poll_journal`]). All other differences between the kinds of consensus are in
//! `policy.rs`.
//!
//! # Out of scope
//!
//! The node does not know what commands mean, how consensus is implemented, how frames reach peers,
//! or how data is stored.
//!
//! # Where to start
//!
//! [`Node`], then [`Event`] and [`Effect`].

#![no_std]

extern crate alloc;

mod acknowledged;
mod attempts;
mod binding;
mod disk_budget;
mod early_election;
mod effect;
mod event;
mod failover;
pub mod frame;
mod history;
mod intake;
mod membership;
mod node;
mod policy;
mod proposals;
mod reads;
mod snapshots;
mod stall;
mod trim;

pub use effect::{Effect, Lane};
pub use event::{Event, ProposalPriority, SpoolTicket, Ticket, Verdict};
pub use frame::checkpoint_header;
pub use intake::Intake;
pub use membership::{MalformedChange, decode_change, encode_change};
pub use node::{Config, LAG_MAX, Node, StartPositions, Status};
pub use proposals::{PROPOSALS_WAITING_BYTES_MAX, PROPOSALS_WAITING_MAX};
pub use reads::{READ_RETRY, READS_MAX};
pub use snapshots::SNAPSHOTS_SENDING_MAX;
pub use trim::TrimPolicy;

// Re-exported because events and effects contain them.
pub use consensus::{
    JournalEffect, JournalEvent, Leadership, Marker, ReadTicket, Role, WriteTicket,
};

pub use effect::NodeRejection;
