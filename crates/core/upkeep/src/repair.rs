//! Replaces the data of a member with a copy that a majority of the voters confirms.
//!
//! A repair passes through these files, in this order:
//!
//! ```text
//!   1. request    an operator, or the alarm CORRUPT, asks the member to begin
//!   2. online     the member holds its log, and fetches a copy:
//!   3. fetch        Prepare ──►  4. voter   each other voter waits for the mark
//!                   Mark ─────►             one proposes it; each keeps its state after that entry
//!                   Digest ───►             each hashes that state; a majority must agree
//!                   Send ─────►             one of the majority sends that state as a snapshot
//!                 the member stores the copy in a second engine, hashes it again, and compares
//!      online     the copy applies the member's log, and replaces the data; the alarm is cleared
//! ```
//!
//! A member that cannot run uses `offline` instead of 1 and 2. `step` sends the questions.

mod fetch;
mod offline;
mod online;
mod request;
mod step;
mod voter;

pub use offline::OfflineRepair;
pub(crate) use online::OnlineRepair;
pub(crate) use request::RepairRequests;
pub(crate) use voter::KeptStates;
