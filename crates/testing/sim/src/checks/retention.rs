//! Checks that automatic compaction retains as much history as its configuration requires.

use std::time::Duration;

use state::Retention;
use units::{NodeId, Revision, Time};

use super::{Violation, ensure};

/// When each revision could first be read on a running member, by the member's clock.
#[derive(Debug, Default)]
pub(crate) struct RevisionTimes(Vec<(Time, Revision)>);

impl RevisionTimes {
    /// Forgets all times, and records the revision with which the member starts.
    pub(crate) fn reset(&mut self, now: Time, revision: Revision) {
        self.0 = vec![(now, revision)];
    }

    /// Records that reads see this revision from `now` on.
    pub(crate) fn record(&mut self, now: Time, revision: Revision) {
        if self.newest() != revision {
            self.0.push((now, revision));
        }
    }

    /// Moves all times back along with the member's clock.
    pub(crate) fn set_back(&mut self, span: Duration) {
        for (at, _) in &mut self.0 {
            *at = *at - span;
        }
    }

    fn newest(&self) -> Revision {
        self.0.last().map_or(Revision(0), |(_, revision)| *revision)
    }

    /// Checks the revision to which the member, as the leader, proposes to compact.
    pub(crate) fn check_compaction(
        &self,
        node: NodeId,
        (now, to): (Time, Revision),
        retention: Retention,
    ) -> Result<(), Violation> {
        let oldest = match retention {
            // The revision that was the newest one when the period began.
            Retention::Period(period) => {
                let before = self.0.iter().rfind(|(at, _)| now.since(*at) >= period);
                before.map_or(Revision(0), |(_, revision)| *revision)
            }
            Retention::Revisions { kept, .. } => Revision(self.newest().0 - kept),
        };
        ensure!(
            to <= oldest,
            "{node} compacts to {to}, but must keep {oldest} and all later revisions"
        );
        Ok(())
    }
}
