//! The simulated clients, which send the same kinds of requests as etcd's clients. Each has at most
//! one request in flight.

mod commands;
mod requests;
mod users;
mod watching;

use std::collections::BTreeMap;

use bytes::Bytes;
use node::Ticket;
use prost::Message;
use proto::etcdserverpb::{RangeRequest, TxnRequest, request_op};
use proto::mvccpb::KeyValue;
use proto::spliced::{RangeResponse, Response, TxnResponse};
use state::Command;
use state::auth::Caller;
use units::{NodeId, Time};

use crate::checks::linearizability::CallRecorder;
use crate::checks::real_time::{ReadPoint, RealTimeOrder};
use crate::random::Random;

pub(crate) use users::auth_setup;
pub(crate) use watching::{Streams, WatchClient};

/// A client's request.
#[derive(Clone, Debug)]
pub(crate) enum ClientRequest {
    /// Renew a lease.
    KeepAlive(i64),
    /// Hash the keyspace up to a revision.
    Hash(i64),
    /// Read the current state (linearizable).
    Read(Query),
    /// Read the state of any member (serializable).
    SerializableRead(Query),
    /// Change something.
    Write(Box<Command>),
}

/// A read of the keyspace.
#[derive(Clone, Debug)]
pub(crate) enum Query {
    Range(RangeRequest),
    Txn(TxnRequest),
}

impl ClientRequest {
    /// Returns whether the request needs a quorum to complete.
    fn needs_consensus(&self) -> bool {
        matches!(self, Self::Read(_) | Self::Write(_))
    }

    /// Returns the name under which the tally counts the request.
    fn name(&self) -> &'static str {
        match self {
            Self::KeepAlive(_) => "keep-alive",
            Self::Hash(_) => "hash",
            Self::Read(Query::Range(_)) => "range",
            Self::Read(Query::Txn(_)) => "reading txn",
            Self::SerializableRead(_) => "serializable read",
            Self::Write(command) => match &**command {
                Command { put: Some(_), .. } => "put",
                Command { delete_range: Some(_), .. } => "delete-range",
                Command { txn: Some(txn), .. } if is_nested(txn) => "nested txn",
                Command { txn: Some(_), .. } => "txn",
                Command { compaction: Some(_), .. } => "compaction",
                Command { lease_grant: Some(_), .. } => "lease grant",
                Command { lease_revoke: Some(_), .. } => "lease revoke",
                Command { authenticate: Some(_), .. } => "login",
                _ => "change of users",
            },
        }
    }
}

fn is_nested(txn: &TxnRequest) -> bool {
    let mut all = txn.success.iter().chain(&txn.failure);
    all.any(|op| matches!(op.request, Some(request_op::Request::RequestTxn(_))))
}

/// The response to a read.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum QueryResponse {
    Range(RangeResponse),
    Txn(TxnResponse),
}

impl QueryResponse {
    /// Returns the keys of all records in the response.
    pub(crate) fn keys(&self) -> Vec<Bytes> {
        let ranges: Vec<&RangeResponse> = match self {
            Self::Range(range) => vec![range],
            Self::Txn(txn) => {
                let ranges = txn.responses.iter().filter_map(|one| match &one.response {
                    Some(Response::ResponseRange(range)) => Some(range),
                    _ => None,
                });
                ranges.collect()
            }
        };
        let records = ranges.into_iter().flat_map(|range| range.kvs.iter());
        let key = |record: &[u8]| KeyValue::decode(record).expect("records are encoded").key;
        records.map(key).collect()
    }
}

/// All clients.
pub(crate) struct Clients {
    pub(crate) sessions: Vec<Session>,
    keys: usize,
    last_ticket: u64,
    pending: BTreeMap<Ticket, PendingRequest>,
    pub(crate) real_time: RealTimeOrder,
    pub(crate) calls: CallRecorder,
    pub(crate) completed: u64,
    /// The number of completed requests that needed a quorum.
    pub(crate) completed_by_quorum: u64,
}

/// One client.
pub(crate) struct Session {
    pub(crate) random: Random,
    /// The last request, if it got no response and will be retried.
    retry: Option<ClientRequest>,
    /// The user as which the client has logged in, and the auth revision at that time.
    login: Option<Caller<'static>>,
}

/// A request in flight.
struct PendingRequest {
    client: usize,
    node: NodeId,
    /// The latest position that any client had seen when this request was sent.
    floor: ReadPoint,
    request: ClientRequest,
    sent_at: Time,
}

impl Clients {
    pub(crate) fn new(sessions: usize, keys: usize, root: &Random) -> Self {
        let session =
            |nth| Session { random: root.stream("client", nth), retry: None, login: None };
        Self {
            sessions: (0..sessions as u64).map(session).collect(),
            keys,
            last_ticket: 0,
            pending: BTreeMap::new(),
            real_time: RealTimeOrder::default(),
            calls: CallRecorder::default(),
            completed: 0,
            completed_by_quorum: 0,
        }
    }

    /// Returns a new, unique request ID.
    pub(crate) fn next_ticket(&mut self) -> Ticket {
        self.last_ticket += 1;
        Ticket(self.last_ticket)
    }

    /// Returns the requests that are in flight at this member.
    pub(crate) fn pending_at(&self, node: NodeId) -> Vec<Ticket> {
        let waiting = self.pending.iter().filter(|(_, waiting)| waiting.node == node);
        waiting.map(|(ticket, _)| *ticket).collect()
    }

    /// Returns the client's request in flight, if it has one.
    pub(crate) fn pending_of(&self, client: usize) -> Option<Ticket> {
        let mut waiting = self.pending.iter();
        waiting.find(|(_, waiting)| waiting.client == client).map(|(ticket, _)| *ticket)
    }
}
