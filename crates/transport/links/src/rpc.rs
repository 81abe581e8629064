//! Requests between members. Each has exactly one result, however it ends.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time;
use transport::{CallError, CallTicket, Responder, Sink};
use units::NodeId;

use crate::LocalMember;

/// How much longer than the call timeout this member waits for the sink's answer. After that, the
/// peer has stopped waiting.
const RESPONSE_GRACE: Duration = Duration::from_secs(1);

/// A request that this member sends. Dropping it reports the result to the sink, so that the sink
/// gets exactly one.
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

/// Why a peer gets no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoResponse {
    /// This member has no answer to the request.
    #[error("there is no answer")]
    Dropped,
    /// This member has no answer yet, and the peer has stopped waiting.
    #[error("there is no answer yet")]
    TimedOut,
}

/// Passes a peer's request to the sink and waits for the answer.
///
/// # Errors
///
/// When the sink gives no answer, or none in time.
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
