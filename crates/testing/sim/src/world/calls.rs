//! What a transport does for upkeep: questions, the copies of repairs, and connections.
//!
//! As the transport's contract says, each call has exactly one result, at the latest after the
//! timeout. A peer may have acted on a question whose answer is lost.

use std::sync::Arc;

use bytes::Bytes;
use state::{Published, StateExport};
use transport::CallError;
use units::NodeId;
use upkeep::peer_rpc::{PeerRequest, PeerResponse};
use upkeep::{Event, OfflineRepair, PeerRequestId, ReceivedCopy, TaskError, TaskId, TaskOutput};

use super::pending::{Call, Caller, TaskResult};
use super::{World, WorldEvent};
use crate::checks::Violation;
use crate::checks::upkeep::Likeness;
use crate::machine::{Records, config, gather, load};

impl World {
    pub(super) fn ask_peer(
        &mut self,
        (id, task): (NodeId, TaskId),
        to: NodeId,
        question: PeerRequest,
    ) {
        let call = Call::Question(question.into_wire());
        self.call((id, task), to, call, CallError::TimedOut.into());
    }

    pub(super) fn send_copy(
        &mut self,
        (id, task): (NodeId, TaskId),
        to: NodeId,
        header: Bytes,
        state: &Arc<Published>,
    ) -> Result<(), Violation> {
        let Some(records) = self.read(id, |_| gather(&mut StateExport::new(state)))? else {
            return Ok(());
        };
        // A transport sends each peer one snapshot at a time.
        let is_busy = self.queue.values().any(|event| {
            matches!(event, WorldEvent::SnapshotArrives { from, to: peer, heard: true, .. }
                if (from.0, *peer) == (id, to))
        });
        if is_busy || self.network.cuts_off() {
            self.note("copy cut off");
            let delay = self.network.delay();
            self.finish_after(id, task, delay, Err(TaskError::NotArrived));
        } else {
            self.call((id, task), to, Call::Copy { header, records }, TaskError::NotArrived);
        }
        Ok(())
    }

    /// Sends a call. Its task ends with `lost` if no other result arrives in time.
    fn call(&mut self, (id, task): (NodeId, TaskId), to: NodeId, call: Call, lost: TaskError) {
        if !self.is_connected(id, to) && self.network.reports_loss() {
            let delay = self.network.delay();
            return self.finish_after(id, task, delay, Err(CallError::Unreachable.into()));
        }
        self.finish_after(id, task, self.upkeep().request_timeout, Err(lost));
        let from = Caller { node: id, incarnation: self.members[&id].incarnation, task };
        if let Some(delay) = self.network.carry(self.now, (id, to)) {
            self.after(delay, WorldEvent::Call { from, to, call });
        }
    }

    pub(super) fn call_arrives(
        &mut self,
        from: Caller,
        to: NodeId,
        call: Call,
    ) -> Result<(), Violation> {
        if !self.members[&to].is_up() {
            self.reply(to, from, Err(CallError::Unreachable.into()));
            return Ok(());
        }
        let question = match call {
            Call::Copy { header, records } => {
                let result = self.receive_copy((from.node, header), to, records)?;
                self.reply(to, from, result);
                return Ok(());
            }
            Call::Question(bytes) => {
                PeerRequest::from_wire(&bytes).expect("members know all questions")
            }
        };
        if self.members[&to].offline.is_some() {
            self.reply(to, from, encoded(OfflineRepair::respond(question)));
            return self.with_offline(to, |repair, now| repair.peer_seen(now, from.node));
        }
        // In a real member, `host` answers the question for a hash.
        let is_like_etcd =
            self.members[&to].answers_like_etcd && question != PeerRequest::Version(());
        if is_like_etcd || matches!(question, PeerRequest::Hash(_)) {
            let answer = self.answer_like_etcd(to, question)?;
            self.reply(to, from, encoded(answer));
            return Ok(());
        }
        let id = PeerRequestId(self.events);
        self.tasks_of(to).questions.insert(id, from);
        self.send_to_upkeep(to, Event::PeerRequest { id, request: question })
    }

    /// A member answers a question.
    pub(super) fn answer(
        &mut self,
        id: NodeId,
        question: PeerRequestId,
        answer: Option<PeerResponse>,
    ) {
        if self.tasks_of(id).migrations.remove(&question) {
            return self.migration_ended(id, answer.as_ref());
        }
        let caller = self.tasks_of(id).questions.remove(&question);
        self.reply(id, caller.expect("a question is answered once"), encoded(answer));
    }

    fn reply(&mut self, id: NodeId, to: Caller, result: TaskResult) {
        let delay = self.network.carry(self.now, (id, to.node));
        if let Some(delay) = delay
            && self.members[&to.node].incarnation == to.incarnation
        {
            self.finish_after(to.node, to.task, delay, result);
        }
    }

    /// Stores a copy in a second engine, if the member waits for it. Returns the sender's result.
    fn receive_copy(
        &mut self,
        (from, header): (NodeId, Bytes),
        id: NodeId,
        records: Records,
    ) -> Result<TaskResult, Violation> {
        // A repair cannot tell such a copy from the right one. The next attempt may choose another
        // sender.
        let is_deceptive = self.upkeep_checks.has_suspects
            && self.upkeep_checks.likeness_of(&self.checks, &records) == Likeness::OtherHistory;
        let is_awaited = |it: &mut (_, _, _)| (it.1, &it.2) == (from, &header) && !is_deceptive;
        let Some((task, ..)) = self.tasks_of(id).receiving.take_if(is_awaited) else {
            return Ok(Err(TaskError::NotArrived));
        };
        if self.members[&id].disk.is_full() {
            self.finish_after_work(id, task, Err(TaskError::NoRoom));
            return Ok(Err(TaskError::NotArrived));
        }
        let records = self.rot_copy(records);
        let unreadable =
            |why: String| Violation(format!("the copy of {from} is unreadable: {why}"));
        let machine = load(&records, config(id, &self.parameters));
        let machine = machine.map_err(|halt| unreadable(halt.to_string()))?;
        let copy =
            ReceivedCopy::of(machine.published()).map_err(|it| unreadable(it.to_string()))?;
        if let Some(upkeep) = self.members[&id].running.as_ref().and_then(|it| it.upkeep.as_ref()) {
            upkeep.copy.replace(Some(machine));
        }
        self.tasks_of(id).copy = Some((records, copy.clone()));
        self.note("copy stored");
        self.finish_after_work(id, task, Ok(TaskOutput::Copy(copy)));
        Ok(Ok(TaskOutput::Done))
    }

    /// Reports to all members which of their connections have changed.
    pub(crate) fn update_connections(&mut self) -> Result<(), Violation> {
        if self.parameters.upkeep.is_none() {
            return Ok(());
        }
        let ids: Vec<NodeId> = self.members.keys().copied().collect();
        for (id, peer) in ids.iter().flat_map(|id| ids.iter().map(move |peer| (*id, *peer))) {
            if id == peer || self.running(id).is_none() {
                continue;
            }
            let (is_connected, now) =
                (self.is_connected(id, peer), self.members[&id].clock.says(self.now));
            let known = &mut self.tasks_of(id).connected;
            if if is_connected { known.insert(peer) } else { known.remove(&peer) } {
                let since = is_connected.then_some(now);
                self.send_to_upkeep(id, Event::Connection { peer, since })?;
            }
        }
        Ok(())
    }

    pub(crate) fn is_connected(&self, id: NodeId, peer: NodeId) -> bool {
        self.members[&peer].is_up()
            && self.network.carries(id, peer)
            && self.network.carries(peer, id)
    }
}

/// The result of a question, after the answer has been encoded and decoded.
fn encoded(answer: Option<PeerResponse>) -> TaskResult {
    let bytes = answer.ok_or(CallError::NoAnswer)?.into_wire();
    PeerResponse::from_wire(&bytes).map(TaskOutput::Response).ok_or(TaskError::UnexpectedAnswer)
}
