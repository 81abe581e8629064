//! Replaces the data of a member with a copy that a majority of the voters confirms.
//!
//! Hashes can be compared only at the same entry. A repair therefore puts an entry into the log,
//! the *mark* (`Mark::Compare`), and each voter keeps its state after it:
//!
//! ```text
//!   the member that is repaired          each other voter
//!   holds its log       Prepare ──►      waits for the mark
//!                       Mark ─────►      one proposes it; each keeps its state after it
//!   finds a majority    Digest ───►      hashes that state
//!   stores the copy     Send ─────►      one of the majority sends that state as a snapshot
//!   has verified it     Release ──►      drops its state
//!   applies its log to the copy, replaces its data, and clears its alarm CORRUPT
//! ```
//!
//! In the code, a `?` on an `Option` means "wait for this": the function is called again after the
//! next event. `io.run(task)` begins a [`Task`](crate::Task), and `io.result` waits for it.
//! `attempt.ask` sends a step to one member, and a `Broadcast` to several. There, the method with
//! the step's name answers it. If that takes long, it responds with `Pending`, and gets the step
//! again.
//! Read `planted!(…)` as `false`. It is a bug that only the simulator turns on.
//!
//! An operator's call arrives as [`Event::Repair`](crate::Event::Repair). The member that was
//! called sends the step `Begin` to the member that is repaired, and asks it for the `Outcome`
//! (`repair/request.rs`). From there on, these functions in the same folder are the way:
//!
//! 1. `online.rs`: `begin` holds the log, and `next` has one arm for each state of the repaired
//!    member. It fetches a copy, waits for the mark, applies its later entries to the copy, hands
//!    over the leadership, and runs [`Task::ReplaceData`](crate::Task::ReplaceData).
//! 2. `fetch.rs`: `begin` and `wait` send the steps above. `majority` counts the digests, and fails
//!    once no majority is possible. The voters answer in `voter.rs`, where `marked` starts a hash.
//! 3. `download.rs`: `begin` sends `Send`. `verify` accepts the copy, which `host` has hashed.
//! 4. `crates/server/host/src/disks/second_engine.rs`: `replace` makes the copy the engine's
//!    content. The member continues with a state machine that it opens on that content.
//!
//! A member that cannot run fetches and verifies its copy in the same way, from `offline.rs`.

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
pub(crate) use voter::RetainedStates;
