//! Keeps a busy connection from occupying the thread that it shares with others.
//!
//! A connection that floods requests always has more to read, so its task wakes itself. While any
//! task is ready, Tokio looks at the sockets only after every 61st poll. A request on another
//! connection would wait for all these turns.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::{Duration, Instant};

use tokio::task::yield_now;

/// How long a connection works before the others get their turn. A pause costs one system call, so
/// all pauses together take far less than a percent of the time.
pub(crate) const TIME_SLICE: Duration = Duration::from_millis(1);

/// Runs the work. Each time it has used a slice of time, it pauses until the thread has
/// looked at its sockets.
pub(crate) async fn with_time_slices<F: Future>(
    mut work: Pin<&mut F>,
    slice: Duration,
) -> F::Output {
    loop {
        let mut used = Duration::ZERO;
        let polls = poll_fn(|context| {
            let started = Instant::now();
            if let Poll::Ready(done) = work.as_mut().poll(context) {
                return Poll::Ready(Some(done));
            }
            used += started.elapsed();
            if used >= slice { Poll::Ready(None) } else { Poll::Pending }
        });
        if let Some(done) = polls.await {
            return done;
        }
        // Tokio resumes a task that yields after it has looked at the sockets. Another task must
        // yield, because the work has woken this one already.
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
        let (client, socket) = UnixStream::pair().expect("the system has sockets");
        client.writable().await.expect("it is open");
        let other = tokio::spawn(async move { socket.readable().await });
        let flood = tokio::spawn(async move {
            let mut polls = 0;
            let work = pin!(poll_fn(|context| {
                if polls == 0 {
                    client.try_write(b"a request").expect("there is room");
                }
                polls += 1;
                context.waker().wake_by_ref();
                if other.is_finished() { Poll::Ready(polls) } else { Poll::Pending }
            }));
            with_time_slices(work, Duration::ZERO).await
        });
        let polls: u32 = flood.await.expect("it does not panic");
        assert!(polls <= 3, "the other socket has waited for {polls} turns");
    }
}
