//! Simulates the transport for `upkeep`, the members' background maintenance: peer RPCs, the
//! transfer of repair copies, and connection status.
//!
//! As the `Transport` trait requires, each call has exactly one result, at the latest after the
//! timeout. A peer may have executed a request whose response is lost.

use std::sync::Arc;

use bytes::Bytes;
use state::{Published, StateExport};
use transport::CallError;
use units::NodeId;
use upkeep::peer_rpc::{PeerRequest, PeerResponse};
use upkeep::{Event, OfflineRepair, PeerRequestId, ReceivedCopy, TaskError, TaskId, TaskOutput};

use super::pending::{CallOrigin, PeerCall, TaskResult};
use super::{World, WorldEvent};
use crate::checks::Violation;
use crate::checks::upkeep::StateMatch;
use crate::store::{Records, collect_records, config, load};

impl World {
    pub(super) fn send_peer_request(
        &mut self,
        (id, task): (NodeId, TaskId),
        to: NodeId,
        request: PeerRequest,
    ) {
        let call = PeerCall::Request(request.into_wire());
        self.send_call((id, task), to, call, CallError::TimedOut.into());
    }

    pub(super) fn send_copy(
        &mut self,
        (id, task): (NodeId, TaskId),
        to: NodeId,
        header: Bytes,
        state: &Arc<Published>,
    ) -> Result<(), Violation> {
        let Some(records) =
            self.read_member(id, |_| collect_records(&mut StateExport::new(state)))?
        else {
            return Ok(());
        };
        // A transport sends each peer one snapshot at a time.
        let is_busy = self.queue.values().any(|event| {
            matches!(event, WorldEvent::SnapshotArrives { from, to: peer, is_reported: true, .. }
                if (from.0, *peer) == (id, to))
        });
        if is_busy || self.network.breaks_transfer() {
            self.count("copy cut off");
            let delay = self.network.delay();
            self.finish_after(id, task, delay, Err(TaskError::NotArrived));
        } else {
            self.send_call(
                (id, task),
                to,
                PeerCall::Copy { header, records },
                TaskError::NotArrived,
            );
        }
        Ok(())
    }

    /// Sends a call. Its task fails with `timeout_error` if no other result arrives in time.
    fn send_call(
        &mut self,
        (id, task): (NodeId, TaskId),
        to: NodeId,
        call: PeerCall,
        timeout_error: TaskError,
    ) {
        if !self.is_connected(id, to) && self.network.reports_loss() {
            let delay = self.network.delay();
            return self.finish_after(id, task, delay, Err(CallError::Unreachable.into()));
        }
        self.finish_after(id, task, self.upkeep().request_timeout, Err(timeout_error));
        let from = CallOrigin { node: id, incarnation: self.members[&id].incarnation, task };
        if let Some(delay) = self.network.transmit(self.now, (id, to)) {
            self.schedule_after(delay, WorldEvent::Call { from, to, call });
        }
    }

    pub(super) fn on_call(
        &mut self,
        from: CallOrigin,
        to: NodeId,
        call: PeerCall,
    ) -> Result<(), Violation> {
        if !self.members[&to].is_up() {
            self.reply(to, from, Err(CallError::Unreachable.into()));
            return Ok(());
        }
        let request = match call {
            PeerCall::Copy { header, records } => {
                let result = self.receive_copy((from.node, header), to, records)?;
                self.reply(to, from, result);
                return Ok(());
            }
            PeerCall::Request(bytes) => {
                PeerRequest::from_wire(&bytes).expect("members know all questions")
            }
        };
        if self.members[&to].offline.is_some() {
            self.reply(to, from, round_trip(OfflineRepair::respond(request)));
            return self.with_offline_repair(to, |repair, now| repair.peer_seen(now, from.node));
        }
        // In a real member, `host` serves hash requests, not `upkeep`.
        let is_like_etcd = self.members[&to].acts_as_etcd && request != PeerRequest::Version(());
        if is_like_etcd || matches!(request, PeerRequest::Hash(_)) {
            let response = self.respond_like_etcd(to, request)?;
            self.reply(to, from, round_trip(response));
            return Ok(());
        }
        let id = PeerRequestId(self.events);
        self.tasks_of(to).peer_requests.insert(id, from);
        self.send_to_upkeep(to, Event::PeerRequest { id, request })
    }

    /// Sends a member's response to a peer RPC, or to an operator's request.
    pub(super) fn respond(
        &mut self,
        id: NodeId,
        request: PeerRequestId,
        response: Option<PeerResponse>,
    ) {
        if self.tasks_of(id).operator_requests.remove(&request) {
            return self.on_operator_response(id, response.as_ref());
        }
        let caller = self.tasks_of(id).peer_requests.remove(&request);
        self.reply(id, caller.expect("a question is answered once"), round_trip(response));
    }

    fn reply(&mut self, id: NodeId, to: CallOrigin, result: TaskResult) {
        let delay = self.network.transmit(self.now, (id, to.node));
        if let Some(delay) = delay
            && self.members[&to.node].incarnation == to.incarnation
        {
            self.finish_after(to.node, to.task, delay, result);
        }
    }

    /// Stores a repair copy in a second engine, if the member is waiting for it. Returns the
    /// sender's result.
    fn receive_copy(
        &mut self,
        (from, header): (NodeId, Bytes),
        id: NodeId,
        records: Records,
    ) -> Result<TaskResult, Violation> {
        // A repair cannot distinguish a copy that differs only in unhashed history from a correct
        // one, so drop it. The next attempt may choose another sender.
        let is_undetectable = self.upkeep_checks.has_suspects
            && self.upkeep_checks.compare_records(&self.checks, &records)
                == StateMatch::HistoryDiffers;
        let is_awaited = |it: &mut (_, _, _)| (it.1, &it.2) == (from, &header) && !is_undetectable;
        let Some((task, ..)) = self.tasks_of(id).receiving.take_if(is_awaited) else {
            return Ok(Err(TaskError::NotArrived));
        };
        if self.members[&id].disk.is_full() {
            self.finish_after_work(id, task, Err(TaskError::NoRoom));
            return Ok(Err(TaskError::NotArrived));
        }
        let records = self.corrupt_copy(records);
        let unreadable =
            |reason: String| Violation(format!("the copy of {from} is unreadable: {reason}"));
        let machine = load(&records, config(id, &self.parameters));
        let machine = machine.map_err(|halt| unreadable(halt.to_string()))?;
        let copy =
            ReceivedCopy::of(machine.published()).map_err(|it| unreadable(it.to_string()))?;
        if let Some(upkeep) = self.members[&id].running.as_ref().and_then(|it| it.upkeep.as_ref()) {
            upkeep.copy.replace(Some(machine));
        }
        self.tasks_of(id).copy = Some((records, copy.clone()));
        self.count("copy stored");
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
            let is_connected = self.is_connected(id, peer);
            let now = self.members[&id].clock.read(self.now);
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
            && self.network.is_link_up(id, peer)
            && self.network.is_link_up(peer, id)
    }
}

/// Encodes and decodes a response, as a real transport would, and returns it as a task result.
fn round_trip(response: Option<PeerResponse>) -> TaskResult {
    let bytes = response.ok_or(CallError::NoAnswer)?.into_wire();
    PeerResponse::from_wire(&bytes).map(TaskOutput::Response).ok_or(TaskError::UnexpectedAnswer)
}
