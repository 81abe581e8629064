//! [`RestorePoint`], the state that a user asks a restore for.

use std::fmt;

use jiff::Timestamp;

use crate::names::BackupName;

/// The state of the cluster to restore. Without a name, it is looked up in the only live line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestorePoint {
    /// The newest backup.
    Newest,
    /// The backup with this name.
    Backup(BackupName),
    /// Exactly this revision, in the named backup or its ancestors.
    Revision(i64, Option<BackupName>),
    /// The state at this time, in the named backup or its ancestors.
    Time(Timestamp, Option<BackupName>),
}

impl RestorePoint {
    /// Returns the command-line flags that select this point. Their names start with `prefix`.
    #[must_use]
    pub fn flags(self, prefix: &str) -> Vec<String> {
        let position = match self {
            Self::Newest | Self::Backup(_) => None,
            Self::Revision(revision, _) => Some(format!("{prefix}rev={revision}")),
            Self::Time(time, _) => Some(format!("{prefix}time={time}")),
        };
        let name = self.name().map(|name| format!("{prefix}number={name}"));
        name.into_iter().chain(position).collect()
    }

    /// Returns the same point, in the named backup or its ancestors.
    #[must_use]
    pub fn up_to(self, name: BackupName) -> Self {
        match self {
            Self::Newest | Self::Backup(_) => Self::Backup(name),
            Self::Revision(revision, _) => Self::Revision(revision, Some(name)),
            Self::Time(time, _) => Self::Time(time, Some(name)),
        }
    }

    pub(crate) fn name(self) -> Option<BackupName> {
        match self {
            Self::Newest => None,
            Self::Backup(name) => Some(name),
            Self::Revision(_, name) | Self::Time(_, name) => name,
        }
    }
}

impl fmt::Display for RestorePoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Newest => write!(f, "backup"),
            Self::Backup(name) => write!(f, "backup {name}"),
            Self::Revision(revision, None) => {
                write!(f, "backup with revision {revision} in its newest line")
            }
            Self::Revision(revision, Some(number)) => {
                write!(f, "backup with revision {revision} up to backup {number}")
            }
            Self::Time(time, None) => write!(f, "backup from {time} or earlier in its newest line"),
            Self::Time(time, Some(name)) => write!(f, "backup from {time} or earlier up to {name}"),
        }
    }
}
