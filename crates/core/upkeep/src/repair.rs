//! Repairs a corrupt member, by replacing its data with a copy that a majority of the voters
//! confirms.
//!
//! Hashes can be compared only at the same log entry. So a repair appends a mark
//! (`RepairMark::Compare`), and each voter retains its state as of that log entry:
//!
//! ```text
//!   the member under repair              each other voter
//!   pins its log        Prepare ──►      waits for the mark
//!                       Mark ─────►      one proposes it; each retains its state at the mark
//!   finds a majority    Digest ───►      hashes that state
//!   stores the copy     Send ─────►      one of the majority sends that state as a snapshot
//!   has verified it     Release ──►      drops its state
//!   replays its log on the copy, replaces its data, and clears its CORRUPT alarm
//! ```
//!
//! Conventions in this code:
//!
//! - A `?` on an `Option` works like `.await`: the function is called again after the next event.
//! - `io.run(task)` starts a [`Task`](crate::Task), and `io.result` waits for its result.
//! - A *step* is one request of the protocol above, such as `Prepare`. `attempt.send` sends a step
//!   to one member, and a `Broadcast` sends it to several. The receiver serves each step in a
//!   method of the same name. If that takes long, the receiver responds with `Pending`, and the
//!   step is resent.
//! - Read `injected_bug!(…)` as `false`. It marks a bug that only the simulator enables.
//!
//! An operator's request arrives as [`Event::Repair`](crate::Event::Repair). The member that
//! receives it sends the `Begin` step to the member under repair, and polls it with `Outcome`
//! (`repair/request.rs`). The repair then runs through these functions, in the same directory:
//!
//! 1. `online.rs`: `start` pins the log, and `next_state` has one match arm for each state of the
//!    member under repair. The member fetches a copy, waits for the mark, replays later entries on
//!    the copy, transfers leadership, and runs [`Task::ReplaceData`](crate::Task::ReplaceData).
//! 2. `fetch.rs`: `start` and `wait` send the steps above. `majority` counts the digests, and fails
//!    once no majority is possible. The voters respond in `voter.rs`, where `on_mark_applied`
//!    starts the hash.
//! 3. `download.rs`: `start` sends the `Send` step. The `host` crate stores the copy in a second
//!    storage engine and hashes it, and `verify` checks that hash.
//! 4. `crates/server/host/src/disks/second_engine.rs`: `replace` replaces the main engine's content
//!    with the copy. The member then reopens its state machine on that content.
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
