//! [`EngineProgress`], the storage engine's record of the Raft log.
//!
//! Copying a backup over a data directory can leave files from two versions of the log in the same
//! directory. The log uses this record to find the files that match the engine.

/// The position up to which a member's engine has applied the Raft log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EngineProgress {
    /// The index of the last applied entry.
    pub applied: u64,
    /// The term of that entry.
    pub term: u64,
    /// The names of the log's files at the last shutdown, which are stored with the engine. Empty
    /// unless that shutdown was clean.
    pub log_files: Vec<String>,
}
