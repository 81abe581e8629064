//! Test support for running the transport conformance suite against Tokio-based transports.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::block_in_place;
use transport::{CallError, CallTicket, Lane, Responder, Sink, Source, UnreadableSnapshot};
use units::{ClusterId, NodeId};

use crate::{CONNECT_TIMEOUT, Options, SNAPSHOT_BYTES_PER_SECOND};

/// The timeouts of a member in a test.
#[derive(Clone, Copy, Debug, Default)]
pub enum Timeouts {
    /// So long that no test reaches them.
    #[default]
    Unlimited,
    /// Short enough for a test to wait for them.
    Short,
}

impl Timeouts {
    /// Returns the options of a member with these timeouts.
    #[must_use]
    pub fn options(self, cluster: ClusterId, id: NodeId, urls: Vec<String>) -> Options {
        let (call_timeout, connect_timeout) = match self {
            Self::Unlimited => (Duration::from_secs(3600), Duration::from_secs(3600)),
            Self::Short => (Duration::from_secs(1), CONNECT_TIMEOUT),
        };
        Options {
            cluster,
            id,
            urls,
            frame_bytes_max: 8 << 20,
            call_timeout,
            connect_timeout,
            snapshot_bytes_per_second: SNAPSHOT_BYTES_PER_SECOND,
            local_address: None,
        }
    }
}

/// Wraps a sink that may block in [`Sink::frame`]. The test suite's sink does that, whereas a real
/// member's sink never blocks. The wrapper uses `block_in_place`, so that Tokio moves the other
/// tasks off the blocked thread.
pub struct BlockingSink(pub Arc<dyn Sink>);

impl Sink for BlockingSink {
    fn frame(&self, from: NodeId, lane: Lane, frame: Bytes) {
        block_in_place(|| self.0.frame(from, lane, frame));
    }

    fn call(&self, from: NodeId, request: Bytes, responder: Box<dyn Responder>) {
        self.0.call(from, request, responder);
    }

    fn called(&self, ticket: CallTicket, result: Result<Bytes, CallError>) {
        self.0.called(ticket, result);
    }

    fn snapshot(
        &self,
        from: NodeId,
        header: Bytes,
        source: &mut dyn Source,
    ) -> Result<(), UnreadableSnapshot> {
        self.0.snapshot(from, header, source)
    }

    fn snapshot_sent(&self, to: NodeId, arrived: bool) {
        self.0.snapshot_sent(to, arrived);
    }

    fn unreachable(&self, peer: NodeId) {
        self.0.unreachable(peer);
    }

    fn removed(&self, by: NodeId) {
        self.0.removed(by);
    }

    fn connection_changed(&self, peer: NodeId) {
        self.0.connection_changed(peer);
    }

    fn peer_down(&self, peer: NodeId) {
        self.0.peer_down(peer);
    }
}
