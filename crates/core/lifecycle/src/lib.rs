//! What a member does from its start to its end.
//!
//! ```text
//!   flags, the data directory ──►┌───────────┐──► wait, convert, repair, found, join
//!   answers of peers ───────────►│ Lifecycle │──► serve
//!   the journal's head ─────────►└───────────┘──► end, with a reason
//! ```
//!
//! | module | decides | owner |
//! |---|---|---|
//! | [`start`] | how a member starts, and what it notes when it ends | `member` |
//! | [`bootstrap_check`] | whether its peers show that it has started in a wrong way | `member` |
//! | [`timeline_monitor`] | whether a successor stops it, or a repeated force acts | `member` |
//! | [`registration`] | with a journal: which members are listed | `host` |
//! | [`checkpoints`] | with a journal: when checkpoints are stored, and entries trimmed | `host` |
//! | [`discovery`] | with the autopilot: whether a member bootstraps, joins or waits | [`start`] |
//! | [`force`] | what `--force-new-cluster` does | [`start`] |
//! | [`fencing`] | which successor keeps a member out | [`start`], [`timeline_monitor`] |
//! | [`changes`] | whether a change of members is safe | `host` |
//! | [`StallDetector`] | whether a leader must ask a quorum before it renews a lease | `host` |
//! | [`ServingStatus`] | whether the member can serve a call, a stream or a health page | `api` |
//!
//! The first five are state machines. `next` takes an event, and returns one effect. The owner
//! carries out that effect, and passes its result to `next`. The first event is `Done`. Only the
//! monitor has several effects at a time. `sim` owns the same machines.
//!
//! # Invariants
//!
//! - A new member writes nothing before it has checked its flags and its cluster.
//! - A crash after any effect leaves a directory from which the next start continues.
//! - A member that may have forgotten votes or entries takes part in no election.
//! - A force ends the old cluster. A restore never ends one that it has met with a quorum.
//! - A member that does not serve yet has a [`WaitReason`] that says why.
//!
//! # What it does not know
//!
//! Threads, clocks, sockets and files. It writes log lines, on which nothing depends.
//!
//! # Where to start
//!
//! The table in [`start`].

#![no_std]

extern crate alloc;

mod availability;
pub mod bootstrap_check;
pub mod changes;
pub mod checkpoints;
mod compat;
pub mod discovery;
mod effect;
mod facts;
pub mod fencing;
pub mod force;
mod health;
pub mod peer_versions;
pub mod registration;
mod stalls;
pub mod start;
mod stop;
pub mod timeline_monitor;
mod wait;

pub use availability::{Requirements, ServingStatus, UnavailableReason};
pub use compat::Ending;
pub use effect::{
    ConversionStatus, Effect, Event, ExitAction, FailureCause, ForceHazard, SetAsideReason,
    StartRefusal,
};
pub use facts::{
    DataDirContents, DataDirKind, InitialCluster, LogSummary, MemberView, Membership, RepairNote,
    StartFlags,
};
pub use health::{PeerReports, ProbeGracePeriod, ServingHealth};
pub use stalls::StallDetector;
pub use start::Lifecycle;
pub use stop::StopReason;
pub use wait::WaitReason;
