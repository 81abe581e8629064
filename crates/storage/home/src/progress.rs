//! The engine state that a Raft log needs to distinguish its own files from leftovers, such as
//! those that remain when a backup is copied over a data directory.

/// The position up to which a member's engine has applied the Raft log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EngineProgress {
    /// The index of the last applied entry.
    pub applied: u64,
    /// The term of that entry.
    pub term: u64,
    /// The file names in the log directory when the member last stopped with this engine. Empty
    /// unless that was a clean shutdown.
    pub log_files: Vec<String>,
}
