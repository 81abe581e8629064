//! Sends client requests to simulated members, and handles their responses, rejections and
//! timeouts.

use std::time::Duration;

use node::{Event, NodeRejection, ProposalPriority, Ticket};
use proto::etcdserverpb::RequestHeader;
use state::Completion;
use state::auth::Caller;
use units::{Index, NodeId, Revision};

use super::commands::RequestGenerator;
use super::users::ADMINISTRATOR;
use super::{ClientRequest, PendingRequest, Query};
use crate::checks::Violation;
use crate::checks::linearizability::CallOutcome;
use crate::checks::real_time::ReadPoint;
use crate::checks::responses::ServedRead;
use crate::world::{World, WorldEvent};

impl World {
    /// Has a client send its next request, or retry one that got no response.
    pub(crate) fn send_next_request(&mut self, client: usize) -> Result<(), Violation> {
        if self.clients_stopped || self.clients.pending_of(client).is_some() {
            return Ok(());
        }
        // With a journal, a member may not know that it was removed as unresponsive, and still has
        // clients.
        let known =
            if self.database.is_some() { self.live_ids() } else { self.newest_conf().voters };
        let running: Vec<NodeId> = known.into_iter().filter(|id| self.is_serving(*id)).collect();
        let keys = self.clients.keys;
        let floor = self.clients.real_time.floor();
        let only_reads = self.parameters.has_readers && client % 2 == 1;
        let session = &mut self.clients.sessions[client];
        if running.is_empty() {
            return self.schedule_request(client);
        }
        let node = *session.random.pick(&running);
        let retry = session.retry.take();
        if retry.is_some() {
            self.checks.tally.count("request asked again");
        }
        let random = &mut session.random;
        let revision = floor.revision.0;
        let is_administrator = client == ADMINISTRATOR;
        // The administrator waits until all members support auth commands.
        let can_change = !is_administrator || self.checks.model.supports_auth();
        let changes_users = self.parameters.users && !only_reads && can_change;
        let users = changes_users.then(|| self.checks.model.users());
        let allows_reversed = !self.parameters.users;
        let mut generator = RequestGenerator {
            random,
            keys,
            revision,
            only_reads,
            users,
            is_administrator,
            allows_reversed,
        };
        let request = retry.unwrap_or_else(|| generator.next_request());
        let is_forwarded = self.parameters.failover.renews_at_leader
            && matches!(request, ClientRequest::KeepAlive(_));
        let leader = self.leader(&running).filter(|_| is_forwarded);
        self.send_request(client, leader.unwrap_or(node), request)
    }

    /// Has a client send this request to this member.
    pub(crate) fn send_request(
        &mut self,
        client: usize,
        node: NodeId,
        request: ClientRequest,
    ) -> Result<(), Violation> {
        let floor = self.clients.real_time.floor();
        let ticket = self.clients.next_ticket();
        let pending =
            PendingRequest { client, node, floor, request: request.clone(), sent_at: self.now };
        self.clients.pending.insert(ticket, pending);
        self.clients.calls.record_call(ticket, &request);
        self.log
            .add(self.now, || format!("client {client} asks {node} as {ticket:?}: {request:?}"));
        self.schedule_after(self.parameters.client_timeout, WorldEvent::ClientTimeout { ticket });
        self.submit(ticket, (client, node), request)
    }

    fn submit(
        &mut self,
        ticket: Ticket,
        (client, node): (usize, NodeId),
        request: ClientRequest,
    ) -> Result<(), Violation> {
        match request {
            // A member proposes a command only if it knows that all members support it.
            ClientRequest::Write(command) if !self.may_propose(node, &command) => {
                self.count("command above the level refused");
                self.reject_request(ticket)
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
            // These requests need no quorum. A paused member serves them after its pause.
            ClientRequest::Hash(_)
            | ClientRequest::KeepAlive(_)
            | ClientRequest::SerializableRead(_) => {
                let delay = self.network.delay();
                self.schedule_after(delay, WorldEvent::LocalRequest { node, ticket });
                Ok(())
            }
        }
    }

    /// Serves a request from the member's local state.
    pub(crate) fn serve_locally(&mut self, node: NodeId, ticket: Ticket) -> Result<(), Violation> {
        let Some(pending) = self.clients.pending.get(&ticket) else { return Ok(()) };
        if self.running(node).is_none() {
            return Ok(());
        }
        let client = pending.client;
        let floor = pending.floor;
        let request = pending.request.clone();
        let caller = self.identify(client, node);
        match request {
            ClientRequest::KeepAlive(lease) => return self.renew(ticket, node, (caller, lease)),
            ClientRequest::Hash(revision) => {
                self.with_member(node, |running, checks| {
                    let published = running.store.published();
                    let hashed = state::read::hash_kv(&published, Revision(revision));
                    if let Ok(hashed) = crate::stop::or_stop(hashed)? {
                        checks.check_kv_hash(node, &hashed)?;
                    }
                    Ok(())
                })?;
            }
            ClientRequest::Read(query) => {
                self.serve_read((ticket, caller), node, &query, Some(floor.index))?;
            }
            // A serializable read may be as stale as the member's state, and so may its permission
            // check.
            ClientRequest::SerializableRead(query) => {
                self.serve_read((ticket, caller), node, &query, None)?
            }
            ClientRequest::Write(_) => unreachable!("a write is answered when it is applied"),
        }
        self.complete_request(ticket)
    }

    /// Serves a read from a member's state, and compares the result with the model. For a
    /// linearizable read, `since` is the oldest index that the result may reflect.
    fn serve_read(
        &mut self,
        (ticket, caller): (Ticket, Caller<'_>),
        node: NodeId,
        query: &Query,
        since: Option<Index>,
    ) -> Result<(), Violation> {
        let mut outcome = None;
        self.with_member(node, |running, checks| {
            let found = running.store.read(query, caller)?;
            let index = running.store.index();
            let revisions = running.store.revisions();
            checks.check_read(node, ServedRead { query, caller, index, revisions }, &found)?;
            if let Ok(response) = &found {
                checks.check_readable(caller.user, response, since.unwrap_or(index))?;
            }
            outcome = Some((CallOutcome::from_read(&found), found.err()));
            Ok(())
        })?;
        if let Some((outcome, refusal)) = outcome {
            self.clients.calls.record_return(ticket, outcome);
            if let Some(refusal) = refusal {
                self.count_refusal(refusal);
            }
        }
        Ok(())
    }

    /// Passes a keep-alive to the member's state machine, if the caller has permission for it. The
    /// response follows when the state machine's thread has handled the request.
    fn renew(
        &mut self,
        ticket: Ticket,
        node: NodeId,
        (caller, lease): (Caller<'_>, i64),
    ) -> Result<(), Violation> {
        let mut refusal = None;
        self.with_member(node, |running, checks| {
            let permitted = running.store.may_renew(caller, lease)?;
            checks.check_renewal_permission(
                node,
                (caller, lease),
                (running.store.index(), &permitted),
            )?;
            match permitted {
                Ok(()) => running.keep_alive(ticket, lease),
                Err(refused) => refusal = Some(refused),
            }
            Ok(())
        })?;
        let Some(refusal) = refusal else { return Ok(()) };
        self.count_refusal(refusal);
        self.complete_request(ticket)
    }

    /// Handles a command that a member has applied, and responds to the client that waits for it.
    pub(crate) fn on_applied(
        &mut self,
        node: NodeId,
        completion: &Completion,
    ) -> Result<(), Violation> {
        let ticket = Ticket(completion.request);
        let Some(pending) = self.clients.pending.get(&ticket).filter(|it| it.node == node) else {
            return Ok(());
        };
        self.checks.check_acknowledged(completion.request, completion.index)?;
        let at = self
            .checks
            .model
            .revisions_at(completion.index)
            .expect("the model has applied the entry");
        let observed = ReadPoint { index: completion.index, revision: Revision(at.newest) };
        let result = self.clients.real_time.check_write(pending.floor, observed);
        self.checks.model_result(result)?;
        self.clients.calls.record_return(ticket, CallOutcome::from_write(&completion.result));
        if let Err(refusal) = &completion.result {
            self.count_refusal(*refusal);
        }
        self.complete_request(ticket)
    }

    /// Serves a linearizable read that the node has released. `released` is the member's position
    /// at that time.
    pub(crate) fn on_read_ready(
        &mut self,
        node: NodeId,
        ticket: Ticket,
        released: ReadPoint,
    ) -> Result<(), Violation> {
        let Some(pending) = self.clients.pending.get(&ticket) else { return Ok(()) };
        let Some(running) = self.members[&node].running.as_ref() else { return Ok(()) };
        // The state must have been new enough when the read was released, not only when it is read.
        for observed in [released, running.store.read_point()] {
            let result = self.clients.real_time.check_read(pending.floor, observed);
            self.checks.model_result(result)?;
        }
        self.serve_locally(node, ticket)
    }

    /// Handles a request that a node has rejected.
    pub(crate) fn on_rejected(
        &mut self,
        ticket: Ticket,
        reason: NodeRejection,
    ) -> Result<(), Violation> {
        self.log.add(self.now, || format!("{ticket:?} is refused: {reason}"));
        if reason == NodeRejection::OutcomeUnknown {
            self.count("outcome unknown");
            return self.abandon_request(ticket);
        }
        self.count("request refused");
        self.checks.check_rejected(ticket.0)?;
        self.reject_request(ticket)
    }

    /// Ends a rejected request, which will never be executed.
    fn reject_request(&mut self, ticket: Ticket) -> Result<(), Violation> {
        self.clients.calls.record_rejection(ticket);
        match self.clients.pending.remove(&ticket) {
            Some(pending) => self.schedule_request(pending.client),
            None => Ok(()),
        }
    }

    /// Has a client stop waiting. Its request may still be executed, and it may retry the request
    /// on another member.
    pub(crate) fn abandon_request(&mut self, ticket: Ticket) -> Result<(), Violation> {
        let Some(pending) = self.clients.pending.remove(&ticket) else { return Ok(()) };
        let PendingRequest { client, node, request, .. } = pending;
        self.clients.calls.record_abandoned(ticket);
        self.checks.tally.count("request given up");
        let session = &mut self.clients.sessions[client];
        if session.random.permille(500) {
            session.retry = Some(request);
        }
        self.send_to_node(node, Event::Withdraw { ticket })?;
        self.schedule_request(client)
    }

    /// Has the clients of a stopped member time out after a short delay.
    pub(crate) fn disconnect_clients(&mut self, node: NodeId) {
        for ticket in self.clients.pending_at(node) {
            let delay = self.network.delay();
            self.schedule_after(delay, WorldEvent::ClientTimeout { ticket });
        }
    }

    pub(crate) fn schedule_request(&mut self, client: usize) -> Result<(), Violation> {
        let think = self.parameters.think_time.clone();
        let pause = self.clients.sessions[client].random.duration(&think);
        // A client that finds no running member tries again after this pause, so some time must
        // pass.
        self.schedule_after(pause.max(Duration::from_micros(1)), WorldEvent::Client { client });
        Ok(())
    }

    pub(crate) fn complete_request(&mut self, ticket: Ticket) -> Result<(), Violation> {
        let Some(pending) = self.clients.pending.remove(&ticket) else { return Ok(()) };
        self.clients.completed += 1;
        self.clients.completed_by_quorum += u64::from(pending.request.needs_consensus());
        self.checks.tally.count(pending.request.name());
        let waited = self.now.since(pending.sent_at);
        self.log.add(self.now, || format!("{ticket:?} is answered after {waited:?}"));
        self.schedule_request(pending.client)
    }
}
