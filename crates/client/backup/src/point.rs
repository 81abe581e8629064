//! [`RestorePoint`], the state that a user asks a restore for.

use std::fmt;

use jiff::Timestamp;

/// The state of the cluster to restore.
#[derive(Clone, Copy, Debug)]
pub enum RestorePoint {
    /// The newest backup.
    Newest,
    /// The backup with this number.
    Number(u64),
    /// Exactly this revision. It is looked up in the history of the backup with the given number,
    /// or in the newest history if no number is given.
    Revision(i64, Option<u64>),
    /// The state at this time. It is looked up in the history of the backup with the given number,
    /// or in all histories if no number is given.
    Time(Timestamp, Option<u64>),
}

impl RestorePoint {
    /// Returns the command-line flags that select this point. Their names start with `prefix`.
    #[must_use]
    pub fn flags(self, prefix: &str) -> Vec<String> {
        let position = match self {
            Self::Newest | Self::Number(_) => None,
            Self::Revision(revision, _) => Some(format!("{prefix}rev={revision}")),
            Self::Time(time, _) => Some(format!("{prefix}time={time}")),
        };
        let number = self.number().map(|number| format!("{prefix}number={number}"));
        number.into_iter().chain(position).collect()
    }

    pub(crate) fn number(self) -> Option<u64> {
        match self {
            Self::Newest => None,
            Self::Number(number) => Some(number),
            Self::Revision(_, number) | Self::Time(_, number) => number,
        }
    }
}

impl fmt::Display for RestorePoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Newest => write!(f, "backup"),
            Self::Number(number) => write!(f, "backup {number}"),
            Self::Revision(revision, None) => {
                let hint = "for an earlier one, add a number to a restore or a rollback";
                write!(f, "backup with revision {revision} in its newest history; {hint}")
            }
            Self::Revision(revision, Some(number)) => {
                write!(f, "backup with revision {revision} up to backup {number}")
            }
            Self::Time(time, _) => write!(f, "backup from {time} or earlier"),
        }
    }
}
