//! The autopilot, which lets a cluster manage itself: it joins machines, issues certificates, and
//! schedules backups.
//!
//! This crate does the autopilot's I/O. Deterministic crates make the decisions:
//! `lifecycle::discovery` decides how a member starts, `upkeep` chooses the voters and the leader,
//! and `recovery` has the rules for timelines and backups.
//!
//! | module | job |
//! |---|---|
//! | [`presence`] | discovers which machines have data, and adds empty ones as learners |
//! | [`enrolment`] | issues certificates to machines that have a token or a credential |
//! | [`certificates`], [`listener_rules`] | renew a machine's certificates, and apply revocations |
//! | `first_token` | ends the join token from `etcdd init` once the voters have joined |
//! | [`machines`] | decides which machines belong to the cluster, and at which addresses |
//! | [`reachability`] | lets peers probe a machine's new address before it moves |
//! | `rotation`, `leaks` | rotate the CAs, after locking out lost machines and leaked keys |
//! | `lockout` | stops serving after a CA rotation that this member has missed |
//! | `users`, `revocation`, `expiry` | issue and revoke user certificates, and report expiry |
//! | [`settings`], `consequences` | store the shared settings, and preview a change to them |
//! | `member_reports` | queries all members for their settings and certificates |
//! | [`lineage`] | detects another cluster that was restored from this cluster's backups |
//! | [`conflicts`] | reports the member's timeline, and any conflicting timelines |
//! | `backups` | saves scheduled backups, and bootstraps a cluster from a backup |
//! | `calls`, `drain`, `events` | implement the gRPC services of `etcdd.autopilot.v1` |
//!
//! # How a machine joins
//!
//! 1. `etcdd join` verifies a voter against the CA fingerprint in the join token, and requests
//!    certificates from that voter (`enrolment.rs`). A peer connection without a certificate can
//!    reach only the enrolment endpoints.
//! 2. The new member queries all known machines, to find out which of them have data.
//!    `lifecycle::discovery` decides whether the member bootstraps, joins or waits.
//! 3. The leader's reconciler (in the `upkeep` crate) changes the membership one step at a time,
//!    until the cluster has the target number of voters.
//! 4. The registry (in the `state` crate) stores that target, the hashes of tokens and credentials,
//!    and revocations. Each change is a compare-and-swap on the registry's version.
//! 5. Each machine watches the registry, and applies the shared settings and the CA rotation state
//!    by itself. The `pki` crate decides which CA signs in each rotation phase. Private keys never
//!    enter the Raft log.
//!
//! # Invariants
//!
//! - Secrets and private keys never appear in the registry, a log line or an error.
//! - A machine sends a secret only to a server whose certificate it has verified.
//! - A rejected request changes nothing.
//!
//! # Where to start
//!
//! Start with [`Pilot`]. The tests are in `integration/tests/blackbox/autopilot`, because they need
//! running members.

mod backup_secrets;
#[cfg(feature = "backups")]
pub mod backups;
mod calls;
pub mod certificates;
pub mod conflicts;
mod consequences;
mod drain;
pub mod enrolment;
mod events;
mod expiry;
mod first_token;
mod keyspace_pilot;
mod leaks;
pub mod lineage;
pub mod listener_rules;
mod lockout;
pub mod machines;
mod member_reports;
mod peer_http;
mod pilot;
pub mod presence;
pub mod reachability;
mod revocation;
mod rotation;
pub mod settings;
pub mod standby;
mod users;

pub use backup_secrets::BackupSecrets;
pub use drain::undo_own_drain;
pub use pilot::{Pilot, TlsListeners, VOTERS_MAX, profile};
