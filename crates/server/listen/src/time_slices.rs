//! Keeps a busy connection from monopolizing the thread that it shares with other connections.
//!
//! A connection that floods requests always has more to read, so its task keeps waking itself.
//! While any task is ready, Tokio checks for I/O events only every 61 polls. A request on another
//! connection would have to wait for all of those polls.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::{Duration, Instant};

use tokio::task::yield_now;

/// How long a connection may run before it yields to the others. Yielding costs one system call, so
/// the total overhead is far below one percent.
pub(crate) const TIME_SLICE: Duration = Duration::from_millis(1);

/// Drives `work`. Each time that it has run for a total of `slice`, it is paused until the runtime
/// has checked for I/O events.
pub(crate) async fn with_time_slices<F: Future>(
    mut work: Pin<&mut F>,
    slice: Duration,
) -> F::Output {
    loop {
        let mut used = Duration::ZERO;
        let polls = poll_fn(|context| {
            let started = Instant::now();
            if let Poll::Ready(output) = work.as_mut().poll(context) {
                return Poll::Ready(Some(output));
            }
            used += started.elapsed();
            if used >= slice { Poll::Ready(None) } else { Poll::Pending }
        });
        if let Some(output) = polls.await {
            return output;
        }
        // Tokio resumes a task that calls `yield_now` only after checking for I/O events. The yield
        // must happen in another task, because `work` has already woken this one.
        drop(tokio::spawn(yield_now()).await);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::net::UnixStream;

    use super::*;

    #[tokio::test]
    async fn a_task_that_is_always_ready_does_not_delay_other_sockets() {
        let (client, socket) = UnixStream::pair().expect("a socket pair is created");
        client.writable().await.expect("the socket is open");
        let other = tokio::spawn(async move { socket.readable().await });
        let flood = tokio::spawn(async move {
            let mut polls = 0;
            let work = pin!(poll_fn(|context| {
                if polls == 0 {
                    client.try_write(b"a request").expect("the socket buffer is empty");
                }
                polls += 1;
                context.waker().wake_by_ref();
                if other.is_finished() { Poll::Ready(polls) } else { Poll::Pending }
            }));
            with_time_slices(work, Duration::ZERO).await
        });
        let polls: u32 = flood.await.expect("the task does not panic");
        assert!(polls <= 3, "the other socket has waited for {polls} polls");
    }
}
