//! Records the calls of all clients, and what they returned.

use std::collections::BTreeMap;

use node::Ticket;
use proto::etcdserverpb::request_op::Request;
use proto::spliced::Response;
use state::{Command, Refusal, Verdict};

use super::object::{Operation, Seen};
use crate::workload::{Answer, ClientRequest, Query};

/// The maximum number of calls in a history. Later calls are left out. Calls that return later have
/// an unknown outcome. The calls before can be explained without them.
const CALLS_MAX: usize = 2_000;

/// A call of a client.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) asked: Operation,
    pub(crate) seen: Seen,
    /// When the call was made, and when it returned, if it did. These are logical times.
    pub(crate) called: u64,
    pub(crate) returned: Option<u64>,
}

/// The calls of all clients so far.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    all: Vec<Call>,
    open: BTreeMap<Ticket, usize>,
    now: u64,
    is_over: bool,
}

impl Calls {
    /// Records that a client sends a request.
    pub(crate) fn called(&mut self, ticket: Ticket, wanted: &ClientRequest) {
        self.is_over |= self.all.len() == CALLS_MAX;
        let Some(asked) = asked(wanted).filter(|_| !self.is_over) else { return };
        self.open.insert(ticket, self.all.len());
        let called = self.tick();
        self.all.push(Call { asked, seen: Seen::Nothing, called, returned: None });
    }

    /// Records the answer to a request.
    pub(crate) fn returned(&mut self, ticket: Ticket, seen: Seen) {
        let now = self.tick();
        if let Some(nth) = self.open.remove(&ticket).filter(|_| !self.is_over) {
            (self.all[nth].seen, self.all[nth].returned) = (seen, Some(now));
        }
    }

    /// Records that a request was rejected, so that it will never be executed.
    pub(crate) fn rejected(&mut self, ticket: Ticket) {
        self.returned(ticket, Seen::Never);
    }

    /// Records that the client does not wait any more, so that the outcome stays unknown.
    pub(crate) fn given_up(&mut self, ticket: Ticket) {
        self.open.remove(&ticket);
    }

    /// The calls that say something about the keyspace: all except rejected requests, and reads
    /// without an answer.
    pub(crate) fn relevant(&self) -> Vec<Call> {
        let relevant = |call: &&Call| match call.seen {
            Seen::Never => false,
            Seen::Nothing => call.asked.writes(),
            Seen::Answer(_) | Seen::Done | Seen::Refused(_) => true,
        };
        self.all.iter().filter(relevant).cloned().collect()
    }

    fn tick(&mut self) -> u64 {
        self.now += 1;
        self.now
    }
}

/// The request, or `None` if it says nothing about the current keyspace.
fn asked(wanted: &ClientRequest) -> Option<Operation> {
    match wanted {
        ClientRequest::Read(Query::Range(range)) => {
            Some(Operation::Keys(Request::RequestRange(range.clone())))
        }
        ClientRequest::Read(Query::Txn(txn)) => {
            Some(Operation::Keys(Request::RequestTxn(txn.clone())))
        }
        ClientRequest::Hash(_) | ClientRequest::KeepAlive(_) | ClientRequest::ReadOld(_) => None,
        ClientRequest::Write(command) => written(command),
    }
}

fn written(command: &Command) -> Option<Operation> {
    let put = command.put.clone().map(Request::RequestPut);
    let delete = command.delete_range.clone().map(Request::RequestDeleteRange);
    let txn = command.txn.clone().map(Request::RequestTxn);
    let grant = command.lease_grant.as_ref().map(|grant| Operation::Grant(grant.id));
    let revoke = command.lease_revoke.as_ref().map(|revoke| Operation::Revoke(revoke.id));
    put.or(delete).or(txn).map(Operation::Keys).or(grant).or(revoke)
}

impl Seen {
    /// The answer to a write.
    pub(crate) fn of_write(result: &Result<Verdict, Refusal>) -> Self {
        match result {
            Ok(Verdict::Put(put)) => Self::Answer(Response::ResponsePut(put.clone())),
            Ok(Verdict::DeleteRange(delete)) => {
                Self::Answer(Response::ResponseDeleteRange(delete.clone()))
            }
            Ok(Verdict::Txn(txn)) => Self::Answer(Response::ResponseTxn(txn.clone())),
            Ok(_) => Self::Done,
            Err(refusal) => Self::of_refusal(*refusal),
        }
    }

    /// The answer to a read.
    pub(crate) fn of_read(found: &Result<Answer, Refusal>) -> Self {
        match found {
            Ok(Answer::Range(range)) => Self::Answer(Response::ResponseRange(range.clone())),
            Ok(Answer::Txn(txn)) => Self::Answer(Response::ResponseTxn(txn.clone())),
            Err(refusal) => Self::of_refusal(*refusal),
        }
    }

    fn of_refusal(refusal: Refusal) -> Self {
        match refusal {
            // The search knows neither users nor alarms. These refusals say nothing about keys.
            Refusal::Auth(_) | Refusal::Corrupt => Self::Never,
            refusal => Self::Refused(refusal),
        }
    }
}
