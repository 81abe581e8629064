//! A mock consensus implementation, controlled by the golden scripts.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus::{
    Body, Change, Consensus, Effect, FailoverTiming, Marker, Message, ReadTicket, Refused, Role,
    Status, WriteTicket,
};
use parking_lot::Mutex;
use units::{ConfChangeKind, ConfState, Entry, EntryKind, Index, NodeId, Position, Term, Time};

/// The state that the script driver and the mock share.
pub(crate) struct MockState {
    /// The calls since the last poll, one line each.
    pub(crate) calls: Vec<String>,
    /// The effects that the mock emits next.
    pub(crate) effects: VecDeque<Effect>,
    /// The result of every request.
    pub(crate) result: Result<(), Refused>,
    /// The mock rejects a batch with more commands than this.
    pub(crate) commands_max: usize,
    /// The status that the mock reports.
    pub(crate) status: Status,
    /// The last index delivered for applying.
    pub(crate) delivered: Index,
    /// The timing that the mock reports.
    pub(crate) timing: Option<FailoverTiming>,
}

/// The mock, as a handle to the state that a script controls.
pub(crate) struct MockConsensus(pub(crate) Arc<Mutex<MockState>>);

impl MockConsensus {
    /// Creates member `id`, which has applied all entries up to the marker.
    pub(crate) fn new(id: NodeId, applied: &Marker) -> Self {
        let status = Status {
            id,
            term: Term(1),
            vote: None,
            leader: None,
            role: Role::Follower,
            commit: applied.position.index,
            applied: applied.position.index,
            last: Position::default(),
            persisted: Index(0),
            conf_state: applied.conf_state.clone(),
            transferee: None,
            peers: Vec::new(),
        };
        Self(Arc::new(Mutex::new(MockState {
            calls: Vec::new(),
            effects: VecDeque::new(),
            result: Ok(()),
            commands_max: usize::MAX,
            delivered: status.applied,
            timing: None,
            status,
        })))
    }

    fn record_call(&self, line: String) {
        self.0.lock().calls.push(line);
    }

    fn record_request(&self, line: String) -> Result<(), Refused> {
        let mut script = self.0.lock();
        let result = script.result;
        script.calls.push(match result {
            Ok(()) => line,
            Err(why) => format!("{line} → {why:?}"),
        });
        result
    }
}

impl Consensus for MockConsensus {
    fn step(&mut self, _: Time, message: Message) {
        self.record_call(format!("step {message:?}"));
    }

    fn propose(&mut self, _: Time, commands: Vec<Bytes>) -> Result<(), Refused> {
        let name = |command: &Bytes| command[..command.len().min(8)].escape_ascii().to_string();
        let names: Vec<_> = commands.iter().map(name).collect();
        let line = match &*names {
            [first, .., last] if names.len() > 4 => {
                format!("propose {first} to {last} ({})", names.len())
            }
            names => format!("propose {}", names.join(" ")),
        };
        if commands.len() > self.0.lock().commands_max {
            self.record_call(format!("{line} → {:?}", Refused::TooMuchUncommitted));
            return Err(Refused::TooMuchUncommitted);
        }
        self.record_request(line)
    }

    fn propose_change(&mut self, _: Time, kind: EntryKind, data: Bytes) -> Result<(), Refused> {
        let change = node::decode_change(kind, &data).expect("the node encodes changes");
        self.record_request(format!("propose_change {}", show(&change)))
    }

    fn apply_change(&mut self, _: Time, change: &Change) -> ConfState {
        self.record_call(format!("apply_change {}", show(change)));
        let mut script = self.0.lock();
        let conf_state = &mut script.status.conf_state;
        for step in &change.steps {
            conf_state.voters.retain(|voter| *voter != step.node);
            conf_state.learners.retain(|learner| *learner != step.node);
            match step.kind {
                ConfChangeKind::AddNode | ConfChangeKind::UpdateNode => {
                    conf_state.voters.push(step.node);
                }
                ConfChangeKind::AddLearnerNode => conf_state.learners.push(step.node),
                ConfChangeKind::RemoveNode => {}
            }
            conf_state.voters.sort();
            conf_state.learners.sort();
        }
        conf_state.clone()
    }

    fn read_index(&mut self, _: Time, ticket: ReadTicket) -> Result<(), Refused> {
        self.record_request(format!("read_index q{}", ticket.0))
    }

    fn transfer(&mut self, _: Time, to: NodeId) -> Result<(), Refused> {
        self.record_request(format!("transfer to {to}"))
    }

    fn persisted(&mut self, _: Time, ticket: WriteTicket) {
        self.record_call(format!("persisted w{}", ticket.0));
    }

    fn entries_read(&mut self, _: Time, first: Index, entries: Vec<Entry>) {
        self.record_call(format!("entries_read {first} ({})", entries.len()));
    }

    fn applied(&mut self, _: Time, index: Index) {
        self.record_call(format!("applied {index}"));
        let mut script = self.0.lock();
        script.status.applied = index;
        script.status.commit = script.status.commit.max(index);
    }

    fn trimmed(&mut self, marker: &Marker) {
        self.record_call(format!("trimmed {}", marker.position.index));
    }

    fn snapshot_started(&mut self, to: NodeId, marker: &Marker) {
        self.record_call(format!("snapshot_started to {to} at {}", marker.position.index));
        let mut script = self.0.lock();
        let Status { id: from, term, leader, .. } = script.status;
        if leader == Some(from) {
            let body = Body::Snapshot { marker: marker.clone() };
            let message = Message { from, to, term: Some(term), body };
            script.effects.push_back(Effect::Send(message));
        }
    }

    fn snapshot_ended(&mut self, _: Time, to: NodeId, arrived: bool) {
        self.record_call(format!("snapshot_ended to {to} arrived={arrived}"));
    }

    fn snapshot_installed(&mut self, _: Time, marker: &Marker) {
        self.record_call(format!("snapshot_installed {}", marker.position.index));
        let mut script = self.0.lock();
        script.status.applied = marker.position.index;
        script.status.commit = marker.position.index;
        script.delivered = marker.position.index;
        script.status.conf_state = marker.conf_state.clone();
    }

    fn unreachable(&mut self, peer: NodeId) {
        self.record_call(format!("unreachable {peer}"));
    }

    fn hasten_election(&mut self, _: Time, by: Duration) {
        self.record_call(format!("hasten_election by {by:?}"));
    }

    /// Reports an expired deadline whenever the script has queued effects.
    fn deadline(&self) -> Option<Time> {
        (!self.0.lock().effects.is_empty()).then_some(Time::ZERO)
    }

    fn handle_timeout(&mut self, _: Time) {}

    fn poll(&mut self) -> Option<Effect> {
        self.0.lock().effects.pop_front()
    }

    fn status(&self) -> Status {
        self.0.lock().status.clone()
    }

    fn failover_timing(&self) -> Option<FailoverTiming> {
        self.0.lock().timing
    }
}

fn show(change: &Change) -> String {
    if change.steps.is_empty() {
        return "nothing".into();
    }
    let steps: Vec<_> =
        change.steps.iter().map(|step| format!("{:?} {}", step.kind, step.node)).collect();
    steps.join(", ")
}
