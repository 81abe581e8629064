//! Serves a client port with this front end on listening sockets.

use std::sync::Arc;
use std::time::Duration;

use budget::Holder;
use futures_util::future::BoxFuture;
use listen::{ClientInfo, ConnectionThreads, Listeners, Options};
use port::Port;
use tokio::sync::watch;

use crate::Grpc;

/// Runs [`Listeners::serve`] on one thread per core.
///
/// The request path is generic over the service, and is compiled in the crate that calls it. This
/// function compiles it once for the member and the proxy, in a crate that is fully optimized.
pub fn serve(
    listeners: Listeners,
    ports: Arc<dyn Fn(ClientInfo, Option<Holder>) -> Port<Grpc> + Send + Sync>,
    options: Options,
    stop: watch::Receiver<bool>,
    drain_timeout: Duration,
) -> BoxFuture<'static, ()> {
    let service = move |client, holder| ports(client, holder);
    Box::pin(listeners.serve(service, ConnectionThreads::per_core(), options, stop, drain_timeout))
}
