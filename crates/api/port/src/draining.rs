//! Reads and discards the rest of a request that gets its response early, such as a refused one.
//!
//! Otherwise `hyper` would close an HTTP/1.1 connection that the client may already be reusing, or
//! reset an HTTP/2 stream, which curl reports as an error instead of showing the response.

use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::Version;
use axum::response::Response;
use bytes::Bytes;
use futures_util::StreamExt;
use http_body::{Frame, SizeHint};
use tokio::sync::oneshot;
use tokio::time::timeout;

/// The maximum number of bytes to drain from an unused request body, as in Go.
const DRAINED_BYTES_MAX: usize = 256 << 10;

/// How long a response waits for the rest of its request. The client of a streaming call may never
/// end the request.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Reads and discards the body of a rejected request.
pub async fn drain_body(request: Request) {
    if request.version() >= Version::HTTP_11 {
        drain(request.into_body()).await;
    }
}

/// Serves a request. If `serve` has dropped the body before its end, drains the body before it
/// returns the response.
pub(crate) async fn serve_and_drain<F: Future<Output = Response>>(
    request: Request,
    serve: impl FnOnce(Request) -> F,
) -> Response {
    let (owner, mut returned) = oneshot::channel();
    let is_drained = request.version() >= Version::HTTP_11 && !request.body().is_end_stream();
    let owner = is_drained.then_some(owner);
    let response = serve(request.map(|body| Body::new(LentBody { body, owner }))).await;
    if let Ok(body) = returned.try_recv() {
        drain(body).await;
    }
    response
}

async fn drain(body: Body) {
    if body.is_end_stream() {
        return;
    }
    let mut chunks = body.into_data_stream();
    let mut bytes = 0;
    let discard = async {
        while bytes <= DRAINED_BYTES_MAX
            && let Some(Ok(chunk)) = chunks.next().await
        {
            bytes += chunk.len();
        }
    };
    if timeout(DRAIN_TIMEOUT, discard).await.is_err() {
        tracing::debug!("responding to a request that has not ended");
    }
}

/// A request body that returns to its owner if it is dropped unread.
struct LentBody {
    body: Body,
    /// `None` once the body has ended.
    owner: Option<oneshot::Sender<Body>>,
}

impl HttpBody for LentBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(context);
        if matches!(frame, Poll::Ready(None | Some(Err(_)))) {
            self.owner = None;
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for LentBody {
    fn drop(&mut self) {
        if let Some(owner) = self.owner.take() {
            // The owner is gone if the response has already begun.
            drop(owner.send(mem::take(&mut self.body)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures_util::{FutureExt, stream};

    use super::*;

    /// Refuses a request whose body arrives through the returned sender.
    fn refuse() -> (oneshot::Sender<&'static str>, impl Future<Output = Response> + Unpin) {
        let (sender, text) = oneshot::channel();
        let body =
            Body::from_stream(stream::once(text.map(|text| Ok::<_, Infallible>(text.unwrap()))));
        (sender, Box::pin(serve_and_drain(Request::new(body), async |_| Response::default())))
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_waits_for_the_rest_of_its_request_but_not_forever() {
        let (sender, mut response) = refuse();
        assert!((&mut response).now_or_never().is_none());
        sender.send("{}").unwrap();
        assert!(response.now_or_never().is_some());
        let (_sender, response) = refuse();
        timeout(2 * DRAIN_TIMEOUT, response).await.expect("the response should be sent");
    }
}
