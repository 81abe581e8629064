//! What a member does with sockets, files and clocks for a cluster that looks after itself.
//!
//! `lifecycle::discovery` decides how a member starts, `upkeep` chooses the voters and the leader,
//! and `recovery` decides about timelines and backups.
//!
//! | module | job |
//! |---|---|
//! | [`presence`] | asks and shows what machines hold, and adds them as learners |
//! | [`enrolment`] | gives certificates to machines with a token or a credential |
//! | [`certificates`], [`listener_rules`] | renew a machine's files, and apply revocations |
//! | [`machines`] | decides which machines belong to the cluster, and at which addresses |
//! | [`reachability`] | lets peers try the new address of a machine that moves |
//! | `rotation`, `leaks` | rotate the CAs, and first shut out what has leaked |
//! | `users`, `revocation`, `expiry` | issue and revoke user certificates, and report expiries |
//! | [`settings`], `consequences` | store the shared settings, and say what a change would cost |
//! | `member_reports` | asks all members for their settings and certificates |
//! | [`lineage`] | keeps a cluster apart from one that was restored from it |
//! | [`conflicts`] | shows the member's timeline, and the others that it has found |
//! | `backups` | saves backups while the member leads, and restores one |
//! | `calls`, `drain`, `events` | the services of `etcdd.autopilot.v1` |
//!
//! # The path of a machine that joins
//!
//! 1. `etcdd join` verifies a voter by its token, and gets certificates (`enrolment.rs`). Without a
//!    certificate, a peer connection reaches only those endpoints.
//! 2. The member asks all known machines what data they have. `lifecycle::discovery` decides
//!    whether it bootstraps, joins or waits.
//! 3. The leader's reconciler in `upkeep` moves toward the target number of voters, one step at a
//!    time.
//! 4. The registry in `state` stores that target, the hashes of tokens and credentials, and
//!    revocations. Each change is a compare-and-swap on its version.
//! 5. Each machine follows the registry's shared settings and CA rotation state by itself. `pki`
//!    decides which CA signs in which phase. Private keys never enter the log.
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
mod consequences;
mod drain;
pub mod enrolment;
mod events;
mod expiry;
mod leaks;
pub mod lineage;
pub mod listener_rules;
pub mod machines;
mod member_reports;
mod peer_http;
mod pilot;
pub mod presence;
pub mod reachability;
mod revocation;
mod rotation;
pub mod settings;
mod users;

pub use drain::undo_own_drain;
pub use pilot::{BackupSecrets, Pilot, TlsListeners, VOTERS_MAX, profile};
