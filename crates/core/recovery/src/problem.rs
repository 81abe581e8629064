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

    /// Returns the problem in one phrase, for an operator.
    #[must_use]
    pub fn summary(self) -> &'static str {
        match self {
            Self::Refused => "the backup target refuses this cluster",
            Self::SecondTip => "the backup target has several tips, so a restore needs a name",
            Self::RetiredTip => "the backups of a retired tip are kept from expiring",
            Self::PruneFailed => "expired backups cannot be deleted",
        }
    }

    /// Returns what an operator must do. For a tip, a command must follow.
    #[must_use]
    pub fn advice(self) -> &'static str {
        match self {
            Self::Refused => {
                "set --backup-encrypt-to to a key that has not leaked, or choose another target"
            }
            Self::SecondTip => {
                "another cluster has saved there, or backups between the tips are missing; stop \
                 any other cluster that saves there, and then, against the cluster that you keep, \
                 retire the other tips"
            }
            Self::RetiredTip => "if you need none of the writes that only they have, release them",
            Self::PruneFailed => {
                "allow the members to delete files in the target; they retry at least once a day"
            }
        }
    }

    /// Returns the kind with this [name](Self::name).
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }
}
