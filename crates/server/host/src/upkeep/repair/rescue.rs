//! Fetches a copy for a member that cannot run, because its engine is damaged or missing, or
//! because its log lacks entries that it has acknowledged.
//!
//! Such a member does not know its peers, because the engine has the list of members. It waits
//! until one of them connects, and asks that one. It takes no part in consensus meanwhile.
//!
//! The copy also makes up for forgotten acknowledgements and votes. Its last entry, the mark, was
//! proposed after this member had stopped, and a majority has applied it without this member. So
//! the copy contains every entry that was committed with this member's help. A candidate that this
//! member has voted for lacks the mark, and neither that majority nor this member votes for it.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use bytes::Bytes;
use node::{Marker, Ticket};
use raftlog::Opened;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::warn;
use transport::{CallError, CallTicket, Lane, Peer, Sink, Source, Transport, UnreadableSnapshot};
use units::{HardState, NodeId};

use super::Action;
use super::delivery::Mailbox;
use super::fetch::Destination;
use super::wire::{Attempt, Calls};
use super::{Scratch, Step, Unrepaired};
use crate::ids::entropy;
use crate::peers::ask::{Answer, Question};
use crate::queues::Waiters;

/// No attempt begins after this time. It is enough for peers that start together with this member.
const PATIENCE: Duration = Duration::from_secs(60);

/// The pause between attempts: about the time of an election.
const PAUSE: Duration = Duration::from_secs(1);

/// The reason why this member rejects the requests of its peers.
const BUSY: &str = "it has no usable engine, and is fetching a copy";

/// Receives what a transport delivers to a member without an engine.
pub struct Rescue {
    /// The peer that has last sent a frame or a request.
    contact: watch::Sender<Option<NodeId>>,
    calls: Waiters<Result<Bytes, CallError>>,
    mailbox: Mailbox,
}

impl Default for Rescue {
    fn default() -> Self {
        Self {
            contact: watch::Sender::new(None),
            calls: Waiters::new(),
            mailbox: Mailbox::default(),
        }
    }
}

impl Rescue {
    /// Leaves a closed engine with a verified copy in the scratch directory, for the member
    /// `config.node`. Returns the copy's position. The transport must deliver to this value.
    ///
    /// # Errors
    ///
    /// The error of the last attempt, if all attempts within a minute have failed.
    pub async fn fetch(
        &self,
        transport: &dyn Transport,
        scratch: &Scratch,
        config: state::Config,
    ) -> Result<Marker, Unrepaired> {
        // No log is written meanwhile, so the engine may use all room. It reports a full disk.
        let destination = Destination { scratch, config, has_room: &|_| true };
        let (line, began) = (Line { rescue: self, transport }, Instant::now());
        let mut peers = BTreeMap::new();
        loop {
            match line.attempt(&destination, &mut peers).await {
                Err(error) if began.elapsed() < PATIENCE => {
                    warn!("local-member-id" = %config.node, "error" = %error, "failed to repair");
                    sleep(PAUSE).await;
                }
                ended => return ended,
            }
        }
    }
}

/// Makes the log continue after a copy at this position, as after a snapshot from the leader. The
/// copy must have been taken after the log was last written.
///
/// # Errors
///
/// A fault of the log.
pub fn fit_log(opened: &mut Opened, copy: &Marker) -> Result<(), raftlog::Fault> {
    let HardState { term, commit, .. } = opened.hard_state;
    let position = copy.position;
    // A member's term is never below that of its last entry. It has not voted in a later term.
    if term < position.term {
        opened.log.append(&[], Some(HardState { term: position.term, vote: None, commit }))?;
        opened.log.sync()?;
    }
    // Each entry of this log is either in the copy, or can never be committed.
    opened.log.install(copy)
}

/// A transport, and the receiver of its answers.
struct Line<'a> {
    rescue: &'a Rescue,
    transport: &'a dyn Transport,
}

impl Line<'_> {
    /// `peers` are the voters that earlier attempts have found.
    async fn attempt(
        &self,
        destination: &Destination<'_>,
        peers: &mut BTreeMap<u64, Peer>,
    ) -> Result<Marker, Unrepaired> {
        let mut contacts = self.rescue.contact.subscribe();
        let contact = timeout(PATIENCE, contacts.wait_for(Option::is_some))
            .await
            .ok()
            .and_then(|contact| *contact.ok()?)
            .ok_or_else(|| Unrepaired::because("no other member has connected"))?;
        let attempt = Attempt { calls: self, member: destination.config.node, id: entropy() };
        let Answer::Roster(roster) = attempt.ask(contact, Action::Roster).await? else {
            return Err(Unrepaired::unexpected(contact));
        };
        let voters = roster.ids();
        // Peers are only added. The list can come from a member that lags, and the transport would
        // tell a peer that is left out that it was removed from the cluster.
        for voter in roster.voters.into_iter().filter(|voter| voter.id != attempt.member.0) {
            peers.insert(voter.id, Peer { id: NodeId(voter.id), urls: voter.urls });
        }
        self.transport.set_peers(&peers.values().cloned().collect::<Vec<_>>());
        let copy = attempt.fetch(&voters, destination).await?;
        // On a thread for blocking calls, because closing the engine may write files.
        Ok(spawn_blocking(move || pipeline::marker(copy.published())).await?)
    }
}

impl Calls for Line<'_> {
    async fn send(&self, to: NodeId, step: Step) -> Result<Bytes, CallError> {
        let ticket = entropy();
        let answered = self.rescue.calls.register(Ticket(ticket));
        let answered = answered.map_err(|_| CallError::Unreachable)?;
        self.transport.call(to, CallTicket(ticket), step.into_wire());
        answered.await.unwrap_or(Err(CallError::Unreachable))
    }

    fn mailbox(&self) -> &Mailbox {
        &self.rescue.mailbox
    }
}

impl Sink for Rescue {
    fn frame(&self, from: NodeId, _: Lane, _: Bytes) {
        self.contact.send_replace(Some(from));
    }

    fn call(&self, from: NodeId, request: Bytes, answer: Box<dyn transport::Answer>) {
        self.contact.send_replace(Some(from));
        let said = match Question::from_wire(&request) {
            Some(Question::Deliver(delivery)) => self.mailbox.receive(delivery),
            Some(Question::Repair(_)) => Answer::Unrepaired(BUSY.into()),
            _ => return,
        };
        answer.give(said.into_wire());
    }

    fn called(&self, ticket: CallTicket, result: Result<Bytes, CallError>) {
        self.calls.answer(Ticket(ticket.0), result);
    }

    fn snapshot(&self, _: NodeId, _: Bytes, _: &mut dyn Source) -> Result<(), UnreadableSnapshot> {
        Err(UnreadableSnapshot(BUSY.into()))
    }

    // This member sends neither snapshots nor frames.
    fn snapshot_sent(&self, _: NodeId, _: bool) {}

    fn unreachable(&self, _: NodeId) {}

    fn removed(&self, by: NodeId) {
        warn!("remote-peer-id" = %by, "cannot repair: this member was removed from the cluster");
    }
}

impl fmt::Debug for Rescue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rescue").field("contact", &*self.contact.borrow()).finish_non_exhaustive()
    }
}
