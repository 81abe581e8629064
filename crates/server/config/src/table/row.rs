//! A row of the table of flags.

use crate::value::SettingType;

/// A flag. Its environment variable is `ETCD_` and its name in capitals, with underscores for
/// dashes.
#[derive(Debug)]
pub(crate) struct Flag {
    pub(crate) name: &'static str,
    pub(crate) kind: SettingType,
    /// The default value, as a user would write it.
    pub(crate) default: &'static str,
    pub(crate) group: Group,
    /// What the flag sets. For a flag without effect, the reason why it has none.
    pub(crate) meaning: &'static str,
    pub(crate) support: Support,
}

/// Whether this server supports a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Support {
    /// The flag works.
    Full,
    /// The flag is accepted with a warning, because it sets something that does not exist here.
    WithoutEffect,
}

/// The group in which the help lists a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Group {
    Member,
    Clustering,
    Security,
    Auth,
    Monitoring,
    Logging,
    Tracing,
    Features,
    Unsafe,
    Parts,
    Journal,
    Upkeep,
    Autopilot,
    Command,
}

impl Group {
    /// All groups, in the order of the help.
    pub(crate) const ALL: [Self; 14] = [
        Self::Command,
        Self::Member,
        Self::Clustering,
        Self::Security,
        Self::Auth,
        Self::Monitoring,
        Self::Logging,
        Self::Tracing,
        Self::Features,
        Self::Unsafe,
        Self::Parts,
        Self::Journal,
        Self::Upkeep,
        Self::Autopilot,
    ];

    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Member => "Member",
            Self::Clustering => "Clustering",
            Self::Security => "Security",
            Self::Auth => "Auth",
            Self::Monitoring => "Profiling and Monitoring",
            Self::Logging => "Logging",
            Self::Tracing => "Distributed tracing",
            Self::Features => "Features",
            Self::Unsafe => "Unsafe feature",
            Self::Parts => "Parts (etcdd's own)",
            Self::Journal => "Journal (etcdd's own)",
            Self::Upkeep => "Upkeep (etcdd's own)",
            Self::Autopilot => "Autopilot and backups (etcdd's own)",
            Self::Command => "Command",
        }
    }
}

pub(super) const fn ours(
    name: &'static str,
    kind: SettingType,
    default: &'static str,
    group: Group,
    meaning: &'static str,
) -> Flag {
    Flag { name, kind, default, group, meaning, support: Support::Full }
}

pub(super) const fn idle(
    name: &'static str,
    kind: SettingType,
    default: &'static str,
    group: Group,
    why: &'static str,
) -> Flag {
    Flag { support: Support::WithoutEffect, ..ours(name, kind, default, group, why) }
}
