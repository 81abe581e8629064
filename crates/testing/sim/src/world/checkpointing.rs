//! Simulates checkpoints for members whose log is in a journal. The leader stores a copy of its
//! state there, so that old entries can be trimmed. This file executes the effects of the
//! [`CheckpointScheduler`] state machine, as `host` does in production.

use std::ops::RangeInclusive;
use std::time::Duration;

use journal::{Checkpoint, CheckpointId, Fence, Journal};
use lifecycle::checkpoints::{CheckpointObservation, CheckpointScheduler, Effect, Event};
use units::NodeId;

use super::database::{JournalCall, StoreCall, StoredCheckpoint};
use super::{MemberEvent, World};
use crate::checks::{Violation, ensure};
use crate::consensus_kind::CLUSTER;
use crate::member::running::RunningMember;

/// How long a member waits for an append, or for a comparison of its data with that of its peers.
const WAIT: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_millis(600);

/// The state machine's delays are multiples of this. A run is too short for the production value.
const TIMEOUT: Duration = Duration::from_millis(200);

/// The probability that a comparison confirms the leader's data, in thousandths.
const CONFIRMED_PERMILLE: u64 = 850;

/// The only chunk of each checkpoint. It is a placeholder; the simulation stores the real records
/// separately.
const CHUNK: &[u8] = b"records";

impl World {
    pub(super) fn start_checkpointing(&mut self, id: NodeId) -> Result<(), Violation> {
        if self.database().parameters.checkpoint_permille == 0 {
            return Ok(());
        }
        self.member(id).checkpointing = Some(CheckpointScheduler::new(0, TIMEOUT));
        self.step_checkpointing(id, Event::Done)
    }

    /// Passes an event to a running member's checkpointing state machine, and starts its next
    /// effect.
    pub(super) fn step_checkpointing(&mut self, id: NodeId, event: Event) -> Result<(), Violation> {
        let machine = self.member(id).checkpointing.as_mut().expect("the member has started");
        let call = match machine.next(event) {
            Effect::Observe => return self.observe_for_checkpoint(id),
            Effect::Report(..) => {
                self.count("journal trimmed");
                return self.step_checkpointing(id, Event::Done);
            }
            Effect::Store(_) => match self.capture_checkpoint(id)? {
                Some(checkpoint) => StoreCall::Chunk(checkpoint),
                None => return Ok(()),
            },
            Effect::Commit(fence, checkpoint) => {
                let is_confirmed = self.database().confirmed.remove(&id);
                ensure!(is_confirmed, "{id} commits a checkpoint that no comparison has confirmed");
                self.database().committed.insert(id, checkpoint);
                StoreCall::Commit(fence, checkpoint)
            }
            Effect::Trim(fence) => self.check_trim(id).map(|()| StoreCall::Trim(fence))?,
            effect => {
                let delay = if let Effect::Pause(span) = effect { span..=span } else { WAIT };
                self.schedule_for(id, delay, MemberEvent::CheckpointWait(effect));
                return Ok(());
            }
        };
        self.send_to_journal(id, JournalCall::Store(call));
        Ok(())
    }

    /// Completes an effect that only takes time.
    pub(super) fn finish_checkpoint_wait(
        &mut self,
        id: NodeId,
        effect: Effect,
    ) -> Result<(), Violation> {
        let leader_term = self.members[&id].running.as_ref().and_then(RunningMember::leader_term);
        let database = self.database();
        let event = match (effect, leader_term) {
            (Effect::AwaitAppend, Some(term))
                if database.random.permille(database.parameters.checkpoint_permille) =>
            {
                database.committed.remove(&id);
                Event::Appended(Fence { cluster: CLUSTER, term, leader: id })
            }
            (Effect::Verify, _) if database.random.permille(CONFIRMED_PERMILLE) => {
                database.confirmed.insert(id);
                Event::Verified
            }
            _ => Event::Done,
        };
        self.step_checkpointing(id, event)
    }

    /// Executes a checkpoint call that has reached the journal.
    pub(super) fn execute_store_call(&mut self, id: NodeId, call: StoreCall) {
        let now = self.now;
        let mut connection = self.database().connection(now, id);
        let event = match call {
            StoreCall::Chunk(checkpoint) => {
                let stored = connection.put_piece(checkpoint.id, 0, CHUNK);
                Event::Stored(stored.map(|()| checkpoint).map_err(journal::Error::from))
            }
            StoreCall::Commit(fence, stored) => {
                Event::Written(connection.put_checkpoint(fence, stored))
            }
            StoreCall::Trim(fence) => Event::Written(connection.trim(fence)),
        };
        self.log.add(now, || format!("{call:?} of {id} ends with {event:?}"));
        let delay = self.database().delay();
        self.schedule_for(id, delay..=delay, MemberEvent::CheckpointCall(Box::new(event)));
    }

    /// Reports the member's state to the state machine. All sizes are 0, so that a checkpoint is
    /// always due, and a trim always waits for lagging members.
    fn observe_for_checkpoint(&mut self, id: NodeId) -> Result<(), Violation> {
        let member = &self.members[&id];
        let state = self.published_at(id).expect("it runs");
        let status =
            member.running.as_ref().and_then(RunningMember::status).expect("its node is idle");
        let mut observation = CheckpointObservation::of(self.now, &status, &state, 0);
        observation.state.bytes = 0;
        self.step_checkpointing(id, Event::Observed(observation))
    }

    /// Captures the member's state as a checkpoint. Returns `None` if the member stopped while its
    /// state was read.
    fn capture_checkpoint(&mut self, id: NodeId) -> Result<Option<Checkpoint>, Violation> {
        let read = self.read_member(id, |it| Ok((it.store.applied(), it.store.records()?)))?;
        let Some((marker, records)) = read else { return Ok(None) };
        let name = CheckpointId(self.events);
        let position = marker.position;
        let stored = StoredCheckpoint { marker, records, prefix: self.histories.applied_by(id) };
        self.database().checkpoints.insert(name, stored);
        self.database().confirmed.remove(&id);
        Ok(Some(Checkpoint { id: name, position, pieces: 1, bytes: CHUNK.len() as u64 }))
    }

    /// Checks that no active peer of the leader still needs the entries before the new checkpoint.
    fn check_trim(&mut self, id: NodeId) -> Result<(), Violation> {
        let Some(checkpoint) = self.database().committed.remove(&id) else { return Ok(()) };
        let status = self.members[&id].running.as_ref().and_then(RunningMember::status);
        for peer in status.iter().flat_map(|status| &status.peers).filter(|peer| peer.active) {
            let reader = peer.id;
            let index = checkpoint.position.index;
            ensure!(
                peer.matched >= index,
                "{id} trims up to {index}, but {reader} reads before it"
            );
        }
        Ok(())
    }
}
