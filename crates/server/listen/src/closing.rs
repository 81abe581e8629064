//! Closes connections. A connection is shut down gracefully when its listener stops, or when the
//! server *dismisses* it to make the client reconnect. It is closed immediately when it is
//! *evicted* to reclaim memory.
//!
//! Both signals arrive through the connection's [`Holder`], its account in the memory budget.

use std::future::pending;
use std::pin::Pin;
use std::time::Duration;

use budget::Holder;
use hyper_util::server::graceful::GracefulConnection;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// A dismissal is delayed until the connection is this old. This limits the handshake rate of a
/// client that keeps reconnecting to the same member.
const LIFETIME_MIN: Duration = Duration::from_millis(250);

/// Drives a connection to completion. After `stop` or a dismissal, the connection accepts no new
/// requests.
pub(crate) async fn with_graceful_shutdown<C: GracefulConnection>(
    mut connection: Pin<&mut C>,
    mut stop: watch::Receiver<bool>,
    holder: Option<&Holder>,
) -> C::Output {
    let earliest_dismissal = Instant::now() + LIFETIME_MIN;
    let dismissed = async {
        let Some(holder) = holder else { return pending().await };
        holder.dismissed().await;
        sleep_until(earliest_dismissal).await;
    };
    tokio::select! {
        biased;
        _ = stop.wait_for(|stop| *stop) => {}
        () = dismissed => {}
        output = connection.as_mut() => return output,
    }
    connection.as_mut().graceful_shutdown();
    connection.await
}

/// Waits until the connection is evicted, because it is stalled and other clients need its memory.
/// Never returns if there is no `holder`.
pub(crate) async fn wait_for_eviction(holder: Option<&Holder>) {
    let Some(holder) = holder else { return pending().await };
    holder.evicted().await;
    tracing::warn!(
        "memory-limit" = holder.memory().limit(),
        "closed a stalled connection, because other clients need the memory that it holds"
    );
}
