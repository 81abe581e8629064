//! Imitates what `host` does for a member with a journal: it registers the member, and on the
//! leader it removes silent members, stores checkpoints and trims.

use std::ops::RangeInclusive;
use std::time::Duration;

use consensus::{Role, Status};
use journal::{Checkpoint, CheckpointId, Fence, Journal};
use state::MemberChange;
use units::NodeId;

use super::database::{JournalCall, StoreStep, Stored};
use super::{MemberEvent, World};
use crate::checks::Violation;
use crate::member::described;
use crate::member::running::Running;
use crate::part::CLUSTER;

/// The time between two rounds of a member's duties.
const ROUND: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_millis(600);

/// In how many of a thousand rounds the leader removes a silent member. `host` waits much longer,
/// so that members seldom expire while they run.
const EXPIRY_PERMILLE: u64 = 300;

/// The only piece of each checkpoint. It stands for the records, which the simulation keeps.
const PIECE: &[u8] = b"records";

impl World {
    pub(super) fn next_duties(&mut self, id: NodeId) {
        self.soon(id, ROUND, MemberEvent::Duties);
    }

    /// One round of a running member's duties.
    pub(super) fn do_duties(&mut self, id: NodeId) -> Result<(), Violation> {
        self.next_duties(id);
        let state = self.published_at(id).expect("the member runs");
        if state.members.removed.contains(&id) {
            return self.stop(id);
        }
        let status = self.members[&id].running.as_ref().and_then(Running::status);
        let Some(status) = status.filter(|status| status.leader.is_some()) else { return Ok(()) };
        if status.role == Role::Leader {
            self.begin_checkpoint(&status)?;
        }
        if !state.members.current.contains_key(&id) {
            return self.propose_change(id, &MemberChange::Add(described(id)));
        }
        if status.role == Role::Leader {
            self.expire_member(&status)?;
        }
        self.write_without_client(id)
    }

    fn expire_member(&mut self, leader: &Status) -> Result<(), Violation> {
        let is_heard = |id: NodeId| leader.peers.iter().any(|peer| peer.id == id && peer.active);
        let mut members = leader.conf_state.voters.iter().copied();
        let Some(id) = members.find(|id| *id != leader.id && !is_heard(*id)) else { return Ok(()) };
        if self.injects_faults && !self.database().random.permille(EXPIRY_PERMILLE) {
            return Ok(());
        }
        self.note(if self.running(id).is_some() { "running member expires" } else { "expiry" });
        self.propose_change(leader.id, &MemberChange::Remove { id })
    }

    fn begin_checkpoint(&mut self, leader: &Status) -> Result<(), Violation> {
        let id = leader.id;
        if self.applied(id).is_none_or(|applied| applied.0 == 0) || !self.database().is_due(id) {
            return Ok(());
        }
        let read = self.read(id, |it| Ok((it.machine.applied(), it.machine.records()?)))?;
        let Some((marker, records)) = read else { return Ok(()) };
        let (name, position) = (CheckpointId(self.events), marker.position);
        let stored = Stored { marker, records, prefix: self.histories.held(id) };
        self.database().checkpoints.insert(name, stored);
        self.database().storing.insert(id);
        let fence = Fence { cluster: CLUSTER, term: leader.term, leader: id };
        let checkpoint = Checkpoint { id: name, position, pieces: 1, bytes: PIECE.len() as u64 };
        self.send_to_journal(id, JournalCall::Store(StoreStep::Piece, fence, checkpoint));
        Ok(())
    }

    /// A call for a checkpoint reaches the journal. The next one follows if this one is done.
    pub(super) fn store(&mut self, step: StoreStep, fence: Fence, checkpoint: Checkpoint) {
        let (now, id) = (self.now, fence.leader);
        let mut connection = self.database().connection(now, id);
        let (result, next) = match step {
            StoreStep::Piece => {
                let result = connection.put_piece(checkpoint.id, 0, PIECE);
                (result.map_err(journal::Error::from), Some(StoreStep::Checkpoint))
            }
            StoreStep::Checkpoint => {
                (connection.put_checkpoint(fence, checkpoint).map(drop), Some(StoreStep::Trim))
            }
            StoreStep::Trim => (connection.trim(fence).map(drop), None),
        };
        self.log.add(now, || format!("{step:?} of {checkpoint:?} by {id} ends with {result:?}"));
        if result.is_ok() && next.is_none() {
            self.note("journal trimmed");
        }
        match next.filter(|_| result.is_ok() && self.running(id).is_some()) {
            Some(next) => self.send_to_journal(id, JournalCall::Store(next, fence, checkpoint)),
            None => _ = self.database().storing.remove(&id),
        }
    }
}
