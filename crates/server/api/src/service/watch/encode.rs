//! Encodes watch responses as etcd does.
//!
//! The events of one revision form one message, unless the client accepts fragments (several
//! smaller messages, as in etcd). A message can therefore be as large as the keyspace. A large
//! message is measured first, and then encoded in chunks while the client receives it. Each chunk
//! is a [`WatchChunk`], and the client sees only their concatenation.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::{encode_varint, encoded_len_varint};
use proto::Reason;
use proto::etcdserverpb::ResponseHeader;
use proto::spliced::WatchResponse;
use services::WatchChunk;
use services::refusal::{self, NO_WATCHER};
use state::{Fault, KeyView, Published};
use tonic::Status;
use units::Revision;
use watch::{Body, Delivery, KeyEvent, PendingResponse, StoredEvents, WatchId, WatchRejection};

use super::retention::RetainedView;
use crate::error;

/// The protobuf tag of `prev_kv` in `mvccpb.Event`: field 3, length-delimited.
const PREV_KV_TAG: u8 = 0x1a;

/// The sizes at which responses are split.
#[derive(Clone, Copy, Debug)]
pub(super) struct EncodeLimits {
    /// A fragment is smaller than this, unless it consists of a single event.
    pub(super) fragment_bytes_max: usize,
    /// A chunk ends with the event that makes it reach this size.
    pub(super) chunk_bytes: usize,
}

/// Encodes one watch response incrementally, and holds the events that are not encoded yet.
pub(super) struct WatchEncoder {
    /// The fields other than the events, which every message repeats.
    envelope: WatchResponse,
    /// The events that are in memory, grouped by revision, and the watcher's `prev_kv` and
    /// `fragment` options.
    delivery: Delivery,
    /// The events that must be read from the storage engine, if there are any.
    stored: Option<Arc<StoredEvents>>,
    /// The position of the next event: the index of its revision in `delivery`, and its index
    /// within that revision.
    next_position: (usize, usize),
    /// The number of events of the current message that are not encoded yet, and their size in
    /// bytes.
    remaining: (usize, usize),
    /// The source of the later chunks, if they need the engine.
    pub(super) retained: Option<RetainedView>,
}

/// A chunk, and the encoder for the rest of the response if there is more.
///
/// The value is `None` if the message cannot be completed. This happens when a compaction removes
/// its events or previous values, and no view retains them.
pub(super) type EncodedChunk = Option<(WatchChunk, Option<WatchEncoder>)>;

/// An event to encode: the position after it, its revision, and the event itself.
type PendingEvent<'a> = ((usize, usize), Revision, Cow<'a, KeyEvent>);

impl WatchEncoder {
    pub(super) fn new(pending: PendingResponse, header: ResponseHeader) -> Self {
        let PendingResponse { response, stored } = pending;
        let header = Some(ResponseHeader { revision: response.revision.0, ..header });
        let message = WatchResponse { header, watch_id: response.id.0, ..WatchResponse::default() };
        Self::without_events(match response.body {
            Body::Canceled => WatchResponse { canceled: true, ..message },
            Body::Compacted { revision } => {
                WatchResponse { canceled: true, compact_revision: revision.0, ..message }
            }
            Body::Created => WatchResponse { created: true, ..message },
            Body::Events(delivery) => {
                return Self { delivery, stored, ..Self::without_events(message) };
            }
            Body::Progress => message,
            Body::Refused(refusal) => WatchResponse {
                watch_id: NO_WATCHER,
                created: true,
                canceled: true,
                cancel_reason: cancel_reason(refusal).to_owned(),
                ..message
            },
        })
    }

    /// Creates an encoder for a resume point: a progress notification from which the client can
    /// resume all its watchers. A special `cancel_reason` tells it apart from other progress
    /// notifications.
    pub(super) fn resume_point(revision: Revision, header: ResponseHeader) -> Self {
        Self::without_events(WatchResponse {
            header: Some(ResponseHeader { revision: revision.0, ..header }),
            watch_id: NO_WATCHER,
            cancel_reason: proto::RESUME_POINT.to_owned(),
            ..WatchResponse::default()
        })
    }

    /// Creates an encoder for a response without events.
    pub(super) fn without_events(envelope: WatchResponse) -> Self {
        let delivery = Delivery { revisions: Vec::new(), previous: false, fragment: false };
        Self {
            envelope,
            delivery,
            stored: None,
            next_position: (0, 0),
            remaining: (0, 0),
            retained: None,
        }
    }

    /// Returns the watcher's ID.
    pub(super) fn watch_id(&self) -> i64 {
        self.envelope.watch_id
    }

    /// Returns whether encoding the remaining events may take more than `count` engine reads.
    pub(super) fn may_read_more_than(&self, count: usize) -> bool {
        self.stored.is_some()
            || self.delivery.previous && self.in_memory_events().nth(count).is_some()
    }

    /// Encodes the next chunk. Previous values are read from `published`, the member's latest
    /// applied state, unless they were compacted. A [`Fault`] is a disk or data error.
    pub(super) fn next_chunk(
        mut self,
        limits: EncodeLimits,
        published: &Published,
    ) -> Result<EncodedChunk, Fault> {
        let Some(source) = self.source(&published.snapshot) else { return Ok(None) };
        let source = &*source;
        let mut events = Vec::new();
        let mut chunk_bytes = 0;
        let is_continuation = self.remaining.0 > 0;
        // This loop collects the chunk's events, and also measures the message. The first chunk
        // must announce the total length of the message, so for that chunk the loop goes on to
        // count the events of the later chunks.
        let mut message_events = 0;
        let mut message_bytes = 0;
        let mut fragment = false;
        let empty_fragment = || WatchResponse { fragment: true, ..self.envelope.clone() };
        let overhead = if self.delivery.fragment { empty_fragment().encoded_len() } else { 0 };
        let mut next_position = self.next_position;
        for pending in self.in_memory_events().map(Ok).chain(self.stored(source)) {
            let (position_after, revision, event) = pending?;
            let is_chunk_full = !events.is_empty() && chunk_bytes >= limits.chunk_bytes;
            if is_continuation && (is_chunk_full || message_events == self.remaining.0) {
                break;
            }
            let previous = match self.delivery.previous {
                true => source.previous(revision, &event)?,
                false => None,
            };
            let field_bytes = field_len(
                event.encoded.len() + previous.as_ref().map_or(0, |value| field_len(value.len())),
            );
            let exceeds_fragment =
                overhead + message_bytes + field_bytes >= limits.fragment_bytes_max;
            fragment = self.delivery.fragment
                && !is_continuation
                && message_events > 0
                && exceeds_fragment;
            if fragment {
                break;
            }
            message_events += 1;
            message_bytes += field_bytes;
            if !is_chunk_full {
                events.push(with_previous(&event.encoded, previous.as_deref()));
                chunk_bytes += field_bytes;
                next_position = position_after;
            }
        }
        let (message_events, message_bytes) =
            if is_continuation { self.remaining } else { (message_events, message_bytes) };
        // The next two checks fail if a compaction has changed the message since its first chunk.
        let (events_left, Some(bytes_left)) =
            (message_events - events.len(), message_bytes.checked_sub(chunk_bytes))
        else {
            return Ok(None);
        };
        if events_left == 0 && bytes_left > 0 || events.is_empty() && self.has_more_events() {
            return Ok(None);
        }
        self.next_position = next_position;
        self.remaining = (events_left, bytes_left);
        let chunk = if is_continuation {
            WatchChunk::new(WatchResponse { events, ..WatchResponse::default() }, None)
        } else {
            let fields = WatchResponse { events, fragment, ..self.envelope.clone() };
            let message_len = fields.encoded_len() + bytes_left;
            WatchChunk::new(fields, Some(message_len))
        };
        Ok(Some((chunk, self.into_rest(source))))
    }

    /// Returns the view to read from, or `None` if the events are compacted.
    fn source<'a>(&self, latest: &'a KeyView) -> Option<Cow<'a, KeyView>> {
        match (self.retained.as_ref().and_then(RetainedView::get), &self.stored) {
            (Some(retained), _) => Some(Cow::Owned(retained)),
            (None, Some(stored)) => stored.source(latest).map(Cow::Owned),
            (None, None) => Some(Cow::Borrowed(latest)),
        }
    }

    /// Returns the encoder if it has more events. It retains `source` if they need the engine.
    fn into_rest(mut self, source: &KeyView) -> Option<Self> {
        if !self.has_more_events() {
            return None;
        }
        if self.retained.is_none() {
            let with_previous = self.delivery.revisions.first().filter(|_| self.delivery.previous);
            let first_revision = (self.stored.as_ref().map(|stored| stored.revision))
                .or(with_previous.map(|events| events.changes.revision));
            self.retained = first_revision.map(|first| RetainedView::new(source, first));
        }
        Some(self)
    }

    fn has_more_events(&self) -> bool {
        self.stored.as_ref().is_some_and(|stored| stored.reaches(self.next_position.1))
            || self.in_memory_events().next().is_some()
    }

    /// Reads the remaining events from the storage engine.
    fn stored<'a>(
        &'a self,
        source: &'a KeyView,
    ) -> impl Iterator<Item = Result<PendingEvent<'a>, Fault>> {
        self.stored.iter().flat_map(move |stored| {
            stored.read(source, self.next_position.1).map(move |read| {
                let (position_after, mut event) = read?;
                if self.delivery.previous {
                    source.resolve_previous(stored.revision, &mut event)?;
                }
                Ok(((0, position_after), stored.revision, Cow::Owned(event)))
            })
        })
    }

    /// Returns the remaining events that are in memory.
    fn in_memory_events(&self) -> impl Iterator<Item = PendingEvent<'_>> {
        let (current_revision_index, events_done) = self.next_position;
        self.delivery.revisions.iter().enumerate().skip(current_revision_index).flat_map(
            move |(revision_index, revision_events)| {
                let first = if revision_index == current_revision_index { events_done } else { 0 };
                let revision = revision_events.changes.revision;
                let events = revision_events.events_from(first);
                events.zip(first + 1..).map(move |(event, next)| {
                    ((revision_index, next), revision, Cow::Borrowed(event))
                })
            },
        )
    }
}

/// Builds the response for a watcher that the caller is not allowed to create.
pub(super) fn denied_response(status: &Status, header: ResponseHeader) -> WatchResponse {
    WatchResponse {
        header: Some(header),
        watch_id: NO_WATCHER,
        created: true,
        canceled: true,
        cancel_reason: refusal::denied(status),
        ..WatchResponse::default()
    }
}

/// Builds the response for a watcher that is canceled because its user has lost the permission.
pub(super) fn revoked_response(id: WatchId, header: ResponseHeader) -> WatchResponse {
    let denied = denied_response(&error::permission_denied(), header);
    WatchResponse { watch_id: id.0, created: false, ..denied }
}

fn cancel_reason(refusal: WatchRejection) -> &'static str {
    match refusal {
        WatchRejection::DuplicateId => refusal::DUPLICATE_ID,
        WatchRejection::EmptyRange => refusal::EMPTY_RANGE,
        WatchRejection::NegativeStart => Reason::Compacted.message().unwrap_or_default(),
    }
}

/// Returns the encoded length of a length-delimited field with a one-byte tag and a payload of
/// `bytes`.
fn field_len(bytes: usize) -> usize {
    1 + encoded_len_varint(bytes as u64) + bytes
}

fn with_previous(event: &Bytes, previous: Option<&[u8]>) -> Bytes {
    let Some(previous) = previous else { return event.clone() };
    let mut bytes = BytesMut::with_capacity(event.len() + field_len(previous.len()));
    // `prev_kv` is an event's last field, so it can be appended to the encoded event.
    bytes.put_slice(event);
    bytes.put_u8(PREV_KV_TAG);
    encode_varint(previous.len() as u64, &mut bytes);
    bytes.put_slice(previous);
    bytes.freeze()
}

#[cfg(test)]
mod tests;
