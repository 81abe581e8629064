//! Lets `--force-new-cluster` act once, even if it is left in the configuration.
//!
//! A start with the flag stores a random token, and a start without it removes the token. While
//! the token exists, the flag acts only together with it. That replaces the token, so a forgotten
//! override is harmless too.

use units::planted;

/// What a member knows when it starts with `--force-new-cluster`.
#[derive(Clone, Copy, Debug)]
pub struct ForceRequest<'a> {
    /// Whether the data directory has a member's data.
    pub has_data: bool,
    /// The token of an earlier start with the flag.
    pub stored_token: Option<&'a str>,
    /// The value of `--force-new-cluster-again`.
    pub given_token: &'a str,
}

/// What the flag does in one start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForceDecision {
    /// The member removes all others, and starts a timeline.
    Force,
    /// There is nothing to continue from, so the member starts as it would without the flag.
    NoData,
    /// The flag is left over from an earlier start, and is ignored.
    AlreadyUsed,
}

impl ForceRequest<'_> {
    /// Decides what the flag does.
    #[must_use]
    pub fn decide(self) -> ForceDecision {
        let is_used = self.stored_token.is_some_and(|token| token != self.given_token);
        if !self.has_data && !planted!(EmptyMemberForced) {
            ForceDecision::NoData
        } else if is_used && !planted!(ForceRepeated) {
            ForceDecision::AlreadyUsed
        } else {
            ForceDecision::Force
        }
    }
}
