//! What a Raft log must know about its engine, to tell its own files from leftovers.

/// How far a member's engine has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EngineProgress {
    /// The index of the last applied entry.
    pub applied: u64,
    /// The member's [high-water mark](crate::HighWaterMark).
    pub mark: u64,
    /// Whether the member has not run since a clean stop, so that its log has not grown either.
    pub has_stopped_cleanly: bool,
}
