//! Tests of running a connection's streams inside its own task.

use std::cell::Cell;
use std::rc::Rc;

use hyper::rt::Executor;
use tokio::sync::oneshot;

use super::StreamExecutor;
use crate::requests::RequestLimiter;

fn streams() -> StreamExecutor {
    StreamExecutor::new(RequestLimiter::new(usize::MAX).new_connection())
}

#[tokio::test]
async fn streams_run_concurrently_with_their_connection() {
    let streams = streams();
    let executor = streams.clone();
    let (first, first_ended) = oneshot::channel();
    let (second, second_ended) = oneshot::channel();
    let connection = async move {
        executor.execute(async move { drop(first.send(second_ended.await)) });
        executor.execute(async move { second.send("second").expect("the receiver is waiting") });
        first_ended.await
    };
    let ended = streams.serve(connection).await;
    assert_eq!(ended, Ok(Ok("second")), "the first stream waits for the second one");
}

#[tokio::test]
async fn a_stream_that_panics_does_not_affect_the_others() {
    let streams = streams();
    let executor = streams.clone();
    let (other, other_ended) = oneshot::channel();
    let connection = async move {
        executor.execute(async { panic!("a bug") });
        executor.execute(async move { other.send("done").expect("the receiver is waiting") });
        other_ended.await
    };
    assert_eq!(streams.serve(connection).await, Ok("done"));
}

#[tokio::test]
async fn streams_are_dropped_with_their_connection() {
    let streams = streams();
    let executor = streams.clone();
    let (sender, ended) = oneshot::channel::<()>();
    executor.execute(async move {
        let receiver = ended;
        std::future::pending::<()>().await;
        drop(receiver);
    });
    let polled = Rc::new(Cell::new(false));
    let polled_clone = Rc::clone(&polled);
    streams.serve(async move { polled_clone.set(true) }).await;
    assert!(polled.get());
    drop(executor);
    assert!(sender.is_closed(), "the stream is dropped");
}
