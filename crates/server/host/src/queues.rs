//! The queues between a member's threads and its clients: work goes in, and answers come out.

pub(crate) mod streams;

use hosting::{BlockingQueue, Clock, Waiters};
use machine_etcd::{EtcdMachine, MachineRequest, MachineResponse};
use node::Event;
use pipeline::{Applier, LogWriter, OrderWork, Orderer, StateWork};
use state::Verdict;
use upkeep::{Upkeep, peer_rpc};

use self::streams::WatchChannels;
use crate::error::{Error, StopReason};

/// The answer to a proposal or a read: the outcome of a command, or `None` when the published state
/// can be read.
pub(crate) type ProposalOrReadResult = Result<Option<Verdict>, Error>;

/// The state machine of a member.
pub(crate) type HostedMachine = EtcdMachine<StopReason>;

/// The work that waits for the four owners, and the callers that wait for its results.
pub(crate) struct WorkQueues {
    pub(crate) orderer: BlockingQueue<Orderer<HostedMachine>>,
    pub(crate) log_writer: BlockingQueue<LogWriter>,
    pub(crate) applier: BlockingQueue<Applier<HostedMachine>>,
    pub(crate) upkeep: BlockingQueue<Upkeep>,
    /// Proposals and reads that wait for a reply.
    pub(crate) waiters: Waiters<ProposalOrReadResult>,
    /// Questions to this member's state machine. They are counted apart from requests, so that
    /// leases can be renewed however many writes wait.
    pub(crate) machine_requests: Waiters<Result<MachineResponse, Error>>,
    /// Requests for the node's status.
    pub(crate) status_requests: Waiters<Result<Box<node::Status>, Error>>,
    /// Questions of peers that upkeep answers.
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
            waiters: Waiters::new(),
            machine_requests: Waiters::new(),
            status_requests: Waiters::new(),
            streams: WatchChannels::default(),
        }
    }

    /// Queues an event for the node, however much work waits already.
    pub(crate) fn post(&self, event: Event) {
        self.orderer.post(OrderWork::Event(event));
    }

    /// Queues a request for the state machine, however much work waits already.
    pub(crate) fn post_request(&self, request: MachineRequest) {
        self.applier.post(StateWork::Request(request));
    }

    /// Queues a request for the state machine, unless so much work waits already.
    pub(crate) fn offer_request(
        &self,
        request: MachineRequest,
        waiting_max: usize,
    ) -> Result<(), Error> {
        Ok(self.applier.offer(StateWork::Request(request), waiting_max)?)
    }

    /// Drops the work that waits, and answers the callers that wait with an error.
    pub(crate) fn abort(&self) {
        self.orderer.abort();
        self.log_writer.abort();
        self.applier.abort();
        self.upkeep.abort();
        self.upkeep_requests.close(|| None);
        self.waiters.close(|| Err(Error::Stopped));
        self.machine_requests.close(|| Err(Error::Stopped));
        self.status_requests.close(|| Err(Error::Stopped));
        self.streams.clear();
    }
}
