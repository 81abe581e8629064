//! Records all client calls and their responses, as input for the linearizability search.

use std::collections::BTreeMap;

use node::Ticket;
use proto::etcdserverpb::request_op::Request;
use proto::spliced::Response;
use state::{Command, Outcome, Refusal};

use super::spec::{CallOutcome, Operation};
use crate::workload::{ClientRequest, Query, QueryResponse};

/// The maximum number of calls in a history. Later calls are omitted, and calls that are still in
/// flight at that point keep an unknown outcome. So the recorded calls can be explained without the
/// omitted ones.
const CALLS_MAX: usize = 2_000;

/// One client call, with its outcome.
#[derive(Clone, Debug)]
pub(crate) struct ClientCall {
    pub(crate) operation: Operation,
    pub(crate) outcome: CallOutcome,
    /// When the call was made, and when it returned, if it did. These are logical times.
    pub(crate) called: u64,
    pub(crate) returned: Option<u64>,
}

/// The calls of all clients so far.
#[derive(Debug, Default)]
pub(crate) struct CallRecorder {
    all: Vec<ClientCall>,
    in_flight: BTreeMap<Ticket, usize>,
    now: u64,
    is_full: bool,
}

impl CallRecorder {
    /// Records that a client sends a request.
    pub(crate) fn record_call(&mut self, ticket: Ticket, request: &ClientRequest) {
        self.is_full |= self.all.len() == CALLS_MAX;
        let Some(operation) = operation(request).filter(|_| !self.is_full) else { return };
        self.in_flight.insert(ticket, self.all.len());
        let called = self.tick();
        self.all.push(ClientCall {
            operation,
            outcome: CallOutcome::Unknown,
            called,
            returned: None,
        });
    }

    /// Records the response to a request.
    pub(crate) fn record_return(&mut self, ticket: Ticket, outcome: CallOutcome) {
        let now = self.tick();
        if let Some(nth) = self.in_flight.remove(&ticket).filter(|_| !self.is_full) {
            self.all[nth].outcome = outcome;
            self.all[nth].returned = Some(now);
        }
    }

    /// Records that a request was rejected, so that it will never be executed.
    pub(crate) fn record_rejection(&mut self, ticket: Ticket) {
        self.record_return(ticket, CallOutcome::Rejected);
    }

    /// Records that the client has stopped waiting, so the outcome stays unknown.
    pub(crate) fn record_abandoned(&mut self, ticket: Ticket) {
        self.in_flight.remove(&ticket);
    }

    /// Returns the calls that constrain the keyspace: all except rejected requests and reads
    /// without a response.
    pub(crate) fn relevant(&self) -> Vec<ClientCall> {
        let relevant = |call: &&ClientCall| match call.outcome {
            CallOutcome::Rejected => false,
            CallOutcome::Unknown => call.operation.is_write(),
            CallOutcome::Response(_) | CallOutcome::Done | CallOutcome::Refused(_) => true,
        };
        self.all.iter().filter(relevant).cloned().collect()
    }

    fn tick(&mut self) -> u64 {
        self.now += 1;
        self.now
    }
}

/// Converts a request to an operation. Returns `None` if it says nothing about the current
/// keyspace.
fn operation(request: &ClientRequest) -> Option<Operation> {
    match request {
        ClientRequest::Read(Query::Range(range)) => {
            Some(Operation::Keys(Request::RequestRange(range.clone())))
        }
        ClientRequest::Read(Query::Txn(txn)) => {
            Some(Operation::Keys(Request::RequestTxn(txn.clone())))
        }
        ClientRequest::Hash(_)
        | ClientRequest::KeepAlive(_)
        | ClientRequest::SerializableRead(_) => None,
        ClientRequest::Write(command) => write_operation(command),
    }
}

fn write_operation(command: &Command) -> Option<Operation> {
    let put = command.put.clone().map(Request::RequestPut);
    let delete = command.delete_range.clone().map(Request::RequestDeleteRange);
    let txn = command.txn.clone().map(Request::RequestTxn);
    let grant = command.lease_grant.as_ref().map(|grant| Operation::Grant(grant.id));
    let revoke = command.lease_revoke.as_ref().map(|revoke| Operation::Revoke(revoke.id));
    put.or(delete).or(txn).map(Operation::Keys).or(grant).or(revoke)
}

impl CallOutcome {
    /// Converts the result of a write.
    pub(crate) fn from_write(result: &Result<Outcome, Refusal>) -> Self {
        match result {
            Ok(Outcome::Put(put)) => Self::Response(Response::ResponsePut(put.clone())),
            Ok(Outcome::DeleteRange(delete)) => {
                Self::Response(Response::ResponseDeleteRange(delete.clone()))
            }
            Ok(Outcome::Txn(txn)) => Self::Response(Response::ResponseTxn(txn.clone())),
            Ok(_) => Self::Done,
            Err(refusal) => Self::from_refusal(*refusal),
        }
    }

    /// Converts the result of a read.
    pub(crate) fn from_read(found: &Result<QueryResponse, Refusal>) -> Self {
        match found {
            Ok(QueryResponse::Range(range)) => {
                Self::Response(Response::ResponseRange(range.clone()))
            }
            Ok(QueryResponse::Txn(txn)) => Self::Response(Response::ResponseTxn(txn.clone())),
            Err(refusal) => Self::from_refusal(*refusal),
        }
    }

    fn from_refusal(refusal: Refusal) -> Self {
        match refusal {
            // The search knows neither users nor alarms. These refusals say nothing about keys.
            Refusal::Auth(_) | Refusal::Corrupt => Self::Rejected,
            refusal => Self::Refused(refusal),
        }
    }
}
