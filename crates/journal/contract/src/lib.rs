//! The contract for a journal: an external engine that gives entries their order, stores them
//! durably, and fences former leaders.
//!
//! ```text
//!   members ── proposals ──► leader ── one conditional append for each batch ──► Journal
//!      ▲                       │                                                    │
//!      └── committed entries ──┘             entries and checkpoints, to catch up ──┘
//! ```
//!
//! A call is done, [fenced](Error::Fenced), or has an [unknown](Error::Unknown) outcome.
//!
//! # Invariants
//!
//! - Each write is atomic. If it is done, it and all earlier writes are durable.
//! - A write that can be read is not yet durable: a failover of the engine may take it back, unless
//!   it or a later write was done. So only entries up to [`Head::commit`] may be applied.
//! - A write with an unknown outcome may take effect at any later time, if its condition holds.
//! - The entries of a term come from one leader. So a [`Reign`] identifies all entries before it.
//!
//! # What it does not know
//!
//! What entries and checkpoints contain, which members exist, and when a leader counts as lost.
//!
//! # Where to start
//!
//! [`Journal`], then [`Head`]. [`Memory`] is the simplest journal, and [`Faulty`] adds the faults
//! of an engine. The feature `memory` adds `Shared`, for several threads. The feature `suite` adds
//! the tests that every journal must pass. Both need `std`.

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

// A released name, which programs may still use.
#[cfg_attr(not(semver_check), doc(hidden))]
pub use self::JournalResponse as Answer;
