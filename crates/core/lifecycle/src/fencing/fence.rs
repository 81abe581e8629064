//! The stored reason why a member is fenced, and how many of its writes the
//! [successor](crate::fencing) lacks.

use alloc::string::String;
use core::fmt;

use recovery::TimelineId;
use serde::{Deserialize, Serialize};
use units::{Index, Term};

/// Why a member is fenced. etcdd 0.1.4 stored only the URL and the successor.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct FenceReason {
    url: String,
    successor: TimelineId,
    /// The timeline that the restore created, if the successor is treated as a restore. That
    /// includes a forced learner. It is `None` for a forced voter.
    restore: Option<TimelineId>,
    /// Whether the successor was forced, rather than restored from a snapshot. This only affects
    /// the wording of the message.
    #[serde(default)]
    is_forced: bool,
    /// Whether this member's cluster was bootstrapped again without data, and so shares no write
    /// with the successor.
    #[serde(default)]
    is_second_bootstrap: bool,
    /// The revision at which the successor forked from this member's timeline.
    fork_revision: Option<i64>,
    /// The term and index of the last entry that the forced member kept.
    forced_after: Option<(u64, u64)>,
    /// How many writes the successor lacks; `None` until they have been counted.
    writes: Option<UnsharedWrites>,
}

/// How far a stopped member's data reaches, in its storage engine and its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DataExtent {
    /// The revision of the engine.
    pub revision: i64,
    /// The number of unapplied log entries that can raise the revision.
    pub unapplied_writes: u64,
    /// The term of the last log entry.
    pub last_term: Term,
    /// The term of the entry at `FenceReason::index_to_measure`, if the log has that entry.
    pub term_at_index: Option<Term>,
}

/// The number of key writes that a fenced member has, but its successor lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
enum UnsharedWrites {
    Exactly(u64),
    /// Some of the writes are only in the log, and may fail when they are applied.
    AtMost(u64),
    /// The two logs may also differ before the fork revision, which would add to this number.
    AtLeast(u64),
}

impl FenceReason {
    pub(super) fn for_force(
        url: String,
        successor: TimelineId,
        revision: i64,
        forced_after: Option<(u64, u64)>,
        restore: Option<TimelineId>,
    ) -> Self {
        Self {
            url,
            successor,
            restore,
            is_forced: true,
            is_second_bootstrap: false,
            fork_revision: Some(revision),
            forced_after,
            writes: None,
        }
    }

    /// Creates the fence for a member that was wiped and bootstrapped again. Every history starts
    /// at revision 1, so all later revisions count as unshared writes.
    pub(super) fn for_second_bootstrap(url: String, successor: TimelineId) -> Self {
        Self { is_second_bootstrap: true, ..Self::for_force(url, successor, 1, None, None) }
    }

    pub(super) fn for_restore(
        url: String,
        successor: TimelineId,
        revision: i64,
        restored_id: TimelineId,
    ) -> Self {
        Self {
            is_forced: false,
            ..Self::for_force(url, successor, revision, None, Some(restored_id))
        }
    }

    /// Creates the fence for a restore that `etcdd init` has recorded. The revision at which that
    /// restore forked is unknown.
    pub(super) fn for_init_restore(url: String, successor: TimelineId) -> Self {
        Self { fork_revision: None, ..Self::for_restore(url, successor, 0, successor) }
    }

    /// Returns the peer URL of the successor.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    pub(super) fn successor(&self) -> TimelineId {
        self.successor
    }

    /// Returns the timeline that the restore has created; `None` unless the successor is treated as
    /// a restore.
    #[must_use]
    pub fn restore(&self) -> Option<TimelineId> {
        self.restore
    }

    /// Returns the index whose term [`count_writes`](Self::count_writes) needs; `None` if there is
    /// nothing to count.
    pub(crate) fn index_to_measure(&self) -> Option<Index> {
        let index = Index(self.forced_after.map_or(0, |(_, index)| index));
        (self.fork_revision.is_some() && self.writes.is_none()).then_some(index)
    }

    /// Counts the member's writes after the point at which the successor forked.
    pub(crate) fn count_writes(&mut self, extent: DataExtent) {
        let Some(fork_revision) = self.fork_revision else { return };
        let beyond_fork = |revision: i64| u64::try_from(revision - fork_revision).unwrap_or(0);
        let applied_writes = beyond_fork(extent.revision);
        let total = beyond_fork(extent.revision.saturating_add_unsigned(extent.unapplied_writes));
        // A forced start keeps the member's uncommitted entries, and so does a snapshot of a
        // stopped member. In this member's log, a later leader may have replaced those entries. So
        // the count is reliable only if both logs are known to match up to the fork.
        let logs_match =
            |(term, _)| extent.last_term <= Term(term) || extent.term_at_index == Some(Term(term));
        let is_fork_exact = self.is_second_bootstrap || self.forced_after.is_some_and(logs_match);
        self.writes = Some(match (is_fork_exact, applied_writes == total) {
            (true, true) => UnsharedWrites::Exactly(total),
            (true, false) => UnsharedWrites::AtMost(total),
            (false, _) => UnsharedWrites::AtLeast(applied_writes),
        });
    }
}

impl fmt::Display for FenceReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = match (self.is_forced, self.restore) {
            (true, _) => "forced",
            (false, Some(_)) => "restored",
            (false, None) => "restored or forced",
        };
        write!(f, "this member is fenced: {} runs a cluster that was {cause}", self.url)?;
        match self.fork_revision {
            _ if self.is_second_bootstrap => {
                f.write_str(", and this one was bootstrapped again without its data")?;
            }
            Some(revision) => write!(f, " from this one at revision {revision}")?,
            None => f.write_str(" from this one")?,
        }
        let (bound, count) = match self.writes {
            None | Some(UnsharedWrites::AtLeast(0)) => {
                return f.write_str("; this member may have writes that the successor lacks");
            }
            Some(UnsharedWrites::Exactly(0)) => {
                return f.write_str("; this member has no writes to keys that the successor lacks");
            }
            Some(UnsharedWrites::Exactly(count)) => ("", count),
            Some(UnsharedWrites::AtMost(count)) => ("up to ", count),
            Some(UnsharedWrites::AtLeast(count)) => ("at least ", count),
        };
        let writes = if count == 1 { "write" } else { "writes" };
        write!(f, "; this member has {bound}{count} {writes} that the successor lacks")
    }
}
