//! Cancellation safety: requests that run to completion even if their futures are dropped, and a
//! tracker that lets later calls wait for them.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::keyspace::Keyspace;

/// Tracks the in-flight requests that create or delete lock and election keys. Clones share the
/// same state.
///
/// If a caller stops waiting for a lock, its key is deleted in the background. If the same session
/// requests the lock again, it must not reuse the key that is about to be deleted. The new call
/// therefore first waits for the requests tracked here.
#[derive(Clone, Debug, Default)]
pub struct PendingLockRequests(Arc<Mutex<BTreeMap<Bytes, KeyRequests>>>);

/// The in-flight requests for one key.
#[derive(Debug, Default)]
struct KeyRequests {
    count: usize,
    /// The tasks that are waiting for `count` to reach zero.
    wakers: Vec<Waker>,
}

impl PendingLockRequests {
    /// Waits until no request for this key is in flight.
    pub(crate) async fn wait(&self, key: &Bytes) {
        poll_fn(|context| match self.keys().get_mut(key) {
            None => Poll::Ready(()),
            Some(requests) => {
                if !requests.wakers.iter().any(|waker| waker.will_wake(context.waker())) {
                    requests.wakers.push(context.waker().clone());
                }
                Poll::Pending
            }
        })
        .await;
    }

    fn track(&self, key: Bytes) -> InFlightGuard {
        self.keys().entry(key.clone()).or_default().count += 1;
        InFlightGuard { pending: self.clone(), key }
    }

    fn keys(&self) -> MutexGuard<'_, BTreeMap<Bytes, KeyRequests>> {
        // A panic cannot leave the map inconsistent, because each change is a single step.
        self.0.lock()
    }
}

/// Marks a request as in flight until it is dropped.
struct InFlightGuard {
    pending: PendingLockRequests,
    key: Bytes,
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        let mut keys = self.pending.keys();
        let Some(requests) = keys.get_mut(&self.key) else { return };
        requests.count -= 1;
        if requests.count == 0 {
            let finished = keys.remove(&self.key);
            drop(keys);
            finished.into_iter().flat_map(|requests| requests.wakers).for_each(Waker::wake);
        }
    }
}

type BoxedRequest<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A request future that is spawned in the background if it is dropped before completion, even if
/// it was never polled. Its output is then discarded.
#[must_use = "the request runs in the background if this future is not awaited"]
pub(crate) struct DetachOnDrop<'a, K: Keyspace, T: 'static> {
    keyspace: &'a K,
    /// `None` after the request has completed.
    request: Option<(BoxedRequest<T>, InFlightGuard)>,
}

impl<'a, K: Keyspace, T: 'static> DetachOnDrop<'a, K, T> {
    /// Wraps a request that creates or deletes `key`, and tracks it as in flight.
    pub(crate) fn new(
        keyspace: &'a K,
        key: Bytes,
        request: impl Future<Output = T> + Send + 'static,
    ) -> Self {
        let guard = keyspace.pending_requests().track(key);
        Self { keyspace, request: Some((Box::pin(request), guard)) }
    }
}

impl<K: Keyspace, T: 'static> Future for DetachOnDrop<'_, K, T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let (mut request, guard) =
            self.request.take().expect("a future must not be polled after it has completed");
        let polled = request.as_mut().poll(context);
        if polled.is_pending() {
            self.request = Some((request, guard));
        }
        polled
    }
}

impl<K: Keyspace, T: 'static> Drop for DetachOnDrop<'_, K, T> {
    fn drop(&mut self) {
        if let Some((request, guard)) = self.request.take() {
            self.keyspace.spawn(async move {
                // Dropping the output may start another request for the same key, such as its
                // deletion. Release the guard only afterwards, so that no waiting call can run
                // between the two requests.
                drop(request.await);
                drop(guard);
            });
        }
    }
}
