//! Consensus without a quorum. A [journal], which is a log in an external database such as
//! PostgreSQL, orders and stores the entries, and fences former leaders.
//!
//! ```text
//!   followers ── proposals, reads ──► leader ── one append for each batch ──► journal
//!     ▲  ▲                              │                                        │
//!     │  └───── committed entries ──────┘                                        │
//!     └──────── entries and checkpoints, after a gap or without a leader ────────┘
//! ```
//!
//! Like `raft`, this crate is a sans-IO state machine. It requests one journal call at a time,
//! through [`poll_journal`](consensus::Consensus::poll_journal).
//!
//! The [journal] crate defines the [head](journal::Head), [reigns](journal::Reign),
//! [pages](journal::Page) and fenced writes. A member becomes leader by *acquiring* a term, with a
//! compare-and-swap on the head.
//!
//! # Leaders and followers
//!
//! Each write of the leader contains the proposals that accumulated during its previous journal
//! call. A successful write commits its entries and all earlier ones, and confirms the linearizable
//! reads that arrived before it. An idle leader writes empty batches to show that it is alive.
//!
//! As long as a follower receives the leader's messages without gaps, it calls the journal only
//! once per term. If the messages stop, it polls the head, and acquires a new term if the head
//! stays unchanged.
//!
//! A leader may reach the journal while it is partitioned from its peers. If it has several running
//! peers and all of them fall silent, it pauses its writes once, so that one of them can take over.
//!
//! Reading the journal proves neither that an entry is committed nor that it is lost. The
//! database's primary can return a row that its standby lacks, and after a failover the old primary
//! can still return stale data.
//!
//! # The path of a write
//!
//! 1. The leader assigns the entry an index. While one journal call is in flight on a thread of the
//!    `host` crate, the next batch accumulates (`leader.rs`).
//! 2. The journal appends the batch if the leader's term and last index still match. The entry is
//!    committed when that call succeeds. After an unknown outcome, the leader retries with the same
//!    entries at the same indexes.
//! 3. The leader sends committed entries to its followers, without waiting for acknowledgements. A
//!    follower reads missing entries from the journal, or installs the journal's checkpoint if they
//!    are trimmed.
//! 4. Each page is compared with the entries known to be committed (`history.rs`). If the journal
//!    has lost one of them, the member stops. Locally, a member syncs only its storage engine, and
//!    the term and leader of its newest entry.
//! 5. A linearizable read waits for the leader's next write. If the leader stops writing, another
//!    member acquires the next term (`election.rs`).
//!
//! # Invariants
//!
//! - Only committed entries enter the local log, so that log is never truncated. An entry is not
//!   committed merely because a read returns it.
//! - A leader gives each proposal one index, and never writes another entry at that index.
//! - The hard state holds the *leader record*: the term and the leader of the newest entry that
//!   this member has accepted. The record is durable before that entry is applied.
//! - A page must contain the reign in the leader record. It must also contain every entry that was
//!   known to be committed when the read was requested. A page that fails this check is ignored.
//!   The member then makes a test write, and stops if that write shows that the page was current.
//! - The term that a member reports is always durable in the journal.
//!
//! # Known limits
//!
//! - A member needs a new ID at each start, because a term and a leader ID together identify a
//!   history.
//! - Data loss is detected only by a member that knows of a lost entry.
//! - Linearizable reads are always confirmed by a write. The settings for pre-vote, quorum checks
//!   and lease-based reads have no effect.
//!
//! # Out of scope
//!
//! This crate does not know the journal's database or the meaning of entries. It does not decide
//! when checkpoints are stored, or when members register or expire.
//!
//! # Where to start
//!
//! Start with [`JournalConsensus`] and its `calls` module, then read the `leader`, `election` and
//! `history` modules.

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
