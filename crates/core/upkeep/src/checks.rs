//! The leader compares the hashes of all members, and raises the alarm CORRUPT if they differ.
//!
//! The alarm stops all writes, so only a proven difference raises it. A member that does not
//! answer, lags, or has compacted in the meantime is skipped. The majority decides which members
//! are named, so the leader can name itself. If a check cannot name a member, it raises the alarm
//! for the member 0. A later comparison replaces that alarm with one for each differing member.
//!
//! `keyspace` and `compactions` are the leader's two checks. Both decide by `verdict`, and raise
//! alarms by `raising`. `sampling` computes the hash of each member.

mod alarms;
mod compactions;
mod hashing;
mod keyspace;
mod verdict;

pub use compactions::COMPACTION_HASHES_MAX;
pub(crate) use compactions::CompactionChecks;
pub(crate) use hashing::CheckHasher;
pub(crate) use keyspace::KeyspaceChecks;
