//! One watcher on each member, for all keys of a workload. They record when each revision arrives.

use std::collections::HashMap;
use std::time::{Duration, Instant};
use std::{panic, thread};

use futures_util::future::try_join_all;
use proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::Streaming;

use crate::histogram::Histogram;
use crate::request::{PREFIX, PREFIX_END};
use crate::tonic_client::{Destination, block_on};
use crate::wire::BenchError;

/// How long the watchers may need for the remaining events after the last write. etcd's watchers
/// can fall behind under a saturating load.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// The revisions that the watchers have received, each with its time of arrival.
pub(super) struct Arrivals(Vec<(i64, Instant)>);

impl Arrivals {
    /// Returns the times from the start of each of these writes to its arrival at each watcher.
    pub(super) fn latencies(&self, starts: &HashMap<i64, Instant>) -> Histogram {
        let mut latencies = Histogram::default();
        for (revision, arrived) in &self.0 {
            if let Some(started) = starts.get(revision) {
                latencies.record(*arrived - *started);
            }
        }
        latencies
    }
}

/// Runs `work` while the watchers receive events on another thread. Fails unless each of them has
/// received every revision in order.
pub(super) fn watch_during<T>(
    destination: &Destination,
    work: impl FnOnce() -> Result<T, BenchError>,
) -> Result<(T, Arrivals), BenchError> {
    let current = || {
        block_on(async {
            let status = destination.connect(0).await?.status().await.map_err(BenchError)?;
            Ok(status.header.map_or(0, |header| header.revision))
        })
    };
    let first = current()? + 1;
    thread::scope(|scope| {
        // If `work` fails, dropping the sender ends the watchers.
        let (last_sender, last) = watch::channel(None);
        let watchers = scope.spawn(move || {
            let members = 0..destination.endpoints.len();
            let watchers = members.map(|member| receive(destination, member, first, last.clone()));
            block_on(try_join_all(watchers))
        });
        let result = work()?;
        last_sender.send_replace(Some(current()?));
        let arrivals = watchers.join().unwrap_or_else(|panic| panic::resume_unwind(panic))?;
        Ok((result, Arrivals(arrivals.concat())))
    })
}

/// Receives the revisions from `first` up to the one that `last` announces.
async fn receive(
    destination: &Destination,
    member: usize,
    first: i64,
    mut last: watch::Receiver<Option<i64>>,
) -> Result<Vec<(i64, Instant)>, BenchError> {
    let create = WatchCreateRequest {
        key: PREFIX.into(),
        range_end: PREFIX_END.into(),
        start_revision: first,
        ..WatchCreateRequest::default()
    };
    let stream = destination.connect(member).await?.watch(create).await.map_err(BenchError)?;
    let mut watcher = Watcher { stream, next: first, arrivals: Vec::new() };
    let last = tokio::select! {
        result = watcher.receive_until(i64::MAX) => return result.map(|()| Vec::new()),
        last = last.wait_for(Option::is_some) => last.ok().and_then(|last| *last).unwrap_or(0),
    };
    let late = |_| BenchError(format!("a watcher has not caught up in {CATCH_UP_TIMEOUT:?}"));
    timeout(CATCH_UP_TIMEOUT, watcher.receive_until(last)).await.map_err(late)??;
    Ok(watcher.arrivals)
}

struct Watcher {
    stream: Streaming<WatchResponse>,
    next: i64,
    arrivals: Vec<(i64, Instant)>,
}

impl Watcher {
    async fn receive_until(&mut self, last: i64) -> Result<(), BenchError> {
        while self.next <= last {
            let response = match self.stream.message().await {
                Ok(Some(response)) if !response.canceled => response,
                ended => return Err(BenchError(format!("a watcher has ended: {ended:?}"))),
            };
            let now = Instant::now();
            for event in response.events {
                let revision = event.kv.map_or(0, |kv| kv.mod_revision);
                if revision != self.next {
                    return Err(BenchError(format!("got revision {revision}, not {}", self.next)));
                }
                self.arrivals.push((revision, now));
                self.next += 1;
            }
        }
        Ok(())
    }
}
