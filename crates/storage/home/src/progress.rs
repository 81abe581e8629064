//! What a Raft log must know about its engine, to tell its own files from leftovers.

/// How far a member's engine has come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EngineProgress {
    /// The index of the last applied entry.
    pub applied: u64,
    /// The term of that entry.
    pub term: u64,
    /// The names in the log's directory when the member stopped with this engine. It is empty
    /// unless that stop was clean.
    pub log_files: Vec<String>,
}
