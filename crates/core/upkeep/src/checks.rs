//! Corruption checks: the leader compares the hashes of all members, and raises the CORRUPT alarm
//! if they differ.
//!
//! The alarm stops all writes, so only a proven mismatch raises it. A member that does not respond,
//! lags, or has compacted in the meantime is skipped. A member is corrupt if its hash differs from
//! the majority's, so the leader itself can be found corrupt. If a check cannot identify the
//! corrupt member, it raises the alarm for member ID 0. A later comparison replaces that alarm with
//! one for each corrupt member.
//!
//! The modules `keyspace` and `compactions` are the leader's two checks. Both use `evaluation` to
//! find the corrupt members, and `alarms` to raise the alarms. `hashing` runs on every member, and
//! computes that member's hash.

mod alarms;
mod compactions;
mod evaluation;
mod hashing;
mod keyspace;

pub use compactions::COMPACTION_HASHES_MAX;
pub(crate) use compactions::CompactionChecks;
pub(crate) use hashing::CheckHasher;
pub(crate) use keyspace::KeyspaceChecks;
