//! Compaction in the way of kube-apiserver. In each interval, API servers try to update a key, and
//! compare its version. The one that succeeds compacts the history, up to a revision that was
//! current some intervals ago.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{CompactionRequest, PutRequest, TxnResponse};

use super::findings::Findings;
use super::history::Histories;
use super::objects::COMPACTION_KEY;
use super::requests::{Call, Outbox, Role};
use crate::request::{TXN, write_or_read};
use crate::upkeep::COMPACT;
use crate::wire::framed;

/// The compactor of one system.
#[derive(Debug)]
pub(super) struct Compactor {
    interval: Duration,
    next_due: Instant,
    /// The last known version of the key.
    version: i64,
    /// The revisions of the last intervals, oldest first.
    revisions: VecDeque<i64>,
    /// How many intervals of history are kept.
    intervals_kept: usize,
}

impl Compactor {
    pub(super) fn new(interval: Duration, intervals_kept: usize) -> Self {
        Self {
            interval,
            next_due: Instant::now() + interval,
            version: 0,
            revisions: VecDeque::new(),
            intervals_kept,
        }
    }

    /// Sets the start of the first interval.
    pub(super) fn begin(&mut self, start: Instant) {
        self.next_due = start + self.interval;
    }

    /// Tries to update the key if the next compaction is due.
    pub(super) fn maintain(&mut self, outbox: &mut Outbox) {
        if Instant::now() < self.next_due {
            return;
        }
        self.next_due += self.interval;
        let key = Bytes::from(COMPACTION_KEY);
        let version = TargetUnion::Version(self.version);
        let is_next = (CompareTarget::Version, CompareResult::Equal, version);
        let value = self.revisions.front().copied().unwrap_or(0).to_string().into();
        let put = PutRequest { key: key.clone(), value, ..PutRequest::default() };
        let turn = write_or_read(key, is_next, Operation::RequestPut(put));
        outbox.ask(Role::Updates, TXN, framed(&turn), Call::CompactionTurn);
    }

    /// Handles the response to that update. Compacts if it succeeded, otherwise reads the key's
    /// current version.
    pub(super) fn answer(
        &mut self,
        answer: &[u8],
        histories: &mut Histories,
        findings: &mut Findings,
        outbox: &mut Outbox,
    ) {
        let Some(answer) = findings.decode::<TxnResponse>("a compactor's turn", answer) else {
            return;
        };
        if !answer.succeeded {
            // An earlier update has succeeded, although its response was lost.
            if let Some(Response::ResponseRange(range)) =
                answer.responses.first().and_then(|answer| answer.response.as_ref())
            {
                self.version = range.kvs.first().map_or(0, |kv| kv.version);
            }
            return;
        }
        let revision = answer.header.unwrap_or_default().revision;
        histories.acknowledge(revision, &COMPACTION_KEY.into(), findings);
        self.version += 1;
        self.revisions.push_back(revision);
        if self.revisions.len() > self.intervals_kept
            && let Some(revision) = self.revisions.pop_front()
        {
            let compaction = CompactionRequest { revision, physical: false };
            outbox.ask(Role::Updates, COMPACT, framed(&compaction), Call::Compaction);
        }
    }
}
