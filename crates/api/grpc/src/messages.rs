//! Limits the memory used by partially received messages in request streams.
//!
//! tonic buffers each message of a stream until it is complete. A client could open many streams
//! and leave a large message incomplete on each. This module therefore tracks message boundaries in
//! the bytes that tonic reads, and reserves memory in the connection's budget for each large,
//! incomplete message.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use http_body::Frame;
use services::{Connection, Taken};
use tonic::Status;

use crate::unary::PREFIX_BYTES;

/// A request whose body has not been read.
pub(crate) type IncomingRequest = Box<axum::http::Request<Body>>;

/// Smaller messages do not count toward the connection's budget. Watch and lease requests are below
/// this size, and must not fail because of other requests.
pub const COUNTED_BYTES_MIN: usize = 4 << 10;

/// The body of a streaming request. Reserves memory for each large message while it arrives.
pub(crate) struct MeteredRequestBody {
    body: Body,
    connection: Arc<Connection>,
    /// The size limit for a message, which the reader of this body enforces.
    bytes_max: usize,
    tracker: MessageTracker,
}

/// Tracks how much of the current message has arrived.
#[derive(Default)]
struct MessageTracker {
    /// The compression flag, followed by the four-byte message length.
    prefix: [u8; PREFIX_BYTES],
    /// How many bytes of the prefix have arrived.
    prefix_received: usize,
    /// The number of message bytes after the prefix that have not arrived yet.
    remaining: usize,
    /// A guard for the memory that is reserved for this message.
    reservation: Option<Taken>,
}

impl MeteredRequestBody {
    pub(crate) fn new(body: Body, connection: &Arc<Connection>, bytes_max: usize) -> Self {
        Self {
            body,
            connection: Arc::clone(connection),
            bytes_max,
            tracker: MessageTracker::default(),
        }
    }
}

impl HttpBody for MeteredRequestBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Self { body, connection, bytes_max, tracker } = &mut *self;
        let frame = ready!(Pin::new(body).poll_frame(context));
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
            && let Err(status) = tracker.advance(data, connection, *bytes_max)
        {
            return Poll::Ready(Some(Err(axum::Error::new(status))));
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

impl MessageTracker {
    /// Advances over the next bytes of the stream. If they end inside a large message, reserves
    /// memory for the remainder.
    fn advance(
        &mut self,
        mut data: &[u8],
        connection: &Arc<Connection>,
        bytes_max: usize,
    ) -> Result<(), Status> {
        while !data.is_empty() {
            let prefix_rest = &mut self.prefix[self.prefix_received..];
            if !prefix_rest.is_empty() {
                let size = prefix_rest.len().min(data.len());
                prefix_rest[..size].copy_from_slice(&data[..size]);
                self.prefix_received += size;
                data = &data[size..];
                if self.prefix_received < PREFIX_BYTES {
                    break;
                }
                let [_, length @ ..] = self.prefix;
                self.remaining = u32::from_be_bytes(length) as usize;
            }
            let size = self.remaining.min(data.len());
            self.remaining -= size;
            data = &data[size..];
            if self.remaining == 0 {
                *self = Self::default();
            }
        }
        // A message above the limit is never buffered. Its reader rejects it with etcd's error,
        // which a failed reservation would replace with one that invites a retry.
        let [_, length @ ..] = self.prefix;
        let is_allowed = u32::from_be_bytes(length) as usize <= bytes_max;
        if is_allowed && self.remaining >= COUNTED_BYTES_MIN && self.reservation.is_none() {
            self.reservation = Some(Taken::new(connection, self.remaining)?);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES_MAX: usize = 2 << 20;

    fn prefix(length: u32) -> Vec<u8> {
        [&[0][..], &length.to_be_bytes()].concat()
    }

    #[test]
    fn only_large_incomplete_messages_reserve_memory() {
        let connection = Arc::default();
        let stream = [prefix(3), vec![1; 3], prefix(0), prefix(9_000), vec![2; 9_000]].concat();
        for size in [1, 4, 7, 4_096, stream.len()] {
            let mut tracker = MessageTracker::default();
            let mut reserved = false;
            for frame in stream.chunks(size) {
                tracker
                    .advance(frame, &connection, BYTES_MAX)
                    .expect("the budget must have capacity");
                reserved |= tracker.reservation.is_some();
            }
            assert_eq!(reserved, size < stream.len(), "frames of {size} bytes");
            assert!(tracker.reservation.is_none() && tracker.prefix_received == 0);
        }
    }

    #[test]
    fn too_many_incomplete_messages_are_rejected() {
        let connection = Arc::default();
        let start_message = || {
            let mut tracker = MessageTracker::default();
            tracker.advance(&prefix(2 << 20), &connection, BYTES_MAX).map(|()| tracker)
        };
        let mut streams: Vec<MessageTracker> = Vec::new();
        let error = loop {
            match start_message() {
                Ok(tracker) => streams.push(tracker),
                Err(status) => break status,
            }
        };
        assert_eq!((streams.len(), error.message()), (16, "etcdserver: too many requests"));
        let mut small = MessageTracker::default();
        small
            .advance(&prefix(100), &connection, BYTES_MAX)
            .expect("a small message needs no reservation");
        streams.pop();
        assert!(start_message().is_ok());
    }

    #[test]
    fn a_message_above_the_size_limit_is_left_to_the_reader() {
        let mut tracker = MessageTracker::default();
        assert!(tracker.advance(&prefix(u32::MAX), &Arc::default(), BYTES_MAX).is_ok());
        assert!(tracker.reservation.is_none());
    }
}
