//! What members do for their cluster besides consensus.
//!
//! ```text
//!   time, applied entries, leadership ──►┌────────┐──► tasks: ask a member, propose, hash,
//!   connections, questions of peers ────►│ Upkeep │           fetch a copy, replace the data
//!   results of tasks ───────────────────►└────────┘──► answers to peers
//! ```
//!
//! [`Upkeep`] consists of small machines, one for each duty:
//!
//! | module | duty |
//! |---|---|
//! | `versions` | publishes the member's name; keeps the cluster's version and level |
//! | `upgrade` | reports the members' releases, and raises the level for an operator |
//! | `checks` | compares the hashes of all members, and raises the alarm CORRUPT |
//! | `beside` | notices differences from etcd, follows its version, and hands over |
//! | `migration` | closes a cluster that is open for etcd, and reopens it |
//! | `promotion` | promotes learners that have caught up |
//! | `reconciler` | removes dead and surplus members, and moves the leadership |
//! | `repair` | replaces a member's data with a copy that a majority confirms |
//!
//! Each of them has a method `advance`, which takes one step. It returns `None` if the machine
//! waits, so a `?` in it reads "wait for this". After each event, all machines advance until all of
//! them wait. [`OfflineRepair`] is the machine of a member that has no usable engine.
//!
//! # The path of a repair
//!
//! 1. The other voters keep and hash their state after one log entry. A member of the majority
//!    sends it as a snapshot. `repair.rs` lists the functions in order.
//! 2. The repaired member stores the copy in a second engine, and hashes it again.
//! 3. A running member applies its log to the copy, and swaps it in at the same applied index. A
//!    member with damaged files or lost entries fetches the copy before it opens its engine.
//! 4. This crate decides every step, so the simulator runs repairs too. `machine-etcd` and `host`
//!    only execute its tasks.
//!
//! # Invariants
//!
//! - Only a proven difference raises the alarm CORRUPT.
//! - A repair changes nothing before a majority of the voters has confirmed its copy. The repaired
//!   member has no vote in that.
//! - No answer contains keys, values or users, because a caller may be no member.
//! - The cluster's version and level never exceed those of a member.
//! - Only an operator raises the level of a cluster that is not new.
//! - While the cluster is open for etcd, its level stays, and its version is that of etcd.
//!
//! # What it does not know
//!
//! Threads, clocks, sockets and files. It writes log lines, on which nothing depends.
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
pub use versions::{is_published, short_version};
