//! Requests between members. Each has exactly one result, however it ends.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time;
use transport::{Answer, CallError, CallTicket, Sink};
use units::NodeId;

use crate::LocalMember;

/// How much longer than the call timeout this member waits for the sink's answer. After that, the
/// peer has stopped waiting.
const ANSWER_GRACE: Duration = Duration::from_secs(1);

/// A request that this member sends. Dropping it reports the result to the sink, so that the sink
/// gets exactly one.
pub(crate) struct Asked {
    sink: Arc<dyn Sink>,
    ticket: CallTicket,
    pub(crate) result: Result<Bytes, CallError>,
}

impl Asked {
    pub(crate) fn new(sink: Arc<dyn Sink>, ticket: CallTicket) -> Self {
        Self { sink, ticket, result: Err(CallError::Unreachable) }
    }
}

impl Drop for Asked {
    fn drop(&mut self) {
        let result = std::mem::replace(&mut self.result, Err(CallError::Unreachable));
        self.sink.called(self.ticket, result);
    }
}

/// Why a peer gets no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoAnswer {
    /// This member has no answer to the request.
    #[error("there is no answer")]
    None,
    /// This member has no answer yet, and the peer has stopped waiting.
    #[error("there is no answer yet")]
    Yet,
}

/// Passes a peer's request to the sink and waits for the answer.
///
/// # Errors
///
/// When the sink gives no answer, or none in time.
pub async fn answer<D>(
    local: &LocalMember<D>,
    from: NodeId,
    request: Bytes,
) -> Result<Bytes, NoAnswer> {
    let meter = local.meters.of(from);
    meter.received(request.len());
    let (give, given) = oneshot::channel();
    local.sink.call(from, request, Box::new(Giving(give)));
    match time::timeout(local.options.call_timeout + ANSWER_GRACE, given).await {
        Ok(answer) => {
            let answer = answer.map_err(|_| NoAnswer::None)?;
            meter.sent(answer.len());
            Ok(answer)
        }
        Err(_) => Err(NoAnswer::Yet),
    }
}

struct Giving(oneshot::Sender<Bytes>);

impl Answer for Giving {
    fn give(self: Box<Self>, answer: Bytes) {
        // The peer may have stopped waiting.
        drop(self.0.send(answer));
    }
}
