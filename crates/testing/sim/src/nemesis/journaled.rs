//! Faults for runs with a journal, the external database that stores the log in place of Raft.
//! Membership operations are here too, because they need no quorum in such runs.

use state::MemberChange;
use units::NodeId;

use super::membership::MEMBERS_MAX;
use super::millis;
use crate::checks::Violation;
use crate::fault_kinds::FaultKind;
use crate::world::{World, WorldEvent};

impl World {
    /// Injects a fault that only exists in runs with a journal, or that works differently in them.
    /// Returns whether it happened.
    pub(super) fn inject_with_journal(
        &mut self,
        kind: FaultKind,
        target: NodeId,
        ids: &[NodeId],
    ) -> Result<bool, Violation> {
        let until = self.now + self.nemesis.duration(&millis(100, 4_000));
        match kind {
            FaultKind::AddMember if ids.len() < MEMBERS_MAX => {
                let id = self.unused_id();
                self.create_member(id);
                self.start(id)?;
            }
            FaultKind::JournalCut => {
                match self.leader(ids).filter(|_| self.nemesis.permille(500)) {
                    // Isolate the leader from its peers too, so that only its clock can reveal that
                    // it was replaced.
                    Some(leader) => {
                        self.database().disconnect(leader, until);
                        self.isolate_leader(ids);
                        self.schedule_at(until, WorldEvent::Reconnect { node: leader });
                    }
                    None => self.database().disconnect(target, until),
                }
            }
            FaultKind::JournalDown => {
                ids.iter().for_each(|id| self.database().disconnect(*id, until))
            }
            FaultKind::JournalFailover => self.database().fail_over(),
            FaultKind::Remove if ids.len() > 1 => {
                self.member(target).lost = true;
                self.kill(target)?;
            }
            FaultKind::Stop if self.running(target).is_some() => {
                self.propose_change(target, &MemberChange::Remove { id: target })?;
                return self.stop_cleanly(target, ids);
            }
            FaultKind::Wipe => self.delete_disk(target)?,
            FaultKind::WipeAll => ids.iter().try_for_each(|id| self.delete_disk(*id))?,
            _ => return Ok(false),
        }
        Ok(true)
    }
}
