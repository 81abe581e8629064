//! Batches linearizable reads that arrive together into one read index request.
//!
//! The first read opens a group and spawns a task for it. The connection thread's runtime runs that
//! task after the connections that are already ready, so their reads join the group. The task
//! closes the group before it sends the request, because a read index is valid only for reads that
//! started before it was requested. A group counts as one request in flight, and once in the read
//! index metrics.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::{self, Handle};
use tokio::sync::watch;

use crate::error::Error;

/// The result of a group's request, once it is known.
type GroupResult = watch::Receiver<Option<Result<(), Error>>>;

/// The open groups. Each runtime has its own, so that a read does not wait for another runtime.
#[derive(Clone, Default)]
pub(crate) struct ReadGroups(Arc<Mutex<Vec<(runtime::Id, GroupResult)>>>);

impl ReadGroups {
    /// Waits for the result of a request that starts after this call. Only the first read of a
    /// group calls `request`. The future that it returns must do nothing until it is polled, and is
    /// dropped when all reads of the group are cancelled.
    pub(crate) async fn share<F>(&self, request: impl FnOnce() -> F) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let mut group = self.join(request);
        let result = group.wait_for(Option::is_some).await.ok().and_then(|result| *result);
        result.unwrap_or(Err(Error::Stopped))
    }

    fn join<F>(&self, request: impl FnOnce() -> F) -> GroupResult
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let runtime = Handle::current().id();
        let mut open = self.0.lock();
        if let Some((_, group)) = open.iter().find(|(id, _)| *id == runtime) {
            return group.clone();
        }
        let (readers, group) = watch::channel(None);
        open.push((runtime, group.clone()));
        // Unlock before spawning: a runtime that is shutting down drops a new task immediately, and
        // `CloseGroupOnDrop` takes the lock.
        drop(open);
        let (closing, request) = (CloseGroupOnDrop { groups: self.clone(), runtime }, request());
        tokio::spawn(async move {
            drop(closing);
            tokio::select! {
                result = request => readers.send_modify(|known| *known = Some(result)),
                () = readers.closed() => {}
            }
        });
        group
    }
}

/// Closes a runtime's group when dropped, which also happens if the task that holds it never runs.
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
        let (groups, (begin, begun)) = (ReadGroups::default(), oneshot::channel());
        let first = groups.join(|| async {
            begin.send(()).expect("the test waits");
            pending().await
        });
        begun.await.expect("the request begins");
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
        dropped.await.expect_err("the request is dropped");
    }

    #[test]
    fn a_read_does_not_wait_for_another_runtime() {
        let new = || runtime::Builder::new_current_thread().build().expect("it needs no thread");
        let (groups, paused) = (ReadGroups::default(), new());
        let open = |runtime: &runtime::Runtime| {
            let _entered = runtime.enter();
            groups.join(pending)
        };
        assert!(!open(&paused).same_channel(&open(&new())));
        drop(paused);
        assert!(groups.0.lock().is_empty());
    }
}
