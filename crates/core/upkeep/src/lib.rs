//! Background maintenance ("upkeep") of a cluster: corruption checks, repairs, learner promotion
//! and version upgrades.
//!
//! ```text
//!   time, applied entries, leadership ──►┌────────┐──► tasks: send a peer RPC, propose, hash,
//!   connections, peer requests ─────────►│ Upkeep │           fetch a copy, replace the data
//!   task results ───────────────────────►└────────┘──► responses to peers
//! ```
//!
//! [`Upkeep`] does no I/O. Its owner, the `host` crate or the simulator, reports events to it, and
//! runs the tasks that it requests. `Upkeep` consists of small state machines, one for each job.
//!
//! | module | job |
//! |---|---|
//! | `versions` | publishes the member's name; updates the cluster version and command level |
//! | `upgrade` | reports the members' releases, and raises the command level for an operator |
//! | `checks` | compares the hashes of all members, and raises the CORRUPT alarm |
//! | `mixed_cluster` | detects divergence from etcd, tracks its version, and steps down as leader |
//! | `migration` | turns a mixed cluster into an etcdd-only cluster, and back |
//! | `promotion` | promotes learners that have caught up |
//! | `reconciler` | removes dead and surplus members, and transfers leadership |
//! | `repair` | replaces a member's data with a copy that a majority confirms |
//!
//! Each state machine has an `advance` method, which takes one step. It returns `None` if the
//! machine has to wait, so a `?` in it works like `.await`. After each event, all machines advance
//! until all of them are waiting. A member that has no usable storage engine runs [`OfflineRepair`]
//! instead.
//!
//! # The path of a repair
//!
//! 1. The other voters retain and hash their state at one agreed log entry. One of the voters whose
//!    hash has a majority sends that state as a snapshot. `repair.rs` lists the functions in order.
//! 2. The member under repair stores this copy in a second storage engine, and hashes it again.
//! 3. A running member replays its log on the copy, and swaps the copy in at the same applied
//!    index. A member with damaged files or lost entries fetches the copy before it opens its
//!    engine.
//! 4. This crate decides every step, so the simulator runs repairs too. The `machine-etcd` and
//!    `host` crates only execute the tasks.
//!
//! # Invariants
//!
//! - Only a proven mismatch raises the CORRUPT alarm.
//! - A repair changes nothing before a majority of the voters has confirmed its copy. The member
//!   under repair does not count toward that majority.
//! - No response contains keys, values or users, because the caller might not be a member.
//! - The cluster version and command level never exceed what any member supports.
//! - Only an operator raises the command level, unless the cluster is new.
//! - In a mixed cluster, the command level is fixed, and the cluster version is etcd's.
//!
//! # Out of scope
//!
//! This crate uses no threads, clocks, sockets or files. It writes log messages, but no behavior
//! depends on them.
//!
//! # Where to start
//!
//! [`Event`] and [`Task`], then `repair.rs`.

#![no_std]

extern crate alloc;

mod broadcast;
mod checks;
mod config;
mod digest;
mod effect;
mod error;
mod event;
mod facts;
mod incident;
mod io;
mod machine;
mod mark;
mod migration;
mod mixed_cluster;
pub mod peer_rpc;
mod policy;
mod promotion;
mod reconciler;
mod repair;
mod request_error;
mod upgrade;
mod versions;

pub use checks::COMPACTION_HASHES_MAX;
pub use config::{Checks, Config, Introduction, SteeringConfig};
pub use digest::Digest;
pub use effect::{Effect, PeerRequestId, ReceivedCopy, Task, TaskId, TaskOutput};
pub use error::{RepairError, TaskError};
pub use event::{Event, UpgradeAction};
pub use incident::Incident;
pub use machine::Upkeep;
pub use mark::RepairMark;
pub use promotion::HEALTHY_AFTER;
pub use repair::OfflineRepair;
pub use request_error::{RequestError, TimeoutCause};
pub use versions::{lists_attributes, short_version};
