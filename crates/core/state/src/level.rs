//! Command levels: which commands and rules a cluster may use while its members run different
//! versions of this program.
//!
//! An entry must have the same effect on every member, so a member must not use a command that
//! another one does not know. Every command and rule that was added after the first release
//! therefore belongs to a level. The level is raised through the log once every member knows
//! the next one: at once in a [new](crate::Published::is_new) cluster, otherwise by an operator.
//!
//! ```text
//!   0   the first release: skips commands that it does not know, and does not know levels;
//!       also every cluster in which etcd may be a member (`open.rs`)
//!   1   levels, and `downgrade_version_test`
//!   2   users and roles
//!   3   downgrades
//!   4   keys of any length
//!   5   the file `member/snap/db` in every data directory; etcd's rules for permissions with an
//!       empty key, and for keys that name a missing lease (`apply/imported.rs`)
//!   6   the v2 API
//!   7   the commands that close a cluster for etcd, and open it again
//!   8   quotas of prefixes, and limits of users (`records/limits.rs`)
//!   9   etcd's rules for reversed ranges and for hashes; one limit of learners for all members;
//!       the version of etcd from which the cluster came
//!  10   the registry of the autopilot (`records/registry.rs`)
//!  11   timelines (`records/timeline.rs`)
//!  12   shared settings and CA rotation in the registry; deleting a user revokes its certificates
//!  13   the identities of backups, and the corruptions that end a chain (`records/backups.rs`);
//!       a machine that has missed a CA rotation needs a token
//! ```
//!
//! The level is sent and stored together with the cluster's version: `3.7.0+1`. The first release
//! cannot parse such a version. It cannot parse an entry that needs a level either, because that
//! begins with a mark (`codec/entry.rs`). So it stops, instead of getting a state that differs from
//! the other members'. For etcd's own programs both are valid.

use alloc::string::ToString;
use core::fmt;
use core::str::FromStr;

use crate::Command;

/// The version of a cluster as long as the members' versions are not known, as in etcd.
pub(crate) const INITIAL_VERSION: Version = Version { major: 3, minor: 0, patch: 0 };

/// A set of commands and rules. Each level includes all lower ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Level(pub u16);

impl Level {
    /// The level that every program knows.
    pub const FIRST: Self = Self(0);

    /// The highest level that this program knows.
    pub const NEWEST: Self = Self(13);

    /// The level from which data directories have a file that makes etcd refuse them. Programs
    /// that do not know this level would take such a directory for etcd's.
    pub const PLACEHOLDER: Self = Self(5);

    /// The level from which the store of the v2 API can be changed.
    pub const V2: Self = Self(6);

    /// The level that a cluster has when it is closed for etcd, and needs to be opened again.
    pub const MIGRATION: Self = Self(7);

    /// The level from which prefixes can have quotas, and users can have limits.
    pub const LIMITS: Self = Self(8);

    /// The level from which the corrections of release 0.1.3 hold.
    pub const CORRECTED: Self = Self(9);

    /// The level from which the registry of the autopilot can be changed.
    pub const REGISTRY: Self = Self(10);

    /// The level from which the cluster has a timeline.
    pub const TIMELINES: Self = Self(11);

    /// The level from which the registry has shared settings and the state of the CAs.
    pub const SHARED_SETTINGS: Self = Self(12);

    /// The level from which the cluster knows its own backups.
    #[doc(hidden)]
    pub const BACKUPS: Self = Self(13);

    /// The level from which a machine that has missed a CA rotation needs a token.
    #[doc(hidden)]
    pub const KEY_PROOFS: Self = Self(13);

    /// The level of a state that is restored or converted from etcd. It is the lowest that has
    /// users.
    pub(crate) const LOADED: Self = Self(2);

    /// What the levels above this one add, in words for an operator.
    pub fn later_features(self) -> impl Iterator<Item = &'static str> {
        const FEATURES: [(u16, &str); 13] = [
            (2, "users and roles"),
            (3, "downgrades"),
            (4, "keys above 32,493 bytes"),
            (6, "the v2 API"),
            (7, "the way back to etcd"),
            (8, "quotas of prefixes, and limits of users"),
            (9, "etcd's rules for reversed ranges and for hashes"),
            (9, "one limit of learners for all members"),
            (10, "the autopilot, and `member drain`"),
            (11, "timelines, which detect split brain"),
            (12, "`etcdctl config` and CA rotation"),
            (13, "the detection of a second writer in the backup target"),
            (13, "the lockout of machines that have missed a CA rotation"),
        ];
        FEATURES.into_iter().filter(move |(level, _)| *level > self.0).map(|(_, feature)| feature)
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The version and the level that all members of a cluster know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommonVersion {
    /// The lowest version of a member.
    pub version: Version,
    /// The highest level that all members know.
    pub level: Level,
}

impl CommonVersion {
    /// The command that sets this in the whole cluster.
    #[must_use]
    pub fn command(self) -> Command {
        let mut command = Command::default();
        command.cluster_version_set.get_or_insert_default().ver = self.to_string();
        command
    }

    /// Like [`command`](Self::command), for the leader of a cluster at the level `current`. If that
    /// is opened for etcd first, a level above [`Level::MIGRATION`] does not close it again.
    #[must_use]
    pub fn command_at(self, current: Level) -> Command {
        // Members that know no higher level would ignore the id.
        let is_etcdd_only = current >= Level::MIGRATION && self.level > Level::MIGRATION;
        Command { id: if is_etcdd_only { ETCDD_ONLY_ID } else { 0 }, ..self.command() }
    }

    /// Parses the format in which version and level are sent and stored.
    #[must_use]
    pub fn read(text: &str) -> Option<Self> {
        let (version, level) = match text.split_once('+') {
            Some((version, level)) => (version, Level(level.parse().ok()?)),
            None => (text, Level::FIRST),
        };
        Some(Self { version: version.parse().ok()?, level })
    }
}

impl fmt::Display for CommonVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.level {
            Level::FIRST => self.version.fmt(f),
            level => write!(f, "{}+{level}", self.version),
        }
    }
}

/// The field `ID` of a command that has no effect if the cluster is opened for etcd before it is
/// applied. It sets a level, or stores checkpoints and relies on every leader to remove them.
pub(crate) const ETCDD_ONLY_ID: u64 = b'C' as u64;

/// A version as etcd writes it: three numbers and two dots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    /// The first number.
    pub major: u16,
    /// The second.
    pub minor: u16,
    /// The third; 0 in a cluster's version.
    pub patch: u16,
}

impl Version {
    /// The version of a cluster of etcd 3 with this minor version.
    pub(crate) const fn etcd(minor: u16) -> Self {
        Self { major: 3, minor, patch: 0 }
    }

    /// The version of a cluster whose members have this version.
    #[must_use]
    pub fn without_patch(self) -> Self {
        Self { patch: 0, ..self }
    }

    /// The only version to which a cluster can be downgraded from this one.
    #[must_use]
    pub fn previous(self) -> Option<Self> {
        Some(Self { major: self.major, minor: self.minor.checked_sub(1)?, patch: 0 })
    }
}

impl FromStr for Version {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let mut numbers = text.split('.').map(|number| number.parse().map_err(|_| ()));
        let mut next = || numbers.next().unwrap_or(Err(()));
        let version = Self { major: next()?, minor: next()?, patch: next()? };
        if numbers.next().is_some() { Err(()) } else { Ok(version) }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}
