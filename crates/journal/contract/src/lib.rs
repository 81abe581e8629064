//! The trait for a journal: a log in an external database, such as PostgreSQL, that replaces Raft
//! replication. The database orders the entries, stores them durably, and fences former leaders.
//!
//! ```text
//!   members ── proposals ──► leader ── one conditional append for each batch ──► Journal
//!      ▲                       │                                                    │
//!      └── committed entries ──┘             entries and checkpoints, to catch up ──┘
//! ```
//!
//! Each cluster has one metadata record, the [`Head`], which holds the current term and leader.
//!
//! Every write is conditional, and has one of three outcomes: it succeeds, it is
//! [fenced](Error::Fenced) because its condition failed, or its outcome is
//! [unknown](Error::Unknown).
//!
//! # Invariants
//!
//! - Each write is atomic. If it succeeds, it and all earlier writes are durable.
//! - A readable write is not necessarily durable. A database failover may roll it back, unless the
//!   write itself or a later one has returned success. So only entries up to [`Head::commit`] may
//!   be applied.
//! - A write with an unknown outcome may take effect at any later time, if its condition holds.
//! - The entries of a term come from one leader. So two histories that contain the same [`Reign`]
//!   (the record of a term, its leader and its first index) have the same entries before it.
//!
//! # Out of scope
//!
//! This crate does not interpret entries or checkpoints, track members, or decide when a leader has
//! failed.
//!
//! # Where to start
//!
//! Start with [`Journal`], then [`Head`]. [`Memory`] is the simplest journal, and [`Faulty`] adds
//! database faults. The `memory` feature adds `Shared`, for use from several threads. The `suite`
//! feature adds the tests that every journal must pass. Both need `std`.

#![no_std]

extern crate alloc;
#[cfg(feature = "suite")]
extern crate std;

mod contract;
mod encoding;
mod faulty;
mod head;
mod memory;
mod request;
#[cfg(feature = "memory")]
mod shared;
#[cfg(feature = "suite")]
pub mod suite;

pub use contract::{Error, Fault, FaultKind, Journal, PIECE_BYTES_MAX};
pub use encoding::{decode_entries, encode_entries};
pub use faulty::{Faulty, FaultyConnection, Mishap};
pub use head::{Batch, Checkpoint, CheckpointId, Fence, Head, Page, Reign};
pub use memory::Memory;
pub use request::{JournalResponse, Request, RequestTicket};
#[cfg(feature = "memory")]
pub use shared::Shared;
