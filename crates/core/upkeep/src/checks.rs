//! Corruption checks: the leader compares the hashes of all members, and raises the CORRUPT alarm
//! if they differ.
//!
//! The alarm stops all writes, so only a proven mismatch raises it. A member that does not respond,
//! lags, or has compacted in the meantime is skipped. The majority decides which members are
//! corrupt, so the leader can report itself. If a check cannot identify the corrupt member, it
//! raises the alarm for member ID 0. A later comparison replaces that alarm with one for each
//! corrupt member.
//!
//! `keyspace` and `compactions` are the leader's two checks. Both evaluate the hashes with
//! `verdict`, and raise alarms with `alarms`. `hashing` runs on every member, and computes its
//! hash.

mod alarms;
mod compactions;
mod hashing;
mod keyspace;
mod verdict;

pub use compactions::COMPACTION_HASHES_MAX;
pub(crate) use compactions::CompactionChecks;
pub(crate) use hashing::CheckHasher;
pub(crate) use keyspace::KeyspaceChecks;
