//! Wrappers for the request and response streams of a streaming RPC.

use std::fmt;

use futures_util::StreamExt;
use futures_util::stream::{self, Fuse, Stream};
use parking_lot::Mutex;
use services::Messages;
use tokio::sync::oneshot;
use tonic::Status;

/// The responses of a streaming RPC. The mutex is never locked; it only makes the type `Sync`.
pub(crate) struct ResponseStream<A>(Mutex<Fuse<Messages<A>>>);

impl<A> ResponseStream<A> {
    pub(crate) fn new(responses: Messages<A>) -> Self {
        Self(Mutex::new(responses.fuse()))
    }

    /// Returns the next response, or `None` after the last one. This method is cancel-safe.
    pub(crate) async fn message(&mut self) -> Result<Option<A>, Status> {
        self.0.get_mut().next().await.transpose()
    }
}

impl<A> fmt::Debug for ResponseStream<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Incoming").finish_non_exhaustive()
    }
}

/// Keeps a request stream open until the returned guard is dropped. This is needed because etcd's
/// gRPC proxy cancels a call as soon as its request stream ends.
pub(crate) fn keep_open<R: Send + 'static>(
    requests: impl Stream<Item = Result<R, Status>> + Send + 'static,
) -> (Messages<R>, oneshot::Sender<()>) {
    let (guard, dropped) = oneshot::channel();
    (Box::pin(requests.chain(stream::pending()).take_until(dropped)), guard)
}
