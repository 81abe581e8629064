//! What a member does with sockets, files and clocks for a cluster that looks after itself.
//!
//! `lifecycle::discovery` decides how a member starts, `upkeep` chooses the voters and the leader,
//! and `recovery` decides about timelines and backups.
//!
//! | module | job |
//! |---|---|
//! | [`presence`] | asks and shows what machines hold, and adds them as learners |
//! | [`enrolment`] | gives certificates to machines with a token or a credential |
//! | [`certificates`] | renews a machine's certificates, and applies revocations |
//! | [`machines`] | decides which machines belong to the cluster, and at which addresses |
//! | `rotation`, `users`, `expiry` | rotate the CAs, issue user certificates, and report expiries |
//! | [`settings`] | checks, stores and applies the shared settings |
//! | `member_reports` | asks all members for their settings and certificates |
//! | [`lineage`] | keeps a cluster apart from one that was restored from it |
//! | [`conflicts`] | shows the member's timeline, and the others that it has found |
//! | `backups` | saves backups while the member leads, and restores one |
//! | `calls`, `drain`, `events` | the services of `etcdd.autopilot.v1` |
//!
//! # Invariants
//!
//! - No secret and no key enters the registry, a log line or an error.
//! - A machine sends a secret only to a server whose certificate it has verified.
//! - A refused request changes nothing.
//!
//! # Where to start
//!
//! [`Pilot`]. The tests are in `integration/tests/blackbox/autopilot`, because they need members.

#[cfg(feature = "backups")]
pub mod backups;
mod calls;
pub mod certificates;
pub mod conflicts;
mod drain;
pub mod enrolment;
mod events;
mod exchange;
mod expiry;
pub mod lineage;
pub mod machines;
mod member_reports;
mod pilot;
pub mod presence;
mod rotation;
pub mod settings;
mod users;

pub use drain::end_own_drain;
pub use pilot::{Heritage, Listeners, Pilot, VOTERS_MAX, profile};
