//! RPCs that run in the background while the script continues, such as one that waits for a lock.

use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::script::Step;
use crate::session::{call_raw, rpc_error};
use crate::step_result::{RpcError, ServerUrls, StepResult};

/// A response, or `None` at the end of the call.
type Response = Result<Option<Bytes>, Status>;

/// An RPC in flight.
pub(crate) struct StartedCall {
    /// The same call as a step that waits for all responses.
    step: Step,
    task: JoinHandle<()>,
    responses: UnboundedReceiver<Response>,
    /// A response that has been received, but not yet returned to the script.
    received: Option<Response>,
}

impl StartedCall {
    /// Sends the request of a [`Step::Call`].
    pub(crate) fn start(
        runtime: &Runtime,
        grpc: Grpc<Channel>,
        step: Step,
        request: Request<Bytes>,
    ) -> Self {
        let Step::Call { method, .. } = &step else { panic!("{step} is not a call") };
        let method = method.clone();
        let (sender, responses) = unbounded_channel();
        let task = runtime.spawn(async move {
            // Sending fails if the call has been canceled.
            let on_response = |body| drop(sender.send(Ok(Some(body))));
            let end = call_raw(grpc, &method, request, on_response).await;
            drop(sender.send(end.map(|()| None)));
        });
        Self { step, task, responses, received: None }
    }

    /// Waits for a response, and returns whether one has arrived in time.
    pub(crate) async fn wait_for_response(&mut self, within: Duration) -> bool {
        if self.received.is_none() {
            let response = timeout(within, self.responses.recv()).await;
            self.received = response.ok().map(|response| response.unwrap_or(Ok(None)));
        }
        self.received.is_some()
    }

    /// Waits for the next response. Returns an empty result at the end of the call.
    pub(crate) async fn next(&mut self, within: Duration, addresses: &ServerUrls) -> StepResult {
        self.wait_for_response(within).await;
        match self.received.take() {
            Some(Ok(Some(body))) => StepResult::from_call(&self.step, &[body], addresses),
            Some(Ok(None)) => StepResult::default(),
            Some(Err(status)) => {
                StepResult { error: Some(rpc_error(&status)), ..StepResult::default() }
            }
            None => {
                StepResult { error: Some(RpcError::timed_out(within)), ..StepResult::default() }
            }
        }
    }
}

impl Drop for StartedCall {
    fn drop(&mut self) {
        // This cancels the call.
        self.task.abort();
    }
}
