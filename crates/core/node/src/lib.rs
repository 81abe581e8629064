//! One member as a state machine without I/O: proposals, reads, membership and snapshots around a
//! consensus machine.
//!
//! ```text
//!   Propose, Read, …  (clients) ─┐  ┌─────────────┐  ┌─► Append, Trim, … ──► log ──► Persisted, …
//!   Receive           (peers) ───┼─►│ Node        │  ├─► Send, SendSnapshot ──► peers
//!   handle_timeout    (time) ────┘  │ └ Consensus │──┼─► Apply, … ──► state machine ──► Applied, …
//!                                   └─────────────┘  └─► ReadDone, Refused, Leadership ──► clients
//! ```
//!
//! A node receives [`Event`]s with the current time and returns [`Effect`]s from [`Node::poll`]. It
//! handles the events between two polls together: their proposals go into consensus as one batch,
//! and their reads share one read request.
//!
//! # Invariants
//!
//! - A read is done only when the published state contains every write that completed before the
//!   read began.
//! - The log is trimmed only up to the engine's durable index, and keeps the entries that the
//!   receiver of a snapshot needs while it catches up, if the disk has room. With a journal, the
//!   applied index is enough.
//! - A configuration change takes effect when the state machine has applied and accepted it.
//! - A proposal is committed at most once. It is repeated only if no earlier attempt can ever be
//!   committed.
//! - Every queue is limited. A request that does not fit is refused.
//!
//! # A lost leader
//!
//! Reads are requested again from each new leader. If consensus reports its
//! [timers](consensus::Consensus::failover_timing), the node also binds each proposal to a term
//! (`binding.rs`) and repeats the lost ones (`attempts.rs`), starts an election when the leader's
//! process has ended (`succession.rs`), and transfers its leadership when its disk stalls
//! (`stall.rs`).
//!
//! The leader of a term appends a bound proposal at most once. The node retries it only when it can
//! never be committed: an entry of a later term is committed, and the proposal was not before it.
//! After a snapshot, the outcome is unknown, and the proposal fails. `host` resends keep-alives and
//! other peer RPCs to the new leader.
//!
//! # A journal
//!
//! The node passes the calls of consensus to a journal on ([`Node::poll_journal`]). `policy.rs` has
//! everything else that differs between the kinds of consensus.
//!
//! # What it does not know
//!
//! The meaning of commands, the implementation of consensus, the transport of frames, and the
//! storage.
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

pub use effect::{Effect, Lane, NodeRejection};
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

// A released name, which programs may still use.
#[cfg_attr(not(semver_check), doc(hidden))]
pub use self::NodeRejection as Refusal;
