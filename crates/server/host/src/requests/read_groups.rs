//! Batches linearizable reads that arrive together into one read index request. Such a batch is
//! called a *group*.
//!
//! The first read opens a group and spawns a task for it. Tokio runs that task only after it has
//! polled the connections that are already ready, so the reads on those connections join the group.
//! The task closes the group before it sends the request, because a read index is valid only for
//! reads that started before it was requested.
//!
//! A group counts as one request, both for the limit on requests in flight and in the read index
//! metrics.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::{self, Handle};
use tokio::sync::watch;

use crate::error::Error;

/// The result of a group's request, once it is known.
type GroupResult = watch::Receiver<Option<Result<(), Error>>>;

/// The groups that reads can still join. Each Tokio runtime has its own group, so that a read does
/// not wait for another runtime.
#[derive(Clone, Default)]
pub(crate) struct ReadGroups(Arc<Mutex<Vec<(runtime::Id, GroupResult)>>>);

impl ReadGroups {
    /// Joins the current group, and waits for the result of its request, which starts after this
    /// call. Only the first read of a group calls `make_request`. The returned future must do
    /// nothing until it is polled, and it is dropped if all reads of the group are cancelled.
    pub(crate) async fn share<F>(&self, make_request: impl FnOnce() -> F) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let mut group = self.join(make_request);
        let result = group.wait_for(Option::is_some).await.ok().and_then(|result| *result);
        result.unwrap_or(Err(Error::Stopped))
    }

    fn join<F>(&self, request: impl FnOnce() -> F) -> GroupResult
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let runtime_id = Handle::current().id();
        let mut open_groups = self.0.lock();
        if let Some((_, group)) = open_groups.iter().find(|(id, _)| *id == runtime_id) {
            return group.clone();
        }
        let (result_sender, group) = watch::channel(None);
        open_groups.push((runtime_id, group.clone()));
        // Unlock before spawning: a runtime that is shutting down drops a new task immediately, and
        // `CloseGroupOnDrop` takes the lock.
        drop(open_groups);
        let close_guard = CloseGroupOnDrop { groups: self.clone(), runtime: runtime_id };
        let request = request();
        tokio::spawn(async move {
            drop(close_guard);
            tokio::select! {
                result = request => result_sender.send_modify(|slot| *slot = Some(result)),
                () = result_sender.closed() => {}
            }
        });
        group
    }
}

/// Closes a runtime's group when dropped. Using `Drop` closes the group even if the spawned task
/// never runs.
struct CloseGroupOnDrop {
    groups: ReadGroups,
    runtime: runtime::Id,
}

impl Drop for CloseGroupOnDrop {
    fn drop(&mut self) {
        self.groups.0.lock().retain(|(id, _)| *id != self.runtime);
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn reads_that_arrive_together_get_the_result_of_one_request() {
        let groups = ReadGroups::default();
        let first = groups.share(|| ready(Err(Error::NoLeader)));
        let second = groups.share(|| ready(Ok(())));
        assert_eq!(tokio::join!(first, second), (Err(Error::NoLeader), Err(Error::NoLeader)));
    }

    #[tokio::test]
    async fn a_read_does_not_join_a_request_that_has_started() {
        let groups = ReadGroups::default();
        let (started_sender, started) = oneshot::channel();
        let first = groups.join(|| async {
            started_sender.send(()).expect("the test must still be waiting");
            pending().await
        });
        started.await.expect("the request must start");
        assert!(!groups.join(pending).same_channel(&first));
    }

    #[tokio::test]
    async fn a_request_is_cancelled_only_when_all_its_reads_are() {
        let groups = ReadGroups::default();
        drop(groups.join(|| ready(Err(Error::NoLeader))));
        assert_eq!(groups.share(|| ready(Ok(()))).await, Err(Error::NoLeader));

        let (sender, dropped) = oneshot::channel::<()>();
        drop(groups.join(|| async {
            let _sender = sender;
            pending().await
        }));
        dropped.await.expect_err("the request must be dropped");
    }

    #[test]
    fn a_read_does_not_wait_for_another_runtime() {
        let new_runtime = || {
            runtime::Builder::new_current_thread()
                .build()
                .expect("a current-thread runtime can be built")
        };
        let groups = ReadGroups::default();
        let paused = new_runtime();
        let open_group = |runtime: &runtime::Runtime| {
            let _entered = runtime.enter();
            groups.join(pending)
        };
        assert!(!open_group(&paused).same_channel(&open_group(&new_runtime())));
        drop(paused);
        assert!(groups.0.lock().is_empty());
    }
}
