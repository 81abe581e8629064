//! Raises the alarm CORRUPT for the members that a comparison has named.

use alloc::format;
use alloc::vec::Vec;

use proto::etcdserverpb::alarm_request::AlarmAction;
use tracing::{error, warn};
use units::NodeId;

use super::verdict::{Fingerprint, Fingerprints, LeaderPosition, UNKNOWN};
use crate::effect::TaskId;
use crate::facts::UpkeepFacts;
use crate::io::TaskIo;
use crate::mark::corrupt_alarm;

/// The result of a comparison, while its alarms are raised one after the other.
pub(super) struct PendingAlarms {
    /// The moment before the hashes.
    before: LeaderPosition,
    pub(super) contents: Fingerprints,
    pub(super) corrupt: Vec<NodeId>,
    /// The named members that have an alarm.
    pub(super) alarmed: Vec<NodeId>,
    /// The message of the log lines.
    message: &'static str,
    /// How many of the named members are done.
    processed: usize,
    proposal: Option<TaskId>,
}

impl PendingAlarms {
    pub(super) fn new(
        before: LeaderPosition,
        (contents, corrupt): (Fingerprints, Vec<NodeId>),
        message: &'static str,
    ) -> Self {
        Self {
            before,
            contents,
            corrupt,
            alarmed: Vec::new(),
            message,
            processed: 0,
            proposal: None,
        }
    }

    /// Logs the difference, and waits until each named member has an alarm or cannot get one.
    pub(super) fn raise_all(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<()> {
        while let Some(&id) = self.corrupt.get(self.processed) {
            if let Some(task) = self.proposal {
                match io.result(task)? {
                    Ok(_) => self.alarmed.push(id),
                    Err(error) => warn!(
                        "error" = %error,
                        "failed to raise the alarm CORRUPT; the next check retries"
                    ),
                }
                self.proposal = None;
            } else if self.log_and_revalidate(facts, id) {
                if !facts.has_alarm(id) {
                    let alarm = corrupt_alarm(AlarmAction::Activate, id);
                    self.proposal = Some(io.propose_urgently(alarm));
                    continue;
                }
                self.alarmed.push(id);
            }
            self.processed += 1;
        }
        Some(())
    }

    /// Logs that a member differs, and returns whether the hashes still prove that.
    fn log_and_revalidate(&self, facts: &UpkeepFacts, id: NodeId) -> bool {
        let hashes =
            self.contents.iter().map(|(id, Fingerprint { hash, revision, compacted, .. })| {
                format!("{id}: hash {hash}, revision {revision}, compact revision {compacted}")
            });
        error!(
            "leader-id" = %facts.config.node,
            "peer-ids" = %id,
            "quorum-exist" = id != UNKNOWN,
            "hashes" = hashes.collect::<Vec<_>>().join("; "),
            "{}",
            self.message
        );
        // An operator may have removed the member and disarmed its alarm while this check ran.
        let is_removed = self.contents.keys().any(|id| facts.state.members.removed.contains(id));
        // A hash can also be that of data that a repair has replaced since. This member's own
        // repair counts from its beginning, because it changes this member's revision.
        let is_repaired = facts.is_in_repair || facts.replacements != self.before.replacements;
        let is_harmless = !facts.policy().alarms_for_learners && facts.is_learner(id);
        !is_removed && !is_repaired && !is_harmless
    }
}
