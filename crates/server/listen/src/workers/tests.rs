//! Tests of how connections are assigned to threads.

use std::num::NonZeroUsize;
use std::thread::{self, ThreadId};

use parking_lot::Mutex;

use super::{ConnectionThreads, ThreadAssignment};

fn workers(max: usize) -> ConnectionThreads {
    let workers_max = NonZeroUsize::new(max).expect("the maximum is not zero");
    ConnectionThreads { workers: Mutex::default(), workers_max }
}

async fn thread_of(assignment: &ThreadAssignment) -> ThreadId {
    let id = assignment.runtime.spawn(async { thread::current().id() });
    id.await.expect("the thread runs")
}

#[tokio::test]
async fn a_connection_goes_to_the_least_loaded_thread() {
    let workers = workers(2);
    let assign = || workers.assign().expect("a thread starts");
    let one = assign();
    let other = assign();
    let first = thread_of(&one).await;
    let second = thread_of(&other).await;
    assert_ne!(first, second);
    assert_ne!(first, thread::current().id());
    drop(other);
    let other = assign();
    assert_eq!(thread_of(&other).await, second, "the second thread had no connection");
    drop(one);
    let one = assign();
    let third = assign();
    assert_eq!(thread_of(&one).await, first);
    drop(one);
    let one = assign();
    assert_eq!(thread_of(&one).await, first, "the second thread has two connections");
    drop((one, other, third));
}

#[tokio::test]
async fn no_thread_starts_while_another_is_idle() {
    let workers = workers(8);
    for _ in 0..3 {
        drop(workers.assign().expect("a thread starts"));
    }
    assert_eq!(workers.workers.lock().len(), 1);
}

#[tokio::test]
async fn tasks_are_canceled_when_their_thread_stops() {
    let workers = workers(1);
    let assignment = workers.assign().expect("a thread starts");
    let task = assignment.runtime.spawn(std::future::pending::<()>());
    drop(workers);
    assert!(task.await.expect_err("the task never completes").is_cancelled());
}
