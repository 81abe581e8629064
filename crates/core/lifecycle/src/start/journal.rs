//! Step 3 of a start with `--consensus=journal`: looks up or creates the cluster in the journal.
//! The member's engine is only a *local copy* of the journal's state.

use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use journal::{Fault, FaultKind};
use tracing::warn;
use units::ClusterId;

use super::{JournalSearch, Lifecycle, StartDecision, StartStage};
use crate::effect::{Effect, RunOptions, StartRefusal};
use crate::wait::WaitReason;

/// The delay between attempts to reach the journal. It is shorter than an election, so it adds
/// little downtime once the database is back.
const JOURNAL_RETRY_DELAY: Duration = Duration::from_millis(500);

/// A persistent journal fault is logged once per this many attempts, which take at least ten
/// seconds.
const ATTEMPTS_PER_LOG_LINE: u64 = 20;

impl Lifecycle {
    /// Handles the journal's response. Like a member without a quorum, this waits indefinitely
    /// while the fault is transient.
    pub(super) fn on_journal_result(
        &mut self,
        result: Result<Option<ClusterId>, Fault>,
    ) -> StartDecision {
        let joins = self.flags.joins_existing;
        let search = self.journal_search();
        let local_cluster = search.local_copy.and_then(|(cluster, _)| cluster);
        match result {
            Ok(Some(journal_cluster)) => {
                search.journal_cluster = Some(journal_cluster);
                Ok(match search.local_copy {
                    Some((cluster, has_state)) => self.on_local_copy_opened(cluster, has_state),
                    None => vec![Effect::OpenLocalCopy],
                })
            }
            Ok(None) if joins || local_cluster.is_some() => {
                Err(StartRefusal::NotInJournal { local_cluster })
            }
            Ok(None) => {
                search.create_attempts += 1;
                let pause =
                    (search.create_attempts > 1).then_some(Effect::Pause(JOURNAL_RETRY_DELAY));
                Ok(pause.into_iter().chain([Effect::CreateCluster]).collect())
            }
            Err(fault) if matches!(fault.kind, FaultKind::Damaged | FaultKind::Refused) => {
                Err(StartRefusal::Journal(fault))
            }
            Err(fault) => {
                if search.failures.is_multiple_of(ATTEMPTS_PER_LOG_LINE) {
                    warn!("error" = %fault, "waiting for the journal");
                }
                search.failures += 1;
                self.wait_reason = Some(WaitReason::Journal(Some(fault.kind)));
                Ok(vec![Effect::Pause(JOURNAL_RETRY_DELAY), Effect::ReadHead])
            }
        }
    }

    pub(super) fn on_local_copy_opened(
        &mut self,
        cluster: Option<ClusterId>,
        has_state: bool,
    ) -> Vec<Effect> {
        self.journal_search().local_copy = Some((cluster, has_state));
        let Some(journal_cluster) = self.journal_search().journal_cluster else {
            return vec![Effect::ReadHead];
        };
        self.needs_corruption_check &= has_state;
        let run = Effect::Run(RunOptions { is_restarted: has_state, ..RunOptions::default() });
        vec![Effect::ResumeLocalCopy(journal_cluster), run]
    }

    fn journal_search(&mut self) -> &mut JournalSearch {
        let StartStage::SearchingJournal(search) = &mut self.stage else {
            unreachable!("the member must be in the `SearchingJournal` stage")
        };
        search
    }
}
