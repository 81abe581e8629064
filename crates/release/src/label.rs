//! The text that the build script has found.

/// The number of the release and the commit, such as `0.1.3+1a2b3c4d5`. It is the number alone if
/// the commit is unknown.
pub const RELEASE: &str = env!("ETCDD_RELEASE");
