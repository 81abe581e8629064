//! Ends a connection: in order when its listener stops or its server dismisses it, and at once when
//! its memory is needed.

use std::future::pending;
use std::pin::Pin;
use std::time::Duration;

use budget::Holder;
use hyper_util::server::graceful::GracefulConnection;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// No younger connection is dismissed. This bounds the handshakes of a client that always returns.
const LIFETIME_MIN: Duration = Duration::from_millis(250);

/// Runs a connection. After `stop` or a dismissal, it takes no further requests.
pub(crate) async fn with_graceful_shutdown<C: GracefulConnection>(
    mut connection: Pin<&mut C>,
    mut stop: watch::Receiver<bool>,
    holder: Option<&Holder>,
) -> C::Output {
    let earliest = Instant::now() + LIFETIME_MIN;
    let dismissed = async {
        let Some(holder) = holder else { return pending().await };
        holder.dismissed().await;
        sleep_until(earliest).await;
    };
    tokio::select! {
        biased;
        _ = stop.wait_for(|stop| *stop) => {}
        () = dismissed => {}
        served = connection.as_mut() => return served,
    }
    connection.as_mut().graceful_shutdown();
    connection.await
}

/// Waits until other clients need the memory that this connection's client does not free.
pub(crate) async fn wait_for_eviction(holder: Option<&Holder>) {
    let Some(holder) = holder else { return pending().await };
    holder.evicted().await;
    tracing::warn!(
        "memory-limit" = holder.memory().limit(),
        "closed a stalled connection, because other clients need the memory that it holds"
    );
}
