//! Sends the requests of clients, and handles answers and timeouts.

use std::time::Duration;

use node::{Event, NodeRejection, ProposalPriority, Ticket};
use proto::etcdserverpb::RequestHeader;
use state::Completion;
use state::auth::Caller;
use units::{Index, NodeId, Revision};

use super::commands::RequestGenerator;
use super::users::ADMINISTRATOR;
use super::{ClientRequest, Query, Waiting};
use crate::checks::Violation;
use crate::checks::answers::Read;
use crate::checks::history::ReadPoint;
use crate::checks::order::Seen;
use crate::world::{World, WorldEvent};

impl World {
    /// A client sends its next request, or repeats one that got no answer.
    pub(crate) fn ask(&mut self, client: usize) -> Result<(), Violation> {
        if self.quiet || self.clients.waits(client).is_some() {
            return Ok(());
        }
        // With a journal, a member may not know that it has expired, and still has clients.
        let known = if self.database.is_some() { self.ids() } else { self.newest().voters };
        let running: Vec<NodeId> = known.into_iter().filter(|id| self.serves(*id)).collect();
        let (keys, floor) = (self.clients.keys, self.clients.history.floor());
        let only_reads = self.parameters.readers && client % 2 == 1;
        let session = &mut self.clients.sessions[client];
        if running.is_empty() {
            return self.next_request(client);
        }
        let node = *session.random.pick(&running);
        let again = session.again.take();
        if again.is_some() {
            self.checks.tally.note("request asked again");
        }
        let random = &mut session.random;
        let (revision, is_administrator) = (floor.revision.0, client == ADMINISTRATOR);
        // The administrator waits until all members support commands about users.
        let can_change = !is_administrator || self.checks.model.supports_users();
        let changes_users = self.parameters.users && !only_reads && can_change;
        let users = changes_users.then(|| self.checks.model.users());
        let reverses = !self.parameters.users;
        let mut generator = RequestGenerator {
            random,
            keys,
            revision,
            only_reads,
            users,
            is_administrator,
            reverses,
        };
        let wanted = again.unwrap_or_else(|| generator.wants());
        let is_forwarded = self.parameters.failover.renews_at_leader
            && matches!(wanted, ClientRequest::KeepAlive(_));
        let leader = self.leader(&running).filter(|_| is_forwarded);
        self.request(client, leader.unwrap_or(node), wanted)
    }

    /// A client sends this request to this member.
    pub(crate) fn request(
        &mut self,
        client: usize,
        node: NodeId,
        wanted: ClientRequest,
    ) -> Result<(), Violation> {
        let floor = self.clients.history.floor();
        let ticket = self.clients.ticket();
        let waiting = Waiting { client, node, floor, wanted: wanted.clone(), since: self.now };
        self.clients.waiting.insert(ticket, waiting);
        self.clients.calls.called(ticket, &wanted);
        self.log.add(self.now, || format!("client {client} asks {node} as {ticket:?}: {wanted:?}"));
        self.after(self.parameters.patience, WorldEvent::ClientTimeout { ticket });
        self.submit(ticket, (client, node), wanted)
    }

    fn submit(
        &mut self,
        ticket: Ticket,
        (client, node): (usize, NodeId),
        wanted: ClientRequest,
    ) -> Result<(), Violation> {
        match wanted {
            // A member proposes a command only if it knows that all members support it.
            ClientRequest::Write(command) if !self.may_propose(node, &command) => {
                self.note("command above the level refused");
                self.is_refused(ticket)
            }
            ClientRequest::Write(mut command) => {
                let Caller { user, revision } = self.identify(client, node);
                command.header = Some(RequestHeader {
                    id: ticket.0,
                    username: user.into(),
                    auth_revision: revision,
                });
                let command = self.encode(node, &command);
                let urgency = ProposalPriority::Normal;
                self.send_to_node(
                    node,
                    Event::Propose { ticket, command, priority: urgency, required_term: None },
                )
            }
            ClientRequest::Read(_) => self.send_to_node(node, Event::Read { ticket }),
            // These requests need no agreement. A paused member answers them after its pause.
            ClientRequest::Hash(_) | ClientRequest::KeepAlive(_) | ClientRequest::ReadOld(_) => {
                let delay = self.network.delay();
                self.after(delay, WorldEvent::Local { node, ticket });
                Ok(())
            }
        }
    }

    /// A member answers a request from its own state.
    pub(crate) fn answer_locally(&mut self, node: NodeId, ticket: Ticket) -> Result<(), Violation> {
        let Some(waiting) = self.clients.waiting.get(&ticket) else { return Ok(()) };
        if self.running(node).is_none() {
            return Ok(());
        }
        let (client, floor, wanted) = (waiting.client, waiting.floor, waiting.wanted.clone());
        let caller = self.identify(client, node);
        match wanted {
            ClientRequest::KeepAlive(lease) => return self.renew(ticket, node, (caller, lease)),
            ClientRequest::Hash(revision) => {
                self.with_member(node, |running, checks| {
                    let published = running.machine.published();
                    let hashed = state::read::hash_kv(&published, Revision(revision));
                    if let Ok(hashed) = crate::stop::fault(hashed)? {
                        checks.hash(node, &hashed)?;
                    }
                    Ok(())
                })?;
            }
            ClientRequest::Read(query) => {
                self.look((ticket, caller), node, &query, Some(floor.index))?;
            }
            // The answer may be as old as the member's state, and so may the permission.
            ClientRequest::ReadOld(query) => self.look((ticket, caller), node, &query, None)?,
            ClientRequest::Write(_) => unreachable!("a write is answered when it is applied"),
        }
        self.is_answered(ticket)
    }

    /// Reads a member's state, and compares the result with that of the model. If the answer must
    /// not be older than an entry, `since` is that entry.
    fn look(
        &mut self,
        (ticket, caller): (Ticket, Caller<'_>),
        node: NodeId,
        query: &Query,
        since: Option<Index>,
    ) -> Result<(), Violation> {
        let mut seen = None;
        self.with_member(node, |running, checks| {
            let found = running.machine.read(query, caller)?;
            let (index, at) = (running.machine.index(), running.machine.at());
            checks.read(node, Read { query, caller, index, at }, &found)?;
            if let Ok(answer) = &found {
                checks.was_readable(caller.user, answer, since.unwrap_or(index))?;
            }
            seen = Some((Seen::of_read(&found), found.err()));
            Ok(())
        })?;
        if let Some((seen, refusal)) = seen {
            self.clients.calls.returned(ticket, seen);
            if let Some(refusal) = refusal {
                self.note_refusal(refusal);
            }
        }
        Ok(())
    }

    /// Passes a keep-alive to the member's state machine, if the caller has permission for it. The
    /// answer follows when the state machine's thread has handled the request.
    fn renew(
        &mut self,
        ticket: Ticket,
        node: NodeId,
        (caller, lease): (Caller<'_>, i64),
    ) -> Result<(), Violation> {
        let mut refusal = None;
        self.with_member(node, |running, checks| {
            let permitted = running.machine.may_renew(caller, lease)?;
            checks.renewal(node, (caller, lease), (running.machine.index(), &permitted))?;
            match permitted {
                Ok(()) => running.keep_alive(ticket, lease),
                Err(refused) => refusal = Some(refused),
            }
            Ok(())
        })?;
        let Some(refusal) = refusal else { return Ok(()) };
        self.note_refusal(refusal);
        self.is_answered(ticket)
    }

    /// A member has applied a command. Answers the client that waits for this.
    pub(crate) fn was_applied(
        &mut self,
        node: NodeId,
        completion: &Completion,
    ) -> Result<(), Violation> {
        let ticket = Ticket(completion.request);
        let Some(waiting) = self.clients.waiting.get(&ticket).filter(|it| it.node == node) else {
            return Ok(());
        };
        self.checks.request_answered(completion.request, completion.index)?;
        let at = self.checks.model.at(completion.index).expect("the model has applied the entry");
        let told = ReadPoint { index: completion.index, revision: Revision(at.newest) };
        let in_time = self.clients.history.wrote(waiting.floor, told);
        self.checks.by_model(in_time)?;
        self.clients.calls.returned(ticket, Seen::of_write(&completion.result));
        if let Err(refusal) = &completion.result {
            self.note_refusal(*refusal);
        }
        self.is_answered(ticket)
    }

    /// A linearizable read can be answered from the member's current state.
    pub(crate) fn may_read(
        &mut self,
        node: NodeId,
        ticket: Ticket,
        released: ReadPoint,
    ) -> Result<(), Violation> {
        let Some(waiting) = self.clients.waiting.get(&ticket) else { return Ok(()) };
        let Some(running) = self.members[&node].running.as_ref() else { return Ok(()) };
        // The state must have been new enough when the read was released, not only when it is read.
        for told in [released, running.machine.read_point()] {
            let in_time = self.clients.history.read(waiting.floor, told);
            self.checks.by_model(in_time)?;
        }
        self.answer_locally(node, ticket)
    }

    /// A node has refused a request.
    pub(crate) fn node_refuses(
        &mut self,
        ticket: Ticket,
        why: NodeRejection,
    ) -> Result<(), Violation> {
        self.log.add(self.now, || format!("{ticket:?} is refused: {why}"));
        if why == NodeRejection::OutcomeUnknown {
            self.note("outcome unknown");
            return self.gives_up(ticket);
        }
        self.note("request refused");
        self.checks.request_refused(ticket.0)?;
        self.is_refused(ticket)
    }

    /// A request was rejected and will never be executed.
    fn is_refused(&mut self, ticket: Ticket) -> Result<(), Violation> {
        self.clients.calls.rejected(ticket);
        match self.clients.waiting.remove(&ticket) {
            Some(waiting) => self.next_request(waiting.client),
            None => Ok(()),
        }
    }

    /// A client does not wait any longer. Its request may still be executed, and it may repeat the
    /// request with another member.
    pub(crate) fn gives_up(&mut self, ticket: Ticket) -> Result<(), Violation> {
        let Some(waiting) = self.clients.waiting.remove(&ticket) else { return Ok(()) };
        let Waiting { client, node, wanted, .. } = waiting;
        self.clients.calls.given_up(ticket);
        self.checks.tally.note("request given up");
        let session = &mut self.clients.sessions[client];
        if session.random.permille(500) {
            session.again = Some(wanted);
        }
        self.send_to_node(node, Event::Withdraw { ticket })?;
        self.next_request(client)
    }

    /// Clients that wait for a member that has ended notice that after a short time.
    pub(crate) fn disconnect_clients(&mut self, node: NodeId) {
        for ticket in self.clients.waiting_for(node) {
            let delay = self.network.delay();
            self.after(delay, WorldEvent::ClientTimeout { ticket });
        }
    }

    pub(crate) fn next_request(&mut self, client: usize) -> Result<(), Violation> {
        let think = self.parameters.think.clone();
        let pause = self.clients.sessions[client].random.duration(&think);
        // A client that finds no running member tries again after this pause, so some time must
        // pass.
        self.after(pause.max(Duration::from_micros(1)), WorldEvent::Client { client });
        Ok(())
    }

    pub(crate) fn is_answered(&mut self, ticket: Ticket) -> Result<(), Violation> {
        let Some(waiting) = self.clients.waiting.remove(&ticket) else { return Ok(()) };
        self.clients.answered += 1;
        self.clients.agreed += u64::from(waiting.wanted.needs_agreement());
        self.checks.tally.note(waiting.wanted.name());
        let waited = self.now.since(waiting.since);
        self.log.add(self.now, || format!("{ticket:?} is answered after {waited:?}"));
        self.next_request(waiting.client)
    }
}
