//! Automatic compaction: how much history is kept, and when the leader compacts the rest.

use alloc::collections::VecDeque;
use core::time::Duration;

use mvcc::Snapshot;
use proto::etcdserverpb::CompactionRequest;
use units::{Revision, Time, planted};

use crate::Command;

/// How much history automatic compaction keeps. The modes are etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// Every state of this period can still be read. etcd calls this mode `periodic`.
    Period(Duration),
    /// A number of revisions. etcd calls this mode `revision`.
    Revisions {
        /// How many revisions before the newest one can still be read.
        kept: i64,
        /// The time between two compactions.
        every: Duration,
    },
}

/// The longest time between two compactions if the retention is a period. A longer period is
/// compacted in parts. etcd's value.
const COMPACT_EVERY_MAX: Duration = Duration::from_secs(3_600);

/// How many revisions are recorded between two compactions. etcd's value.
const SAMPLES_PER_COMPACTION: u32 = 10;

/// The shortest time between two decisions. Only periods below 0.1 s would need a shorter one, and
/// it would keep the state machine busy.
const INTERVAL_MIN: Duration = Duration::from_millis(10);

impl Retention {
    /// Keeps this many revisions, and compacts every five minutes, as etcd does.
    #[must_use]
    pub fn revisions(kept: i64) -> Self {
        Self::Revisions { kept, every: Duration::from_secs(300) }
    }

    /// The time after which the leader decides again whether to compact, also after a compaction
    /// that has failed.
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
/// All members record the revisions of the past, so that a new leader can continue at once. The
/// record is lost when a member restarts or installs a snapshot. It then keeps more history for one
/// period.
#[derive(Debug)]
pub(crate) struct AutoCompactor {
    pub(crate) retention: Retention,
    /// How long to wait before a compaction that was proposed counts as lost.
    retry: Duration,
    /// The time of the next decision.
    due: Time,
    /// The newest revision at the time of each recent decision, oldest first. Empty unless the
    /// retention is a period.
    revisions: VecDeque<Revision>,
    /// The time of the last successful compaction, or of the first decision. `None` before that.
    since: Option<Time>,
    /// The least time between `since` and the next compaction.
    wait: Duration,
    /// The compaction that was proposed and is not applied yet.
    proposed: Option<(Time, Revision)>,
    /// The revision of the last successful compaction.
    last: Revision,
}

impl AutoCompactor {
    pub(crate) fn new(retention: Retention, retry: Duration) -> Self {
        let wait = match retention {
            Retention::Period(period) => period,
            Retention::Revisions { .. } => Duration::ZERO,
        };
        Self {
            retention,
            retry,
            due: Time::ZERO,
            revisions: VecDeque::new(),
            since: None,
            wait,
            proposed: None,
            last: Revision(0),
        }
    }

    /// The time of the next decision.
    pub(crate) fn deadline(&self) -> Time {
        self.due
    }

    /// The automatic compaction that this member must propose now. Only a leader has one.
    pub(crate) fn due(&mut self, now: Time, keys: &Snapshot, is_leader: bool) -> Option<Command> {
        if now < self.due {
            return None;
        }
        let newest = keys.revision();
        let to = if is_leader { self.target_revision(now, newest, keys.compacted()) } else { None };
        self.sample(now, newest);
        let compaction = Some(CompactionRequest { revision: to?.0, physical: false });
        Some(Command { compaction, ..Command::default() })
    }

    /// The revision to which the leader must compact now, if it must.
    fn target_revision(
        &mut self,
        now: Time,
        newest: Revision,
        compacted: Revision,
    ) -> Option<Revision> {
        let mut since = self.since?;
        if let Some((at, to)) = self.proposed {
            if compacted >= to {
                (since, self.last) = (at, to);
            } else if now.since(at) < self.retry {
                return None;
            }
            (self.since, self.proposed) = (Some(since), None);
        }
        let to = match self.retention {
            Retention::Period(_) if now.since(since) < self.wait => return None,
            Retention::Period(_) if planted!(YoungHistoryCompacted) => *self.revisions.back()?,
            Retention::Period(_) => *self.revisions.front()?,
            Retention::Revisions { kept, .. } => Revision(newest.0.saturating_sub(kept)),
        };
        if to <= Revision(0) || to == self.last {
            return None;
        }
        self.wait = self.wait.min(COMPACT_EVERY_MAX);
        self.proposed = Some((now, to));
        Some(to)
    }

    /// Records the newest revision, and schedules the next decision.
    fn sample(&mut self, now: Time, newest: Revision) {
        let interval = self.retention.interval();
        if let Retention::Period(period) = self.retention {
            self.revisions.push_back(newest);
            // The oldest revision was the newest one a whole period before the next decision.
            let samples_max = period.as_nanos() / interval.as_nanos() + 1;
            if self.revisions.len() as u128 > samples_max {
                self.revisions.pop_front();
            }
        }
        self.since.get_or_insert(now);
        self.due = now + interval;
    }
}
