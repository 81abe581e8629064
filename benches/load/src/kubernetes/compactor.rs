//! Compacts history the way kube-apiserver does.
//!
//! In each interval, the API servers race to update a key with a compare-and-swap on its version.
//! The winner compacts up to a revision that was current a few intervals ago.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{CompactionRequest, PutRequest, TxnResponse};

use super::findings::Findings;
use super::history::WatchHistories;
use super::objects::COMPACTION_KEY;
use super::requests::{ConnectionRole, Outbox, RequestPurpose};
use crate::maintenance::COMPACT;
use crate::request::{TXN, write_or_read};
use crate::wire::framed;

/// The compactor for one cluster.
#[derive(Debug)]
pub(super) struct Compactor {
    interval: Duration,
    next_due: Instant,
    /// The last known version of the compaction key.
    version: i64,
    /// The revisions recorded in recent intervals, oldest first.
    revisions: VecDeque<i64>,
    /// How many intervals of history are retained.
    intervals_retained: usize,
}

impl Compactor {
    pub(super) fn new(interval: Duration, intervals_retained: usize) -> Self {
        Self {
            interval,
            next_due: Instant::now() + interval,
            version: 0,
            revisions: VecDeque::new(),
            intervals_retained,
        }
    }

    /// Sets the start of the first interval.
    pub(super) fn start_at(&mut self, start: Instant) {
        self.next_due = start + self.interval;
    }

    /// Sends the compare-and-swap on the compaction key if the next compaction is due.
    pub(super) fn tick(&mut self, outbox: &mut Outbox) {
        if Instant::now() < self.next_due {
            return;
        }
        self.next_due += self.interval;
        let key = Bytes::from(COMPACTION_KEY);
        let version = TargetUnion::Version(self.version);
        let is_next = (CompareTarget::Version, CompareResult::Equal, version);
        let value = self.revisions.front().copied().unwrap_or(0).to_string().into();
        let put = PutRequest { key: key.clone(), value, ..PutRequest::default() };
        let claim = write_or_read(key, is_next, Operation::RequestPut(put));
        outbox.push(ConnectionRole::Updates, TXN, framed(&claim), RequestPurpose::CompactionClaim);
    }

    /// Handles the response to the compare-and-swap. Compacts if it succeeded, and otherwise takes
    /// the key's current version from the response.
    pub(super) fn handle_response(
        &mut self,
        response: &[u8],
        histories: &mut WatchHistories,
        findings: &mut Findings,
        outbox: &mut Outbox,
    ) {
        let Some(response) = findings.decode::<TxnResponse>("a compactor's turn", response) else {
            return;
        };
        if !response.succeeded {
            // An earlier update succeeded, but its response was lost.
            if let Some(Response::ResponseRange(range)) =
                response.responses.first().and_then(|response| response.response.as_ref())
            {
                self.version = range.kvs.first().map_or(0, |kv| kv.version);
            }
            return;
        }
        let revision = response.header.unwrap_or_default().revision;
        histories.acknowledge(revision, &COMPACTION_KEY.into(), findings);
        self.version += 1;
        self.revisions.push_back(revision);
        if self.revisions.len() > self.intervals_retained
            && let Some(revision) = self.revisions.pop_front()
        {
            let compaction = CompactionRequest { revision, physical: false };
            outbox.push(
                ConnectionRole::Updates,
                COMPACT,
                framed(&compaction),
                RequestPurpose::Compaction,
            );
        }
    }
}
