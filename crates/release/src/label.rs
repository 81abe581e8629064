//! The release string that the build script generates.

/// The release number and commit, such as `0.1.3+1a2b3c4d5`, or only the number if the commit is
/// unknown.
pub const RELEASE: &str = env!("ETCDD_RELEASE");
