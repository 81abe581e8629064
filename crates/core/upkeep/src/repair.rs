//! Replaces the data of a member with a copy that a majority of the voters confirms.
//!
//! Hashes can be compared only at the same entry. A repair therefore puts an entry into the log,
//! the *mark*, and each voter keeps its state after it. A repair passes through these files:
//!
//! ```text
//!   1. request   an operator or the alarm CORRUPT: sends Begin, then Outcome, to the member
//!   2. online    the member holds its log, and fetches a copy:
//!   3. fetch       Prepare ──►  4. voter   each other voter waits for the mark
//!                  Mark ─────►             one proposes it; each keeps its state after it
//!                  Digest ───►             each hashes that state; a majority must agree
//!                  Send ─────►             one of the majority sends that state as a snapshot
//!                  Release ──►             each drops its state
//!                the member has stored the copy in a second engine, hashed it again, and compared
//!      online    the copy applies the member's log, and replaces the data; the alarm is cleared
//! ```
//!
//! In these files, a `?` on an `Option` means "wait for this": the function is called again after
//! the next event. `step` sends a step to a member, which can be this one. There, `answer_step` in
//! `machine.rs` passes it to the method of its name. A member that cannot run uses `offline`
//! instead of 1 and 2.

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
