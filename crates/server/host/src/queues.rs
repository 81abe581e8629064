//! The queues between a member's threads and its clients: work goes in, and responses come out.
//!
//! Each thread has one queue. `orderer` feeds the Raft node, `log_writer` the Raft log, `applier`
//! the state machine, and `upkeep` the background maintenance. The `post` methods always enqueue,
//! and the `offer` methods fail if the queue is too long.

pub(crate) mod streams;

use hosting::{BlockingQueue, Clock, Waiters};
use machine_etcd::{EtcdMachine, MachineRequest, MachineResponse};
use node::Event;
use pipeline::{Applier, LogWriter, OrderWork, Orderer, StateWork};
use state::Outcome;
use upkeep::{Upkeep, peer_rpc};

use self::streams::WatchChannels;
use crate::error::{Error, StopReason};

/// The result of a proposal or a linearizable read. For a proposal, it is `Some` with the command's
/// result (the [`Outcome`]). For a read, it is `None`, and means that the applied state is now
/// recent enough to be read.
pub(crate) type ProposalOrReadResult = Result<Option<Outcome>, Error>;

/// The state machine of a member.
pub(crate) type HostedMachine = EtcdMachine<StopReason>;

/// The work queues of the member's four threads, and the callers that wait for their results.
pub(crate) struct WorkQueues {
    pub(crate) orderer: BlockingQueue<Orderer<HostedMachine>>,
    pub(crate) log_writer: BlockingQueue<LogWriter>,
    pub(crate) applier: BlockingQueue<Applier<HostedMachine>>,
    pub(crate) upkeep: BlockingQueue<Upkeep>,
    /// The proposals and linearizable reads in flight.
    pub(crate) pending_requests: Waiters<ProposalOrReadResult>,
    /// The queries to this member's state machine, such as lease renewals. They have their own
    /// limit, so that leases can be renewed however many writes are in flight.
    pub(crate) machine_requests: Waiters<Result<MachineResponse, Error>>,
    /// The pending requests for the node's status.
    pub(crate) status_requests: Waiters<Result<Box<node::Status>, Error>>,
    /// The pending requests that `upkeep` serves, such as peer RPCs.
    pub(crate) upkeep_requests: Waiters<Option<peer_rpc::PeerResponse>>,
    pub(crate) streams: WatchChannels,
}

impl WorkQueues {
    pub(crate) fn new(
        orderer: Orderer<HostedMachine>,
        writer: LogWriter,
        applier: Applier<HostedMachine>,
        upkeep: Upkeep,
        clock: Clock,
    ) -> Self {
        Self {
            orderer: BlockingQueue::new(orderer, clock),
            log_writer: BlockingQueue::new(writer, clock),
            applier: BlockingQueue::new(applier, clock),
            upkeep: BlockingQueue::new(upkeep, clock),
            upkeep_requests: Waiters::new(),
            pending_requests: Waiters::new(),
            machine_requests: Waiters::new(),
            status_requests: Waiters::new(),
            streams: WatchChannels::default(),
        }
    }

    /// Queues an event for the node, regardless of the queue's length.
    pub(crate) fn post(&self, event: Event) {
        self.orderer.post(OrderWork::Event(event));
    }

    /// Queues a request for the state machine, regardless of the queue's length.
    pub(crate) fn post_request(&self, request: MachineRequest) {
        self.applier.post(StateWork::Request(request));
    }

    /// Queues a request for the state machine. Fails if `waiting_max` items are already queued.
    pub(crate) fn offer_request(
        &self,
        request: MachineRequest,
        waiting_max: usize,
    ) -> Result<(), Error> {
        Ok(self.applier.offer(StateWork::Request(request), waiting_max)?)
    }

    /// Drops all queued work, and fails all pending requests.
    pub(crate) fn abort(&self) {
        self.orderer.abort();
        self.log_writer.abort();
        self.applier.abort();
        self.upkeep.abort();
        self.upkeep_requests.close(|| None);
        self.pending_requests.close(|| Err(Error::Stopped));
        self.machine_requests.close(|| Err(Error::Stopped));
        self.status_requests.close(|| Err(Error::Stopped));
        self.streams.clear();
    }
}
