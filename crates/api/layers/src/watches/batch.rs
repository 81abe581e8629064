//! Encodes the events of an upstream watcher once, and builds the responses of all client watchers
//! that share it from the encoded events.

use std::collections::VecDeque;
use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::{ResponseHeader, WatchCreateRequest};
use proto::mvccpb::{self, event::EventType};
use proto::spliced::{Records, WatchResponse};
use tokio::time::Instant;

/// The size limit of a fragment, unless it holds a single event. This is etcd's default.
const FRAGMENT_BYTES_MAX: usize = 2 << 20;

/// The approximate memory that an event uses in addition to its encoding.
const EVENT_OVERHEAD_BYTES: usize = 256;

/// The upstream sends progress notifications only while a range has no events. So a watcher whose
/// filters drop every event gets one from this layer instead, at etcd's default interval.
const FILTERED_PROGRESS_INTERVAL: Duration = Duration::from_secs(600);

/// The encoded events of one or more complete revisions.
pub(super) struct EventBatch {
    header: ResponseHeader,
    events: Vec<EncodedEvent>,
    pub(super) first_revision: i64,
    pub(super) last_revision: i64,
    /// The approximate memory that the batch uses.
    pub(super) bytes: usize,
    /// Whether the batch has been sent to any watcher.
    is_sent: AtomicBool,
}

struct EncodedEvent {
    revision: i64,
    is_put: bool,
    with_prev_kv: Bytes,
    /// A prefix of `with_prev_kv`, which works because `prev_kv` is the last field of an event.
    without_prev_kv: Bytes,
}

impl EventBatch {
    /// Encodes `events` as a batch. Returns `None` if there are no events.
    pub(super) fn new(header: ResponseHeader, events: Vec<mvccpb::Event>) -> Option<Self> {
        let encode = |mut event: mvccpb::Event| {
            let with_prev_kv = Bytes::from(event.encode_to_vec());
            event.prev_kv = None;
            EncodedEvent {
                revision: event.kv.as_ref().map_or(0, |kv| kv.mod_revision),
                is_put: event.r#type == i32::from(EventType::Put),
                without_prev_kv: with_prev_kv.slice(..event.encoded_len()),
                with_prev_kv,
            }
        };
        let events: Vec<_> = events.into_iter().map(encode).collect();
        let first_revision = events.first()?.revision;
        let last_revision = events.last()?.revision;
        let bytes = events.iter().map(|it| it.with_prev_kv.len() + EVENT_OVERHEAD_BYTES).sum();
        Some(Self {
            header,
            events,
            first_revision,
            last_revision,
            bytes,
            is_sent: AtomicBool::new(false),
        })
    }

    /// Marks this batch as sent to a watcher, and returns whether it was already sent to another.
    pub(super) fn mark_sent(&self) -> bool {
        self.is_sent.load(Ordering::Relaxed) || self.is_sent.swap(true, Ordering::Relaxed)
    }
}

/// A client's watcher: its position and the options from its create request.
pub(super) struct ClientWatcher {
    /// The first revision that the watcher still needs.
    pub(super) next_revision: i64,
    /// The requested start revision. As in etcd, the watcher gets no progress notification before
    /// it.
    pub(super) start_revision: i64,
    wants_puts: bool,
    wants_deletes: bool,
    wants_prev_kv: bool,
    wants_fragments: bool,
    wants_progress: bool,
    last_response_at: Instant,
}

impl ClientWatcher {
    pub(super) fn new(request: &WatchCreateRequest, next_revision: i64) -> Self {
        let passes_filter = |filter: FilterType| !request.filters.contains(&i32::from(filter));
        Self {
            next_revision,
            start_revision: request.start_revision,
            wants_puts: passes_filter(FilterType::Noput),
            wants_deletes: passes_filter(FilterType::Nodelete),
            wants_prev_kv: request.prev_kv,
            wants_fragments: request.fragment,
            wants_progress: request.progress_notify,
            last_response_at: Instant::now(),
        }
    }

    /// Queues the events in `batch` that this watcher needs, and returns whether there were any.
    pub(super) fn queue_events(
        &mut self,
        watch_id: i64,
        batch: &EventBatch,
        now: Instant,
        out: &mut VecDeque<WatchResponse>,
    ) -> bool {
        if batch.last_revision < self.next_revision {
            return false;
        }
        let first_needed = mem::replace(&mut self.next_revision, batch.last_revision + 1);
        let mut response = empty_response(watch_id, batch.header);
        let overhead =
            || WatchResponse { fragment: true, ..empty_response(watch_id, batch.header) };
        let overhead = if self.wants_fragments { overhead().encoded_len() } else { 0 };
        let mut bytes = overhead;
        for event in &batch.events {
            let passes_filter = if event.is_put { self.wants_puts } else { self.wants_deletes };
            if event.revision < first_needed || !passes_filter {
                continue;
            }
            let encoded =
                if self.wants_prev_kv { &event.with_prev_kv } else { &event.without_prev_kv };
            let field_bytes = Records::encoded_len_of(encoded.len());
            if self.wants_fragments
                && !response.events.is_empty()
                && bytes + field_bytes >= FRAGMENT_BYTES_MAX
            {
                let full = mem::replace(&mut response, empty_response(watch_id, batch.header));
                out.push_back(WatchResponse { fragment: true, ..full });
                bytes = overhead;
            }
            response.events.push(encoded.clone());
            bytes += field_bytes;
        }
        let has_events = !response.events.is_empty();
        if has_events {
            out.push_back(response);
            self.last_response_at = now;
        } else if now.duration_since(self.last_response_at) >= FILTERED_PROGRESS_INTERVAL {
            self.queue_progress(
                watch_id,
                ResponseHeader { revision: batch.last_revision, ..batch.header },
                now,
                out,
            );
        }
        has_events
    }

    /// Queues a progress notification if the watcher requested them, unless the revision in
    /// `header` is before the watcher's start or current position.
    pub(super) fn queue_progress(
        &mut self,
        watch_id: i64,
        header: ResponseHeader,
        now: Instant,
        out: &mut VecDeque<WatchResponse>,
    ) {
        if self.wants_progress && self.start_revision.max(self.next_revision - 1) <= header.revision
        {
            out.push_back(empty_response(watch_id, header));
            self.last_response_at = now;
        }
    }
}

/// Returns a watch response without events.
pub(super) fn empty_response(watch_id: i64, header: ResponseHeader) -> WatchResponse {
    WatchResponse { header: Some(header), watch_id, ..WatchResponse::default() }
}
