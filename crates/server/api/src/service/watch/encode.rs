//! Encodes watch responses as etcd does.
//!
//! The events of one revision form one message, unless the client accepts fragments, and such a
//! message can be as large as the keyspace. So a large message is measured first, and then encoded
//! chunk by chunk while the client receives it. No snapshot is held between chunks, because a
//! client that stops reading must not keep obsolete engine files on disk.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::{encode_varint, encoded_len_varint};
use proto::Reason;
use proto::etcdserverpb::ResponseHeader;
use proto::spliced::WatchResponse;
use services::WatchPiece;
use services::refusal::{self, NO_WATCHER};
use state::{Fault, Published, Snapshot};
use tonic::Status;
use units::Revision;
use watch::{Body, Delivery, KeyEvent, PendingResponse, StoredEvents, WatchRejection};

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
    delivery: Delivery,
    stored: Option<Arc<StoredEvents>>,
    /// The position of the next event: the index of its revision in `delivery`, and its index
    /// within that revision.
    next: (usize, usize),
    /// The number of events, and their bytes, that the current message still needs.
    remaining: (usize, usize),
}

/// A chunk, with the encoder for the rest of the response if there is more. `None` if the message
/// cannot be completed, because a compaction has removed its events, or has removed previous values
/// since it was measured.
pub(super) type EncodedChunk = Option<(WatchPiece, Option<WatchEncoder>)>;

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

    /// A resume point: a progress response for all watchers, marked by its cancel reason.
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
        let delivery = Delivery { picked: Vec::new(), previous: false, fragment: false };
        Self { envelope, delivery, stored: None, next: (0, 0), remaining: (0, 0) }
    }

    /// Returns the watcher's ID.
    pub(super) fn watch_id(&self) -> i64 {
        self.envelope.watch_id
    }

    /// Returns whether encoding the remaining events may take more than `count` engine reads.
    pub(super) fn reads_more_than(&self, count: usize) -> bool {
        self.stored.is_some()
            || self.delivery.previous && self.in_memory_events().nth(count).is_some()
    }

    /// Encodes the next chunk. Previous values are read from the published state, unless they were
    /// compacted.
    pub(super) fn next_chunk(
        mut self,
        limits: EncodeLimits,
        published: &Published,
    ) -> Result<EncodedChunk, Fault> {
        let newest = &published.snapshot;
        let retained = match self.stored.as_ref().map(|stored| stored.source(newest)) {
            Some(None) => return Ok(None),
            retained => retained.flatten(),
        };
        let source = retained.as_ref().unwrap_or(newest);
        let (mut events, mut bytes) = (Vec::new(), 0);
        let is_continuation = self.remaining.0 > 0;
        // Measure the message in this loop. Its first chunk must announce the total length, so it
        // also counts the events that go into later chunks.
        let (mut count, mut length, mut fragment) = (0, 0, false);
        let empty_fragment = || WatchResponse { fragment: true, ..self.envelope.clone() };
        let overhead = if self.delivery.fragment { empty_fragment().encoded_len() } else { 0 };
        let mut next = self.next;
        for pending in self.in_memory_events().map(Ok).chain(self.stored(source)) {
            let (after, revision, event) = pending?;
            let is_full = !events.is_empty() && bytes >= limits.chunk_bytes;
            if is_continuation && (is_full || count == self.remaining.0) {
                break;
            }
            let previous = match self.delivery.previous {
                true => source.previous(revision, &event)?,
                false => None,
            };
            let field = field_len(
                event.encoded.len() + previous.as_ref().map_or(0, |it| field_len(it.len())),
            );
            let exceeds = overhead + length + field >= limits.fragment_bytes_max;
            fragment = self.delivery.fragment && !is_continuation && count > 0 && exceeds;
            if fragment {
                break;
            }
            (count, length) = (count + 1, length + field);
            if !is_full {
                events.push(with_previous(&event.encoded, previous.as_deref()));
                (bytes, next) = (bytes + field, after);
            }
        }
        let (count, length) = if is_continuation { self.remaining } else { (count, length) };
        let (events_left, Some(bytes_left)) = (count - events.len(), length.checked_sub(bytes))
        else {
            return Ok(None);
        };
        if events_left == 0 && bytes_left > 0 || events.is_empty() && self.has_more_events() {
            return Ok(None);
        }
        (self.next, self.remaining) = (next, (events_left, bytes_left));
        let chunk = if is_continuation {
            WatchPiece::new(WatchResponse { events, ..WatchResponse::default() }, None)
        } else {
            let fields = WatchResponse { events, fragment, ..self.envelope.clone() };
            let bytes = fields.encoded_len() + bytes_left;
            WatchPiece::new(fields, Some(bytes))
        };
        Ok(Some((chunk, self.has_more_events().then_some(self))))
    }

    fn has_more_events(&self) -> bool {
        self.stored.as_ref().is_some_and(|stored| stored.reaches(self.next.1))
            || self.in_memory_events().next().is_some()
    }

    /// Reads the remaining events from the storage engine.
    fn stored<'a>(
        &'a self,
        source: &'a Snapshot,
    ) -> impl Iterator<Item = Result<PendingEvent<'a>, Fault>> {
        self.stored.iter().flat_map(move |stored| {
            stored.read(source, self.next.1).map(move |read| {
                let (after, mut event) = read?;
                if self.delivery.previous {
                    source.resolve_previous(stored.revision, &mut event)?;
                }
                Ok(((0, after), stored.revision, Cow::Owned(event)))
            })
        })
    }

    /// Returns the remaining events that are in memory.
    fn in_memory_events(&self) -> impl Iterator<Item = PendingEvent<'_>> {
        let (current, done) = self.next;
        self.delivery.picked.iter().enumerate().skip(current).flat_map(
            move |(at, revision_events)| {
                let first = if at == current { done } else { 0 };
                let (revision, events) =
                    (revision_events.changes.revision, revision_events.events_from(first));
                events
                    .zip(first + 1..)
                    .map(move |(event, next)| ((at, next), revision, Cow::Borrowed(event)))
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
