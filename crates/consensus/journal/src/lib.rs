//! Consensus without a quorum: a [journal] orders and stores the entries, and fences former
//! leaders.
//!
//! ```text
//!   followers ── proposals, reads ──► leader ── one append for each batch ──► journal
//!     ▲  ▲                              │                                        │
//!     │  └───── committed entries ──────┘                                        │
//!     └──────── entries and checkpoints, after a gap or without a leader ────────┘
//! ```
//!
//! Like `raft`, this part is a state machine without I/O. It requests one call of the journal at a
//! time, by [`poll_journal`](consensus::Consensus::poll_journal).
//!
//! The leader writes the proposals that have gathered during its last call. A write that is done
//! commits its entries and all earlier ones, and confirms the reads that arrived before it. An idle
//! leader writes empty batches, which show that it is alive. A follower calls the journal once for
//! each term while it receives the leader's messages without gaps. Without these messages it polls
//! the head, and acquires a new term if the head stays unchanged. A leader that hears none of
//! several running peers stops writing once, so that they can do that.
//!
//! A read proves neither a commit nor a loss. A primary can show a row that its standby lacks, and
//! a primary that a failover has replaced can still answer with an old page.
//!
//! # The path of a write
//!
//! 1. The leader gives the entry an index. One journal call is in flight on a thread of `host`, and
//!    the next batch gathers meanwhile (`leader.rs`).
//! 2. The journal appends the batch if the leader's term and last index still match. The write is
//!    committed when that call is done. After an unknown outcome, the leader writes the same
//!    entries at the same indexes again.
//! 3. The leader sends committed entries to its followers, and waits for none. A follower reads
//!    missing entries from the journal, or installs its checkpoint if they are trimmed.
//! 4. Each read of the journal is compared with the known entries (`history.rs`). If one is lost,
//!    the member stops. It syncs only its engine, and the term and leader of its newest entry.
//! 5. A linearizable read waits for the leader's next write. If the journal's head stays unchanged,
//!    another member acquires the next term (`election.rs`).
//!
//! # Invariants
//!
//! - Only committed entries enter the local log, so that log is never truncated. An entry that a
//!   read shows is not committed for that reason.
//! - A leader gives each proposal one index, and never writes another entry at that index.
//! - The hard state is the *witness*: the term and the leader of the newest reign from which this
//!   member has taken an entry. It is durable before that entry is handed out.
//! - Each read of the journal must show the witness and all entries that this member knew to be
//!   committed when it requested the read. Otherwise the page is not used, and the machine stops
//!   once a write has confirmed the page's head.
//! - The reported term belongs to a reign that is durable.
//!
//! # Known limits
//!
//! - A member must have a new ID at each start, because a term and a leader identify a history.
//! - A loss is noticed only by a member that knows of a lost entry.
//! - Reads are always confirmed by a write. The settings for pre-votes, quorums and reads by lease
//!   have no effect.
//!
//! # What it does not know
//!
//! The journal's engine, the meaning of entries, when checkpoints are stored, and when members
//! register or expire.
//!
//! # Where to start
//!
//! [`JournalConsensus`] and its module `calls`; then the modules `leader`, `election` and `history`.

#![no_std]

extern crate alloc;

mod election;
mod feed;
mod history;
mod journaled;
mod leader;
mod local;
mod outbox;
mod peers;
mod timing;

pub use journaled::JournalConsensus;
