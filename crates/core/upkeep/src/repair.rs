//! Replaces the data of a member with a copy that a majority of the voters confirms.
//!
//! Hashes can be compared only at the same entry. A repair therefore puts an entry into the log,
//! the *mark*, and each voter keeps its state after it:
//!
//! ```text
//!   the member that is repaired          each other voter
//!   holds its log       Prepare ──►      waits for the mark
//!                       Mark ─────►      one proposes it; each keeps its state after it
//!   finds a majority    Digest ───►      hashes that state
//!   stores the copy     Send ─────►      one of the majority sends that state as a snapshot
//!   has verified it     Release ──►      drops its state
//!   applies its log to the copy, replaces its data, and clears its alarm with a second entry
//! ```
//!
//! In the code, a `?` on an `Option` means "wait for this": the function is called again after the
//! next event. `io.run(task)` begins a [`Task`](crate::Task), and `io.result` waits for it.
//! `attempt.ask` sends a step to one member, and a `Survey` to several. There, the method with the
//! step's name answers it. If that takes long, the answer is `Pending`, and the step is sent again.
//!
//! Read these functions in this order. Files without a crate are in the folder `repair`.
//!
//! 1. `request.rs`: `request` and `follow_requests`. An operator's call has arrived as
//!    [`Event::Repair`](crate::Event::Repair). The member that was called sends the step `Begin` to
//!    the member that is repaired, and then `Outcome` until it has one.
//! 2. `online.rs`: the enum, `begin` and `next`. These are the states of the repaired member.
//! 3. `fetch.rs`: `Phase` and `wait`. The first of these states sends the five steps above.
//! 4. `voter.rs`: the methods of these steps, and `marked`, which runs when the mark is applied.
//! 5. `download.rs`: `begin` and `verify`. The rest only waits, and supports older senders.
//! 6. `host/src/disks/second_engine.rs`: `replace`. [`Task::Replace`](crate::Task::Replace) makes
//!    the copy the engine's content.
//! 7. `pipeline/src/apply.rs`: `replace`. It has called 6, and continues with the new data.
//!
//! A member that cannot run uses `offline.rs` instead of 1, 2, 6 and 7.

mod download;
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
