//! [`Replica`], the handle that starts a member with a custom state machine, submits requests to
//! it, and stops it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{Builder, JoinHandle};

use bytes::Bytes;
use consensus::Consensus;
use hosting::{
    BlockingQueue, CLIENT_WORK_MAX, Clock, RequestIdGenerator, STATE_WORK_MAX, Spool, Waiters,
    catch_panic, entropy, read_entries,
};
use machine::kit::{Command, bootstrap_entries};
use node::{Event, Intake, Marker, Node, ProposalPriority, ReadTicket, Ticket, decode_change};
use parking_lot::Mutex;
use pipeline::{
    Applier, LogWriter, OrderWork, Orderer, StateWork, run_applier, run_log_writer, run_orderer,
};
use raftlog::{LogReader, Opened};
use tokio::sync::watch;
use tokio::time::timeout;
use transport::{Sink, Transport};
use units::{NodeId, Term, Time};

use crate::config::Config;
use crate::environment::{BasicMachine, LogReadWorker, ReplicaShared};
use crate::error::{RequestError, StopReason};
use crate::inbox::ReplicaInbox;

/// An upper bound on the size of a cluster's bootstrap entries. There is one entry of 15 bytes per
/// member, and there are at most 65,536 members.
const BOOTSTRAP_BYTES_MAX: usize = 1 << 20;

/// A running member. Its futures need a Tokio runtime with timers enabled.
///
/// Dropping it stops the member, and blocks until its threads have exited. The log and the state
/// machine are then closed. Queued work is dropped, as in a crash.
pub struct Replica<M: BasicMachine> {
    config: Config,
    shared: Arc<ReplicaShared<M>>,
    threads: Vec<JoinHandle<()>>,
}

impl<M: BasicMachine> Replica<M> {
    /// Starts the member whose ID is stored in the log. With a new log, it bootstraps the cluster
    /// together with the other members. Otherwise it applies the entries that the state machine
    /// lacks.
    ///
    /// `consensus` creates the consensus implementation, such as `Raft::new`. `connect` creates a
    /// transport that delivers to the given sink.
    ///
    /// # Errors
    ///
    /// Fails if the configuration is invalid, if the log and the state machine are inconsistent, or
    /// if a disk fails.
    ///
    /// # Panics
    ///
    /// Panics if the consensus implementation needs a journal.
    pub fn start<C: Consensus + 'static>(
        config: Config,
        machine: M,
        mut log: Opened,
        consensus: impl FnOnce(Time, consensus::Config, consensus::Start) -> C,
        connect: impl FnOnce(Arc<dyn Sink>) -> Arc<dyn Transport>,
    ) -> Result<Self, StopReason> {
        let id = log.identity.node;
        let applied = machine.marker();
        let (spool, start) = prepare_storage(&config, &mut log, &applied)?;
        // Request IDs start at a random value. Otherwise an entry from before a restart could have
        // the ID of a new request, and complete that request when it is replayed.
        let clock = Clock::start();
        let ids = RequestIdGenerator::random(id);
        let consensus = consensus(clock.now(), config.consensus_config(id, entropy()), start);
        assert!(!consensus.has_journal(), "a replica cannot run a consensus with a journal");
        let applied_index = applied.position.index;
        let mut node = Node::new(
            node::Config { id, first_read: ReadTicket(ids.next_id()), trim: config.trim },
            node::StartPositions { applied, log: log.marker.position },
            Box::new(consensus),
        );
        pipeline::load_retained_entries(&mut node, &log, applied_index)?;
        if let Some(position) = machine.floor() {
            node.handle(clock.now(), Event::ReplicationFloor { position });
        }
        let shared = Arc::new(ReplicaShared {
            clock,
            ids,
            command_bytes_max: config.command_bytes_max,
            orderer: BlockingQueue::new(Orderer::new(node), clock),
            log_reader: BlockingQueue::new(LogReadWorker(log.log.reader()), clock),
            log_writer: BlockingQueue::new(LogWriter::new(log.log), clock),
            applier: BlockingQueue::new(Applier::new(machine), clock),
            waiters: Waiters::new(),
            spool,
            transport: Mutex::new(None),
            leader: Mutex::new(None),
            snapshots_installed: AtomicU64::new(0),
            stop_reason: watch::Sender::new(None),
        });
        let transport = connect(Arc::new(ReplicaInbox(Arc::downgrade(&shared))));
        let peers: Vec<_> = config.members.iter().filter(|peer| peer.id != id).cloned().collect();
        transport.set_peers(&peers);
        *shared.transport.lock() = Some(transport);
        // Send an initial event. The node emits no effects until it gets one, and a single voter
        // has no election timer that would trigger it.
        shared.post(Event::Intake(Intake::Open));
        let mut replica = Self { config, shared, threads: Vec::new() };
        replica.start_threads(id)?;
        Ok(replica)
    }

    /// Proposes a command, and returns the state machine's response. This works on any member.
    ///
    /// # Errors
    ///
    /// Fails if the command is rejected, or if its outcome is unknown.
    pub async fn propose(&self, command: &[u8]) -> Result<Bytes, RequestError> {
        if command.len() > self.config.command_bytes_max {
            return Err(RequestError::TooLarge);
        }
        let ticket = Ticket(self.shared.ids.next_id());
        let command = Command::encode(ticket.0, command);
        let priority = ProposalPriority::Normal;
        self.submit(ticket, Event::Propose { ticket, command, priority, required_term: None }).await
    }

    /// Waits until this member's state machine reflects every command that completed anywhere in
    /// the cluster before this call. A read of the state machine is then linearizable.
    ///
    /// # Errors
    ///
    /// Fails if a leader and a quorum do not confirm the read index in time.
    pub async fn linearize(&self) -> Result<(), RequestError> {
        let ticket = Ticket(self.shared.ids.next_id());
        self.submit(ticket, Event::Read { ticket }).await.map(drop)
    }

    /// Queues a request for [`StateMachine::handle`](machine::StateMachine::handle).
    ///
    /// # Errors
    ///
    /// Fails if the queue is full, or if the member has stopped.
    pub fn send(&self, request: M::Request) -> Result<(), RequestError> {
        Ok(self.shared.applier.offer(StateWork::Request(request), STATE_WORK_MAX)?)
    }

    /// Returns the current leader, as far as this member knows.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        *self.shared.leader.lock()
    }

    /// Returns how many snapshots this member has installed since it started.
    #[must_use]
    pub fn snapshots_installed(&self) -> u64 {
        self.shared.snapshots_installed.load(Ordering::Relaxed)
    }

    /// Waits until the member has stopped by itself, and returns the reason.
    pub async fn stopped(&self) -> StopReason {
        let mut reason = self.shared.stop_reason.subscribe();
        let current = reason.wait_for(Option::is_some).await;
        current.ok().and_then(|current| current.clone()).unwrap_or(StopReason::Requested)
    }

    /// Queues a request's event for the Raft node, and waits for the response or the timeout.
    async fn submit(&self, ticket: Ticket, event: Event) -> Result<Bytes, RequestError> {
        let shared = &*self.shared;
        let receiver = shared.waiters.register(ticket)?;
        if let Err(rejected) = shared.orderer.offer(OrderWork::Event(event), CLIENT_WORK_MAX) {
            // The node never saw the request, so only remove the waiter. A `Withdraw` event would
            // needlessly add to a queue that may be full.
            shared.waiters.take(ticket);
            return Err(rejected.into());
        }
        let _guard = WithdrawGuard { shared, ticket };
        let response = timeout(self.config.request_timeout, receiver).await;
        response.map_err(|_| RequestError::TimedOut)?.unwrap_or(Err(RequestError::Stopped))
    }

    fn start_threads(&mut self, id: NodeId) -> Result<(), StopReason> {
        self.spawn(format!("write-log-{id}"), |shared| {
            shared.log_writer.serve(|writer, work| run_log_writer(shared, writer, work))
        })?;
        self.spawn(format!("read-{id}"), |shared| {
            shared.log_reader.serve(|reader, reads| {
                for (first, last, bytes_max) in reads {
                    let entries = read_entries(&*reader.0, first, last, bytes_max)?;
                    shared.post(Event::EntriesRead { first, entries });
                }
                Ok(())
            })
        })?;
        self.spawn(format!("apply-{id}"), |shared| {
            shared.applier.serve(|applier, work| run_applier(shared, applier, work))
        })?;
        self.spawn(format!("order-{id}"), |shared| {
            shared.orderer.serve(|orderer, work| run_orderer(shared, orderer, work))
        })
    }

    /// Starts a thread. If it fails or panics, the member stops.
    fn spawn(
        &mut self,
        name: String,
        run: fn(&ReplicaShared<M>) -> Result<(), StopReason>,
    ) -> Result<(), StopReason> {
        let shared = Arc::clone(&self.shared);
        let thread = Builder::new().name(name).spawn(move || {
            if let Err(reason) = catch_panic(|| run(&shared), StopReason::Bug) {
                shared.stop(reason);
            }
        });
        self.threads.push(thread.map_err(StopReason::io("starting a thread"))?);
        Ok(())
    }
}

impl<M: BasicMachine> Drop for Replica<M> {
    fn drop(&mut self) {
        self.shared.stop(StopReason::Requested);
        // Each thread catches its own panics, so `join` has no error to report.
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

/// Withdraws (cancels) a request in the Raft node when dropped, unless the request has completed.
/// This covers both timeouts and dropped futures.
struct WithdrawGuard<'a, M: BasicMachine> {
    shared: &'a ReplicaShared<M>,
    ticket: Ticket,
}

impl<M: BasicMachine> Drop for WithdrawGuard<'_, M> {
    fn drop(&mut self) {
        if self.shared.waiters.take(self.ticket).is_some() {
            self.shared.post(Event::Withdraw { ticket: self.ticket });
        }
    }
}

/// Opens the spool, bootstraps a new log, and reconciles the log with the state machine. Returns
/// the spool, and the state from which consensus starts.
fn prepare_storage(
    config: &Config,
    log: &mut Opened,
    applied: &Marker,
) -> Result<(Spool, consensus::Start), StopReason> {
    let voters = config.validated_voters(log.identity.node)?;
    let (spool, installing) = Spool::open(config.spool.clone(), config.snapshot_bytes_max)
        .map_err(StopReason::io("opening the folder for snapshots"))?;
    // Bootstrapping sets the term to 1. Term 0 thus means that the log is new, or that a crash
    // interrupted the bootstrap.
    if log.hard_state.term == Term(0) && applied.position.index.0 == 0 {
        pipeline::bootstrap(log, &bootstrap_entries(&voters))?;
    }
    let start = pipeline::reconcile(log, applied, installing)?.map_err(|_| {
        let first = log.marker.position.index.next();
        let last = log.last.index;
        StopReason::LogAndMachineMismatch { applied: applied.position.index, first, last }
    })?;
    // Reject a changed member list. Members that were only added to the list would bootstrap a
    // second cluster with the same ID, whose leader would mix its entries into this log.
    let bootstrap_members = bootstrap_members(&*log.log.reader(), applied)?;
    if bootstrap_members != voters {
        let ids = bootstrap_members.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let problem = format!("the list of members must have the ids of the first start: {ids}");
        return Err(StopReason::Config(problem));
    }
    // Remove the file of an interrupted snapshot installation only after reconciling. The file is
    // the evidence that the state machine may legitimately be ahead of the log.
    spool.finish_install().map_err(StopReason::io("removing an installed snapshot"))?;
    Ok((spool, start))
}

/// Returns the sorted IDs of the members with which the cluster was bootstrapped.
fn bootstrap_members(log: &dyn LogReader, applied: &Marker) -> Result<Vec<NodeId>, StopReason> {
    let mut bootstrap_members = applied.conf_state.voters.clone();
    // The state machine may not have applied all bootstrap entries yet, so read the rest from the
    // log. They are the only entries with term 1.
    let first = applied.position.index.next();
    let (_, last) = log.bounds();
    if applied.position.term <= Term(1) && first <= last {
        let entries = read_entries(log, first, last, BOOTSTRAP_BYTES_MAX)?;
        let bootstrap = entries.iter().take_while(|entry| entry.term == Term(1));
        let changes = bootstrap.filter_map(|entry| decode_change(entry.kind, &entry.data).ok());
        bootstrap_members.extend(changes.flat_map(|change| change.steps).map(|step| step.node));
    }
    Ok(bootstrap_members)
}
