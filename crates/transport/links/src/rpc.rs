//! The client and server sides of a peer RPC, independent of the wire protocol. Incoming requests
//! and the results of outgoing ones go to the local member's [`Sink`]. Every outgoing RPC reports
//! exactly one result, no matter how it ends.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time;
use transport::{CallError, CallTicket, Responder, Sink};
use units::NodeId;

use crate::LocalMember;

/// How long this member waits for the sink's response beyond the call timeout. After that, the peer
/// has certainly stopped waiting.
const RESPONSE_GRACE: Duration = Duration::from_secs(1);

/// An outgoing RPC. Dropping it passes `result` to the sink, which guarantees that the sink gets
/// exactly one result.
pub(crate) struct PendingCall {
    sink: Arc<dyn Sink>,
    ticket: CallTicket,
    pub(crate) result: Result<Bytes, CallError>,
}

impl PendingCall {
    pub(crate) fn new(sink: Arc<dyn Sink>, ticket: CallTicket) -> Self {
        Self { sink, ticket, result: Err(CallError::Unreachable) }
    }
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        let result = std::mem::replace(&mut self.result, Err(CallError::Unreachable));
        self.sink.called(self.ticket, result);
    }
}

/// Why an incoming RPC gets no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoResponse {
    /// The sink dropped the request without responding.
    #[error("there is no answer")]
    Dropped,
    /// The sink did not respond before the peer stopped waiting.
    #[error("there is no answer yet")]
    TimedOut,
}

/// Passes a peer's request to the sink, and waits for the response.
///
/// # Errors
///
/// Fails if the sink drops the request, or does not respond in time.
pub async fn serve_rpc<D>(
    local: &LocalMember<D>,
    from: NodeId,
    request: Bytes,
) -> Result<Bytes, NoResponse> {
    let meter = local.meters.for_peer(from);
    meter.record_received(request.len());
    let (response_tx, response_rx) = oneshot::channel();
    local.sink.call(from, request, Box::new(OneshotResponder(response_tx)));
    match time::timeout(local.options.call_timeout + RESPONSE_GRACE, response_rx).await {
        Ok(response) => {
            let response = response.map_err(|_| NoResponse::Dropped)?;
            meter.record_sent(response.len());
            Ok(response)
        }
        Err(_) => Err(NoResponse::TimedOut),
    }
}

struct OneshotResponder(oneshot::Sender<Bytes>);

impl Responder for OneshotResponder {
    fn give(self: Box<Self>, response: Bytes) {
        // The peer may have stopped waiting.
        drop(self.0.send(response));
    }
}
