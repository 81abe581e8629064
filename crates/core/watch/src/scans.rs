//! Shares storage engine reads among the watchers that are catching up.
//!
//! Watchers wait in one queue. A read starts at the next revision that the first watcher needs, and
//! collects the changes that any queued watcher needs. The result then serves every watcher whose
//! next revision it covers. The other watchers keep their position in the queue. Watchers at
//! similar revisions therefore end up advancing together.
//!
//! Every second read instead starts with a watcher of the next stream, round-robin, so that a
//! stream with many watchers cannot starve the others.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use mvcc::{Changes, Fault, KeyView, RevisionKey, Selection, Step};
use units::Revision;

use crate::matching::WatcherIndex;
use crate::watcher::{WatcherKey, WatcherState};
use crate::{EventSpan, ReadOutcome, ReadRequest, StreamId, WantedChanges, WatchId};

/// The maximum number of watchers that share a read. This bounds the time that preparing a read
/// takes.
const WATCHERS_PER_READ_MAX: usize = 4_096;

/// The maximum number of queued watchers that are searched for the next stream. Comparing this many
/// IDs takes a fraction of a millisecond.
const ROTATION_SEARCH_MAX: usize = 128 << 10;

/// The maximum number of bytes that one read scans, matching or not. This bounds how long other
/// watchers wait.
const READ_BYTES_MAX: usize = 16 << 20;

/// The memory limit for the events of one revision that is read from the engine. It equals the size
/// of a stream's queue, and exceeds the default limit on a value.
const REVISION_BYTES_MAX: usize = 4 << 20;

/// A watcher's request for changes from the engine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScanRequest {
    pub(crate) key: WatcherKey,
    /// Distinguishes the watcher from a later one with the same key.
    pub(crate) token: u64,
    /// The first revision that the watcher has not received.
    pub(crate) next: Revision,
}

/// The watchers that are waiting for an engine read, and the state of the current read.
#[derive(Debug, Default)]
pub(crate) struct SharedScans {
    /// Some of these watchers may have been canceled since they were added.
    queue: VecDeque<ScanRequest>,
    stage: ScanStage,
    next_token: u64,
    /// Whether the next read starts with the stream after `last_promoted`, instead of with the
    /// first watcher in the queue.
    is_rotating: bool,
    /// The stream that was most recently moved to the front.
    last_promoted: Option<StreamId>,
}

#[derive(Debug, Default)]
enum ScanStage {
    #[default]
    Idle,
    /// A read starting at `from` is in flight for the first `batch_len` watchers in the queue.
    Reading { token: u64, from: Revision, batch_len: usize },
    /// Watchers are being served from the read's result.
    Serving(ScanResult),
}

/// The result of a read.
#[derive(Debug)]
pub(crate) struct ScanResult {
    pub(crate) changes: Vec<Arc<Changes>>,
    /// For a revision that is too large for memory, the position of each watcher's events, keyed by
    /// its token. `changes` is then empty.
    pub(crate) spans: BTreeMap<u64, EventSpan>,
    /// The changes are complete up to this revision.
    pub(crate) through: Revision,
    /// The watchers that have not yet received all of these changes.
    pub(crate) requests: VecDeque<ScanRequest>,
}

impl SharedScans {
    /// Adds a watcher to the queue. Returns the token of its request.
    pub(crate) fn push(&mut self, key: WatcherKey, next: Revision) -> u64 {
        let token = self.new_token();
        self.queue.push_back(ScanRequest { key, token, next });
        token
    }

    /// Starts a read up to the revision `to`, if a watcher is waiting and the previous result has
    /// been consumed. `find_watcher` returns a request's watcher, or `None` if the request is
    /// stale.
    ///
    /// The read stops after `bytes_max` of events, because events that do not fit in a stream's
    /// queue would have to be read again.
    pub(crate) fn start_read<'a>(
        &mut self,
        to: Revision,
        bytes_max: usize,
        find_watcher: impl Fn(&ScanRequest) -> Option<&'a WatcherState>,
    ) -> Option<ReadRequest> {
        if self.current_result().is_some() || matches!(self.stage, ScanStage::Reading { .. }) {
            return None;
        }
        while find_watcher(self.queue.front()?).is_none() {
            self.queue.pop_front();
        }
        if self.is_rotating {
            self.promote_next_stream(&|request| find_watcher(request).is_some());
        }
        self.is_rotating = !self.is_rotating;
        let from = self.queue.front()?.next;
        let batch_len = self.queue.len().min(WATCHERS_PER_READ_MAX);
        let requests = self.queue.iter().take(batch_len).filter(|request| request.next >= from);
        let wanted = requests.filter_map(|request| {
            let watcher = find_watcher(request)?;
            let interval = watcher.interval.clone();
            let filters = watcher.filters;
            Some(WantedChanges { token: request.token, from: request.next, interval, filters })
        });
        let mut wanted: Vec<_> = wanted.collect();
        wanted.sort_by_key(|wanted| wanted.from);
        let pinned = find_watcher(self.queue.front()?)?.pinned_view_with(from).unwrap_or_default();
        let token = self.new_token();
        self.stage = ScanStage::Reading { token, from, batch_len };
        let revision_bytes_max = REVISION_BYTES_MAX;
        Some(ReadRequest { token, wanted, pinned, from, to, bytes_max, revision_bytes_max })
    }

    /// Accepts the result of the read in flight. Returns the watchers that leave the queue because
    /// their next revision is compacted.
    pub(crate) fn finish_read(
        &mut self,
        completed_token: u64,
        outcome: ReadOutcome,
    ) -> VecDeque<ScanRequest> {
        let ScanStage::Reading { token, from, batch_len } = core::mem::take(&mut self.stage) else {
            unreachable!("a read must be in flight when its result arrives");
        };
        assert_eq!(completed_token, token, "the result must belong to the read in flight");
        let (requests, others): (VecDeque<_>, VecDeque<_>) =
            self.queue.drain(..batch_len).partition(|request| match &outcome {
                ReadOutcome::Changes { through, .. } => (from..=*through).contains(&request.next),
                ReadOutcome::Compacted { revision } => request.next < *revision,
                ReadOutcome::Large { .. } => request.next == from,
            });
        others.into_iter().rev().for_each(|request| self.queue.push_front(request));
        let (changes, spans, through) = match outcome {
            ReadOutcome::Changes { changes, through } => (changes, BTreeMap::new(), through),
            ReadOutcome::Compacted { .. } => return requests,
            ReadOutcome::Large { spans } => (Vec::new(), spans, from),
        };
        self.stage = ScanStage::Serving(ScanResult { changes, spans, through, requests });
        VecDeque::new()
    }

    /// Returns the last read's result, as long as any watcher still needs it.
    pub(crate) fn current_result(&mut self) -> Option<&mut ScanResult> {
        if matches!(&self.stage, ScanStage::Serving(result) if result.requests.is_empty()) {
            self.stage = ScanStage::Idle;
        }
        match &mut self.stage {
            ScanStage::Serving(result) => Some(result),
            ScanStage::Idle | ScanStage::Reading { .. } => None,
        }
    }

    /// Moves the first watcher of the next stream, in cyclic ID order, to the front of the queue.
    fn promote_next_stream(&mut self, is_waiting: &dyn Fn(&ScanRequest) -> bool) {
        let last_promoted = self.last_promoted;
        // `key.0` is the stream ID. Streams after `last_promoted` rank first, and then the IDs wrap
        // around.
        let rank = |request: &ScanRequest| (Some(request.key.0) <= last_promoted, request.key.0);
        let mut best: Option<(usize, ScanRequest)> = None;
        for (position, request) in self.queue.iter().enumerate().take(ROTATION_SEARCH_MAX) {
            if best.is_none_or(|(_, best)| rank(request) < rank(&best)) && is_waiting(request) {
                best = Some((position, *request));
            }
        }
        if let Some((position, request)) = best {
            self.queue.remove(position);
            self.queue.push_front(request);
            self.last_promoted = Some(request.key.0);
        }
    }

    fn new_token(&mut self) -> u64 {
        self.next_token += 1;
        self.next_token
    }
}

impl ReadRequest {
    /// Reads the requested changes, up to the limits of one read. Changes to unwatched keys use no
    /// memory, however many a revision has.
    ///
    /// # Errors
    ///
    /// Returns a `Fault` if the engine cannot be read.
    pub fn read(&self, newest: &KeyView) -> Result<ReadOutcome, Fault> {
        let pinned = self.pinned.upgrade();
        let keys = pinned.as_deref().unwrap_or(newest);
        if self.from < keys.compacted() {
            return Ok(ReadOutcome::Compacted { revision: keys.compacted() });
        }
        let mut started = WatcherIndex::default();
        let mut not_started = self.wanted.iter().peekable();
        let wants = &mut |revision: Revision, key: &[u8]| {
            while let Some(wanted) = not_started.next_if(|wanted| wanted.from <= revision) {
                // Use a dummy watcher: it only matters whether any watcher needs the key.
                started.insert(&wanted.interval, (StreamId(0), WatchId(0)));
            }
            let mut is_needed = false;
            started.visit(key, &mut |_| is_needed = true);
            is_needed
        };
        let selection = Selection {
            wants,
            kept_bytes_max: self.bytes_max,
            read_bytes_max: READ_BYTES_MAX,
            revision_bytes_max: self.revision_bytes_max,
        };
        let to = self.to.min(keys.revision());
        let (changes, through) = keys.select(self.from, to, selection)?;
        // The read made no progress, so the first revision exceeds `revision_bytes_max`.
        if through < to && through < self.from {
            return Ok(ReadOutcome::Large { spans: self.spans(keys)? });
        }
        Ok(ReadOutcome::Changes { changes, through })
    }

    /// Finds the positions of each watcher's events in the first revision, without buffering the
    /// events.
    fn spans(&self, keys: &KeyView) -> Result<BTreeMap<u64, EventSpan>, Fault> {
        let mut index = WatcherIndex::default();
        let mut filters = BTreeMap::new();
        for wanted in self.wanted.iter().take_while(|wanted| wanted.from == self.from) {
            // The index stores watcher keys, so pass the token as the stream ID.
            index.insert(&wanted.interval, (StreamId(wanted.token), WatchId(0)));
            filters.insert(wanted.token, wanted.filters);
        }
        let mut spans = BTreeMap::new();
        let positions = RevisionKey::first(self.from)..=RevisionKey::last(self.from);
        keys.each_change(positions, &mut |change| {
            let sub_revision = change.at().sub;
            index.visit(change.key(), &mut |(StreamId(token), _)| {
                if filters[&token].allows(change.kind()) {
                    let span = spans.entry(token).or_insert(EventSpan {
                        first: sub_revision,
                        last: sub_revision,
                        count: 0,
                    });
                    span.last = sub_revision;
                    span.count += 1;
                }
            });
            Step::Next
        })?;
        Ok(spans)
    }
}
