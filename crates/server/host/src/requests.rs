//! Sends requests to the node, and waits for their answers.

use std::time::{Duration, Instant};

use node::{Event, Ticket, Urgency};
use pipeline::{Answer, OrderWork as Work};
use prost::Message;
use state::{
    Command, Kind, Level, MemberChange, Members, Outcome, Refusal, cost, encode, needed_by,
};
use std::sync::{Arc, Weak};
use tokio::time::{sleep, timeout};
use units::{NodeId, Term};

use crate::environment::rejected_as;
use crate::figures::Figures;
use crate::log_lines::transfers;
use crate::shared::{Reply, Shared};
use crate::{Cause, Error};

/// Work that may wait for the node when a client's request arrives. Beyond it, the request is
/// refused. The limit for peers' frames is higher, so that clients cannot keep a member from
/// voting.
const CLIENT_WORK_MAX: usize = 16_384;

/// The pause between two checks whether the state machine has reported to the node. It is the
/// shortest time of Tokio's timer, because the report usually follows at once.
const REPORT_PAUSE: Duration = Duration::from_millis(1);

/// With more requests in flight, the node's thread is woken once for those that arrive together.
const CROWD: usize = 32;

/// How long a command waits until all members know such commands. The leader of a new cluster finds
/// that out in less time. During an upgrade, the command is refused after it.
const LEVEL_WAIT: Duration = Duration::from_secs(1);

/// A request that waits for its answer. Dropping it withdraws the request from the node, as far as
/// that is still possible.
struct Waiting<'a> {
    shared: &'a Shared,
    ticket: Ticket,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let Self { shared, ticket } = *self;
        if shared.waiters.take(ticket).is_some() {
            shared.post(Event::Withdraw { ticket });
        }
    }
}

/// Wakes the node's thread when it is dropped. That also happens if its task never runs.
struct Wake(Weak<Shared>);

impl Drop for Wake {
    fn drop(&mut self) {
        if let Some(shared) = self.0.upgrade() {
            shared.orderer.wake();
        }
    }
}

/// A proposal that waits for its outcome, for metrics.
struct Pending<'a>(&'a metrics::Gauge);

impl<'a> Pending<'a> {
    fn new(figures: &'a Figures) -> Self {
        let pending = figures.proposals_pending.own();
        pending.add(1);
        Self(pending)
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.0.add(-1);
    }
}

/// Whether any leader may propose this, or only this member in its current term.
#[derive(Clone, Copy, Debug)]
pub(crate) enum On {
    /// Any leader may propose it.
    Request,
    /// Only this member may propose it, as the leader of this term, because the command follows
    /// from what the member knew as leader.
    Leading(Term),
}

impl Shared {
    /// Proposes a command, and waits until it is applied. Nearly every command is encoded before
    /// this returns. The future then does not contain it, because commands are large, and every
    /// future that awaits this one would have to contain it as well. Only while the cluster's level
    /// is low is the command kept, in a box.
    pub(crate) fn propose(
        &self,
        command: Command,
        urgency: Urgency,
        on: On,
    ) -> impl Future<Output = Result<Outcome, Error>> + Send {
        let (needed, kind) = (needed_by(&command), Kind::of(&command));
        let is_early = needed.max(Level::IMPORTED) > self.published.borrow().level;
        let proposal =
            if is_early { Err(Box::new(command)) } else { Ok(self.proposal(command, urgency, on)) };
        async move {
            let proposal = match proposal {
                Ok(proposal) => proposal,
                Err(command) => {
                    // Boxed, because it happens seldom and would enlarge this future.
                    Box::pin(self.reach_level(&command)).await?;
                    self.proposal(*command, urgency, on)
                }
            };
            let (ticket, event) = proposal?;
            let began = Instant::now();
            let outcome = self.outcome(ticket, event, began).await;
            self.figures.requests.took(kind, outcome.is_ok(), began.elapsed());
            outcome
        }
    }

    /// Waits until the cluster has reached the level that a command needs. In a new cluster, that
    /// takes a moment after the members have started.
    async fn reach_level(&self, command: &Command) -> Result<(), Error> {
        let level = self.published().level_for(command).map_err(|fault| {
            self.end(fault.into());
            Error::Stopped
        })??;
        let mut published = self.published.subscribe();
        let reached = published.wait_for(|seen| seen.level >= level);
        match timeout(LEVEL_WAIT, reached).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(Error::Stopped),
            Err(_) => Err(Error::NotCapable),
        }
    }

    fn proposal(
        &self,
        mut command: Command,
        urgency: Urgency,
        on: On,
    ) -> Result<(Ticket, Event), Error> {
        // Deletions cost nothing, so clients can free space although it is low.
        if cost(&command) > 0 && !self.space.is_ample() {
            return Err(Error::Refused(Refusal::NoSpace));
        }
        let ticket = Ticket(self.ids.draw());
        // The applied command returns this id, and `Effect::Completed` finds the waiting request by
        // it.
        command.header.get_or_insert_default().id = ticket.0;
        if command.encoded_len() > self.config.request_bytes_max {
            return Err(Error::TooLarge);
        }
        let command = encode(&command);
        let by_leader_of = match on {
            On::Request => None,
            On::Leading(term) => Some(term),
        };
        Ok((ticket, Event::Propose { ticket, command, urgency, by_leader_of }))
    }

    /// Proposes a change of members, and waits until it is applied and consensus knows that.
    pub(crate) async fn change(&self, change: &MemberChange) -> Result<Arc<Members>, Error> {
        let ticket = Ticket(self.ids.draw());
        let change = change.to_conf_change(ticket.0);
        let event = Event::ProposeChange { ticket, change };
        let outcome = self.outcome(ticket, event, Instant::now()).await;
        if matches!(outcome, Ok(_) | Err(Error::Refused(_))) {
            // The change is decided, so its outcome is returned even if this wait times out.
            let _is_final = timeout(self.request_timeout(), self.applied_is_reported()).await;
        }
        match outcome? {
            Outcome::Members(members) => Ok(members),
            outcome => unreachable!("expected a change of members, got {outcome:?}"),
        }
    }

    /// Waits until consensus knows that the published state is applied, or until the node gives no
    /// status. The state machine reports this only after it has answered the requests. Until then,
    /// a leader silently drops the next change of members.
    async fn applied_is_reported(&self) {
        let published = self.published().applied.index;
        while self.status().await.is_ok_and(|status| status.consensus.applied < published) {
            sleep(REPORT_PAUSE).await;
        }
    }

    /// Waits until the published state contains every write that was completed before this call.
    pub(crate) async fn linearize(&self, span: Duration) -> Result<(), Error> {
        let ticket = Ticket(self.ids.draw());
        match self.request(ticket, Event::Read { ticket }, span).await {
            Some(Ok(_)) => Ok(()),
            Some(Err(error)) => {
                self.figures.reads_failed.add(u64::from(error != Error::Stopped));
                Err(error)
            }
            None => {
                self.figures.reads_late.add(1);
                Err(Error::TimedOut(Cause::Unknown))
            }
        }
    }

    /// Transfers leadership, and waits until this member knows the new leader.
    pub(crate) async fn transfer(&self, to: NodeId) -> Result<(), Error> {
        let mut leading = self.leading.subscribe();
        let began = transfers::starting(self.identity.node, to);
        let ticket = Ticket(self.ids.draw());
        let refused = self.request(ticket, Event::Transfer { ticket, to }, self.request_timeout());
        // The node answers this request only if it refuses it. A new leader shows that it has
        // succeeded.
        let done = leading.wait_for(|leading| leading.leadership.leader == Some(to));
        tokio::select! {
            done = done => {
                drop(done.map_err(|_| Error::Stopped)?);
                transfers::finished(self.identity.node, to, began);
                Ok(())
            }
            refused = refused => match refused {
                Some(Err(error)) => Err(error),
                Some(Ok(_)) | None => Err(Error::TimedOut(Cause::Transfer)),
            },
        }
    }

    /// The other voters that are connected, the longest connection first. Empty if this member does
    /// not lead.
    pub(crate) fn successors(&self) -> Vec<NodeId> {
        let Some(transport) = self.peers.transport() else { return Vec::new() };
        if !self.leads() || self.ending.borrow().is_some() {
            return Vec::new();
        }
        let published = self.published();
        let others = published.conf_state.voters.iter().filter(|id| **id != self.identity.node);
        let mut connected: Vec<(Duration, NodeId)> =
            others.filter_map(|id| Some((transport.connected(*id)?, *id))).collect();
        connected.sort_unstable_by(|a, b| b.cmp(a));
        connected.into_iter().map(|(_, id)| id).collect()
    }

    /// Starts to transfer leadership to another voter, a different one for each attempt.
    pub(crate) fn hand_over(&self, attempt: usize) {
        let successors = self.successors();
        // Without successors, `max` only prevents a division by zero.
        let Some(to) = successors.iter().cycle().nth(attempt % successors.len().max(1)) else {
            return;
        };
        let (shared, to) = (self.weak(), *to);
        self.runtime.spawn(async move {
            if let Some(shared) = shared.upgrade() {
                // If this fails, the caller makes another attempt later.
                _ = shared.transfer(to).await;
            }
        });
    }

    /// The status of the node.
    pub(crate) async fn status(&self) -> Result<node::Status, Error> {
        let ticket = Ticket(self.ids.draw());
        let answered = self.inquiries.register(ticket)?;
        if let Err(error) = self.bring(Work::Status { ticket }, CLIENT_WORK_MAX) {
            self.inquiries.take(ticket);
            return Err(error);
        }
        match answered.await.map_err(|_| Error::Stopped)?? {
            Answer::Status(mut status) => {
                // The node cannot count these frames, because they never reach it.
                status.frames_refused += self.peers.frames_rejected();
                Ok(*status)
            }
            answer => unreachable!("expected a status, got {answer:?}"),
        }
    }

    /// How long a request may take.
    pub(crate) fn request_timeout(&self) -> Duration {
        self.config.request_timeout
    }

    /// Proposes something, and waits for its outcome. `began` is the current time.
    async fn outcome(
        &self,
        ticket: Ticket,
        event: Event,
        began: Instant,
    ) -> Result<Outcome, Error> {
        let leaderless = self.leading().leadership.leader.is_none();
        let pending = Pending::new(&self.figures);
        let reply = self.request(ticket, event, self.request_timeout()).await;
        drop(pending);
        let error = match reply {
            Some(Ok(outcome)) => return Ok(outcome.expect("a command has an outcome")),
            Some(Err(error)) => error,
            None => self.timeout_error(began, leaderless),
        };
        // As in etcd, a proposal has not failed if the state machine has refused it, or if this
        // member has not proposed it at all.
        if !matches!(error, Error::Refused(_) | Error::Stopped | Error::TooManyRequests) {
            self.figures.proposals_failed.add(1);
        }
        Err(error)
    }

    /// Sends a request to the node and waits for the reply; `None` if none arrives in time.
    async fn request(&self, ticket: Ticket, event: Event, span: Duration) -> Option<Reply> {
        let answered = match self.waiters.register(ticket) {
            Ok(answered) => answered,
            Err(error) => return Some(Err(error.into())),
        };
        if let Err(error) = self.submit(Work::Event(event)) {
            // There is nothing to withdraw, and the queue may be full.
            self.waiters.take(ticket);
            return Some(Err(error));
        }
        // If the client gives up, this future is dropped, and `waiting` withdraws the request.
        let waiting = Waiting { shared: self, ticket };
        let answered = timeout(span, answered).await.ok();
        if answered.is_some() {
            // The ticket was taken out with the answer.
            std::mem::forget(waiting);
        }
        answered.map(|reply| reply.unwrap_or(Err(Error::Stopped)))
    }

    /// Gives a request to the node. Under load, the node's thread is woken by a task, which runs
    /// after this thread has submitted the other requests that it has read.
    fn submit(&self, work: Work) -> Result<(), Error> {
        if self.waiters.len() <= CROWD {
            return self.bring(work, CLIENT_WORK_MAX);
        }
        let offered = self.orderer.offer_quietly(work, CLIENT_WORK_MAX);
        if offered.map_err(|rejected| rejected_as(&rejected))? {
            let wake = Wake(self.weak());
            tokio::spawn(async move { drop(wake) });
        }
        Ok(())
    }

    /// The error of a proposal that was not answered in time. `leaderless` is whether no leader was
    /// known when the proposal began. The causes are checked in etcd's order: no leader at any
    /// time, a leader that failed meanwhile, and a connection that was lost.
    fn timeout_error(&self, began: Instant, leaderless: bool) -> Error {
        let leading = self.leading();
        let leader = leading.leadership.leader;
        if leaderless && leader.is_none() {
            return Error::NoLeader;
        }
        let two_timeouts = 2 * self.config.consensus.election_timeout;
        // As in etcd, the former leader is taken to have failed two election timeouts before the
        // new one was elected.
        let failed = leading.elected.is_some_and(|elected| {
            began < elected && elected.checked_sub(two_timeouts).is_some_and(|lost| began > lost)
        });
        // As in etcd, a connection that is younger than the request counts as lost.
        let connected = match leader {
            None => true,
            Some(leader) if leader == self.identity.node => {
                let voters = &self.published().conf_state.voters;
                self.peers.connected(voters, began.elapsed()) > voters.len() / 2
            }
            Some(leader) => self.peers.connected(&[leader], began.elapsed()) == 1,
        };
        Error::TimedOut(match (failed, connected) {
            (true, _) => Cause::LeaderFailed,
            (false, false) => Cause::ConnectionLost,
            (false, true) => Cause::Unknown,
        })
    }
}
