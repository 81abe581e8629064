//! Automatic compaction: how much history to retain, and when the leader compacts the rest.

use alloc::collections::VecDeque;
use core::time::Duration;

use mvcc::KeyView;
use proto::etcdserverpb::CompactionRequest;
use units::{Revision, Time, injected_bug};

use crate::Command;

/// How much history automatic compaction retains. The modes are etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// Retains every revision from this period of time. etcd calls this mode `periodic`.
    Period(Duration),
    /// Retains a number of revisions. etcd calls this mode `revision`.
    Revisions {
        /// How many revisions before the newest one can still be read.
        kept: i64,
        /// The time between two compactions.
        every: Duration,
    },
}

/// The longest time between two compactions in periodic mode, as in etcd. With a longer retention
/// period, compaction still runs this often.
const COMPACT_EVERY_MAX: Duration = Duration::from_secs(3_600);

/// How often the current revision is sampled between two compactions, as in etcd.
const SAMPLES_PER_COMPACTION: u32 = 10;

/// The shortest time between two checks, so that checks do not keep the state machine busy. This
/// affects only retention periods below 0.1 s.
const INTERVAL_MIN: Duration = Duration::from_millis(10);

impl Retention {
    /// Retains `kept` revisions, and compacts every five minutes, as etcd does.
    #[must_use]
    pub fn revisions(kept: i64) -> Self {
        Self::Revisions { kept, every: Duration::from_secs(300) }
    }

    /// Returns how often the leader checks whether to compact. A failed compaction is also retried
    /// at such a check.
    #[must_use]
    pub fn interval(self) -> Duration {
        let interval = match self {
            Self::Period(period) => period.min(COMPACT_EVERY_MAX) / SAMPLES_PER_COMPACTION,
            Self::Revisions { every, .. } => every,
        };
        interval.max(INTERVAL_MIN)
    }
}

/// Decides when the leader compacts, and to which revision.
///
/// All members sample the current revision, so that a new leader can continue at once. The samples
/// are lost when a member restarts or installs a snapshot. It then retains extra history for one
/// period.
#[derive(Debug)]
pub(crate) struct AutoCompactor {
    pub(crate) retention: Retention,
    /// How long to wait before a proposed compaction counts as lost.
    retry_after: Duration,
    /// The time of the next check.
    next_check_at: Time,
    /// The current revision at each recent check, oldest first. Used only in periodic mode.
    revisions: VecDeque<Revision>,
    /// The time of the last successful compaction, or else of the first check. `None` before the
    /// first check.
    last_compaction_at: Option<Time>,
    /// The minimum time between `last_compaction_at` and the next compaction.
    min_gap: Duration,
    /// The proposal time and revision of the compaction that is in flight.
    in_flight: Option<(Time, Revision)>,
    /// The revision of the last successful compaction.
    last_compacted: Revision,
}

impl AutoCompactor {
    pub(crate) fn new(retention: Retention, retry_after: Duration) -> Self {
        let min_gap = match retention {
            Retention::Period(period) => period,
            Retention::Revisions { .. } => Duration::ZERO,
        };
        Self {
            retention,
            retry_after,
            next_check_at: Time::ZERO,
            revisions: VecDeque::new(),
            last_compaction_at: None,
            min_gap,
            in_flight: None,
            last_compacted: Revision(0),
        }
    }

    /// Returns the time of the next check.
    pub(crate) fn deadline(&self) -> Time {
        self.next_check_at
    }

    /// Returns the automatic compaction that this member must propose at `now`, if any. Always
    /// returns `None` on a follower, but still samples the revision.
    pub(crate) fn poll_compaction(
        &mut self,
        now: Time,
        keyspace: &KeyView,
        is_leader: bool,
    ) -> Option<Command> {
        if now < self.next_check_at {
            return None;
        }
        let newest = keyspace.revision();
        let target =
            if is_leader { self.target_revision(now, newest, keyspace.compacted()) } else { None };
        self.sample(now, newest);
        let compaction = Some(CompactionRequest { revision: target?.0, physical: false });
        Some(Command { compaction, ..Command::default() })
    }

    /// Returns the revision to which the leader must compact, or `None` if no compaction is due.
    fn target_revision(
        &mut self,
        now: Time,
        newest: Revision,
        compacted: Revision,
    ) -> Option<Revision> {
        let mut last_compaction_at = self.last_compaction_at?;
        if let Some((proposed_at, target)) = self.in_flight {
            if compacted >= target {
                last_compaction_at = proposed_at;
                self.last_compacted = target;
            } else if now.since(proposed_at) < self.retry_after {
                return None;
            }
            self.last_compaction_at = Some(last_compaction_at);
            self.in_flight = None;
        }
        let target = match self.retention {
            Retention::Period(_) if now.since(last_compaction_at) < self.min_gap => return None,
            Retention::Period(_) if injected_bug!(YoungHistoryCompacted) => {
                *self.revisions.back()?
            }
            Retention::Period(_) => *self.revisions.front()?,
            Retention::Revisions { kept, .. } => Revision(newest.0.saturating_sub(kept)),
        };
        if target <= Revision(0) || target == self.last_compacted {
            return None;
        }
        // Only the first compaction waits for a whole retention period.
        self.min_gap = self.min_gap.min(COMPACT_EVERY_MAX);
        self.in_flight = Some((now, target));
        Some(target)
    }

    /// Samples the current revision, and schedules the next check.
    fn sample(&mut self, now: Time, newest: Revision) {
        let interval = self.retention.interval();
        if let Retention::Period(period) = self.retention {
            self.revisions.push_back(newest);
            // Keep just enough samples that the oldest is a whole period old at the next check.
            let samples_max = period.as_nanos() / interval.as_nanos() + 1;
            if self.revisions.len() as u128 > samples_max {
                self.revisions.pop_front();
            }
        }
        self.last_compaction_at.get_or_insert(now);
        self.next_check_at = now + interval;
    }
}
