//! Command levels: which commands and rules a cluster may use while its members run different etcdd
//! releases.
//!
//! An entry must have the same effect on every member, so a member must not use a command that
//! another member does not support. Every command and rule added after the first release therefore
//! belongs to a level. The level is raised through the Raft log once every member supports the new
//! one: automatically in a [new](crate::Published::is_new) cluster, and otherwise by an operator.
//!
//! ```text
//!   0   the first release, which skips unknown commands and knows nothing about levels;
//!       also every mixed cluster (`mixed.rs`)
//!   1   levels, and `downgrade_version_test`
//!   2   users and roles
//!   3   downgrades
//!   4   keys of any length
//!   5   a `member/snap/db` placeholder in every data directory; etcd's rules for permissions with
//!       an empty key, and for keys that refer to a missing lease (`apply/imported.rs`)
//!   6   the v2 API
//!   7   the commands that switch between a mixed and an etcdd-only cluster
//!   8   prefix quotas and per-user rate limits (`records/limits.rs`)
//!   9   etcd's rules for reversed ranges and for hashes; the learner limit is checked only by the
//!       proposer; the etcd version that the cluster migrated from
//!  10   the registry (`records/registry.rs`)
//!  11   timelines (`records/timeline.rs`)
//!  12   shared settings and CA rotation in the registry; deleting a user revokes its certificates
//!  13   the ledger of backup identities and corruptions (`records/backups.rs`);
//!       a machine that has missed a CA rotation needs a token
//!  14   backups form a tree, and the ledger has longer random parts in their identities;
//!       the registry lists the standbys
//! ```
//!
//! The level is sent and stored as a suffix of the cluster version: `3.7.0+1`. The first release
//! cannot parse such a version. Nor can it parse an entry that needs a level, because that entry
//! starts with a marker (`codec/entry.rs`). So it stops instead of diverging from the other
//! members. etcd's own binaries accept both.

use alloc::string::ToString;
use core::fmt;
use core::str::FromStr;

use recovery::ledger::{FLAT_TARGET_BITS, TARGET_BITS};

use crate::Command;

/// The cluster version until the members' versions are known, as in etcd.
pub(crate) const INITIAL_VERSION: Version = Version { major: 3, minor: 0, patch: 0 };

/// A set of commands and rules. Each level includes all lower ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Level(pub u16);

impl Level {
    /// The level that every release supports, and the level of a mixed cluster.
    pub const FIRST: Self = Self(0);

    /// The highest level that this release supports.
    pub const NEWEST: Self = Self(14);

    /// The level from which the v2 store can be written.
    pub const V2: Self = Self(6);

    /// The level that a cluster gets when its migration from etcd finishes, and the minimum for
    /// reopening it for etcd.
    pub const MIGRATION: Self = Self(7);

    /// The level from which prefix quotas and per-user rate limits can be set.
    pub const LIMITS: Self = Self(8);

    /// The level from which the behavior fixes of release 0.1.3 apply.
    pub const CORRECTED: Self = Self(9);

    /// The level from which the autopilot's registry can be changed.
    pub const REGISTRY: Self = Self(10);

    /// The level from which the cluster has a timeline.
    pub const TIMELINES: Self = Self(11);

    /// The level from which the registry holds shared settings and the state of the CAs.
    pub const SHARED_SETTINGS: Self = Self(12);

    /// The level from which the cluster keeps a ledger of its own backups.
    pub const BACKUPS: Self = Self(13);

    /// The level from which a host that has missed a CA rotation is locked out until it presents a
    /// token.
    pub const CA_ROTATION_LOCKOUT: Self = Self(13);

    /// The level from which backups are saved in the format in which they form a tree.
    pub const BACKUP_TREE: Self = Self(14);

    /// The level from which the registry lists the standbys.
    pub const STANDBYS: Self = Self(14);

    /// The level of a state that was restored or converted from etcd. It is the lowest that
    /// supports users.
    pub(crate) const LOADED: Self = Self(2);

    /// Returns the bits of a backup's identity that identify its target.
    #[must_use]
    pub fn backup_target_bits(self) -> u64 {
        if self >= Self::BACKUP_TREE { TARGET_BITS } else { FLAT_TARGET_BITS }
    }

    /// Lists the features that the higher levels add, as text for an operator.
    pub fn later_features(self) -> impl Iterator<Item = &'static str> {
        const FEATURES: [(u16, &str); 15] = [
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
            (14, "incremental backups"),
            (14, "standbys"),
        ];
        FEATURES.into_iter().filter(move |(level, _)| *level > self.0).map(|(_, feature)| feature)
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The version and the command level that all members of a cluster support.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommonVersion {
    /// The lowest version of any member.
    pub version: Version,
    /// The highest level that all members support.
    pub level: Level,
}

impl CommonVersion {
    /// Builds the command that sets this version and level for the whole cluster.
    #[must_use]
    pub fn command(self) -> Command {
        let mut command = Command::default();
        command.cluster_version_set.get_or_insert_default().ver = self.to_string();
        command
    }

    /// Like [`command`](Self::command), for the leader of a cluster whose level is `current`. The
    /// cluster may be made mixed before the command is applied. A level above
    /// [`Level::MIGRATION`] would then lock etcd out again, so such a command is marked to be
    /// refused in that case.
    #[must_use]
    pub fn command_at(self, current: Level) -> Command {
        // Set the ID only for a level above `MIGRATION`, because older members ignore it.
        let is_etcdd_only = current >= Level::MIGRATION && self.level > Level::MIGRATION;
        Command { id: if is_etcdd_only { ETCDD_ONLY_ID } else { 0 }, ..self.command() }
    }

    /// Parses the format in which the version and level are sent and stored, such as `3.7.0+1`.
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

/// The value of a command's `ID` field that marks it as valid only in an etcdd-only cluster. Such a
/// command has no effect if the cluster is made mixed before it is applied. Two kinds of
/// command use it: those that raise the level, and those that store lease checkpoints, which an
/// etcd leader would not remove when it renews the lease.
pub(crate) const ETCDD_ONLY_ID: u64 = b'C' as u64;

/// A version in etcd's format: `major.minor.patch`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    /// The major version.
    pub major: u16,
    /// The minor version.
    pub minor: u16,
    /// The patch version; always 0 in a cluster version.
    pub patch: u16,
}

impl Version {
    /// Returns the cluster version `3.minor.0`.
    pub(crate) const fn etcd(minor: u16) -> Self {
        Self { major: 3, minor, patch: 0 }
    }

    /// Returns the cluster version for members that run this version.
    #[must_use]
    pub fn without_patch(self) -> Self {
        Self { patch: 0, ..self }
    }

    /// Returns the previous minor version, which is the only valid downgrade target.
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
