//! The decisions in a member's life cycle, from startup to exit, as deterministic state machines.
//!
//! ```text
//!   flags, the data directory ──►┌───────────┐──► wait, convert, repair, bootstrap, join
//!   peer responses ─────────────►│ Lifecycle │──► serve
//!   the journal's head ─────────►└───────────┘──► exit, with a reason
//! ```
//!
//! The table names the crate or module that drives each decision:
//!
//! | module | decides | driven by |
//! |---|---|---|
//! | [`start`] | how a member starts, and what it records when it fails | `member` |
//! | [`bootstrap_check`] | whether peers show that the member should not have started | `member` |
//! | [`timeline_monitor`] | whether it is fenced, or obeys a repeated force flag | `member` |
//! | [`registration`] | with a journal: which members are listed | `host` |
//! | [`checkpoints`] | with a journal: when to store a snapshot and trim entries | `host` |
//! | [`discovery`] | with the autopilot: whether a member bootstraps, joins or waits | [`start`] |
//! | [`force`] | what `--force-new-cluster` does | [`start`] |
//! | [`fencing`] | which successor fences a member | [`start`], [`timeline_monitor`] |
//! | [`source_cluster`] | whether a member that was restored alone must wait | [`start`] |
//! | [`changes`] | whether a membership change is safe | `host` |
//! | [`StallDetector`] | whether a lease renewal needs a quorum check first | `host` |
//! | [`ServingStatus`] | whether the member can serve a call, a stream or a health check | `api` |
//!
//! The first five are state machines. Their `next` method takes an event, and returns one effect.
//! The caller executes that effect, and passes its result to `next`. The first event is `Done`.
//! Only the timeline monitor has several effects in flight at a time. The simulator (the `sim`
//! crate) drives the same state machines.
//!
//! # Invariants
//!
//! - A new member writes nothing before it has checked its flags and its cluster.
//! - A crash after any effect leaves a data directory from which the next start can continue.
//! - A member that may have lost votes or entries never participates in an election.
//! - A forced start shuts down the old cluster.
//! - A restore never shuts down an old cluster that still had a quorum when it detected the
//!   restore.
//! - A member that is not serving yet has a [`WaitReason`].
//!
//! # Out of scope
//!
//! This crate uses no threads, clocks, sockets or files. It writes log lines, but no behavior
//! depends on them.
//!
//! # Where to start
//!
//! Read the table in [`start`].

#![no_std]

extern crate alloc;

mod availability;
pub mod bootstrap_check;
pub mod changes;
pub mod checkpoints;
pub mod discovery;
mod effect;
mod facts;
pub mod fencing;
pub mod force;
mod health;
pub mod peer_versions;
pub mod registration;
pub mod source_cluster;
mod stalls;
pub mod start;
mod stop;
pub mod timeline_monitor;
mod wait;

pub use availability::{Requirements, ServingStatus, UnavailableReason};
pub use effect::{
    ConversionStatus, Effect, Event, ExitAction, FailureCause, ForceHazard, PeerPatience,
    RunOptions, SetAsideReason, StartRecord, StartRefusal,
};
pub use facts::{
    DataDirContents, DataDirKind, InitialCluster, LogSummary, MemberView, Membership, RepairMarker,
    StartFlags,
};
pub use health::{PeerReports, ProbeGracePeriod, ServingHealth};
pub use stalls::StallDetector;
pub use start::Lifecycle;
pub use stop::StopReason;
pub use wait::WaitReason;
