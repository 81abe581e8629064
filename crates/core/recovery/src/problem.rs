//! The problems with a backup target that need an operator.

/// The reason why backups or their retention need an operator's attention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupProblemKind {
    /// New backups would be unencrypted in an encrypted target, or encrypted to a leaked key.
    Refused,
    /// The target has several live [tips](crate::tree), so a restore needs a name.
    SecondTip,
    /// A retired tip keeps its line from expiring.
    RetiredTip,
    /// Expired backups could not be deleted.
    PruneFailed,
}

impl BackupProblemKind {
    /// All reasons, the most urgent first.
    pub const ALL: [Self; 4] =
        [Self::Refused, Self::SecondTip, Self::RetiredTip, Self::PruneFailed];

    /// Returns the name used in RPCs and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::SecondTip => "second_writer",
            Self::RetiredTip => "hold",
            Self::PruneFailed => "prune_failed",
        }
    }
}
