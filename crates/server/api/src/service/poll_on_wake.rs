//! A wrapper that polls an inner future or stream only after that source has signaled its waker.
//!
//! A watch stream waits for three sources: events, requests, and the signal to close. Without this
//! wrapper, each event would poll the other two several times.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::task::AtomicWaker;

/// Skips redundant polls of a future or a stream that is rarely ready.
pub(crate) struct PollOnWake<S> {
    source: S,
    signal: Arc<WakeSignal>,
}

struct WakeSignal {
    needs_poll: AtomicBool,
    task: AtomicWaker,
}

impl<S> PollOnWake<S> {
    pub(crate) fn new(source: S) -> Self {
        let signal = WakeSignal { needs_poll: AtomicBool::new(true), task: AtomicWaker::new() };
        Self { source, signal: Arc::new(signal) }
    }

    /// Waits until `poll` is ready. The returned future is cancel safe.
    pub(crate) fn next<T>(
        &mut self,
        poll: impl Fn(&mut S, &mut Context<'_>) -> Poll<T>,
    ) -> impl Future<Output = T> {
        std::future::poll_fn(move |context| self.poll(context, &poll))
    }

    /// Polls the source through the `poll` closure. Skips the call if the source last returned
    /// `Pending`, and has not woken the task since.
    pub(crate) fn poll<T>(
        &mut self,
        context: &Context<'_>,
        poll: impl FnOnce(&mut S, &mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        self.signal.task.register(context.waker());
        if !self.signal.needs_poll.swap(false, Ordering::AcqRel) {
            return Poll::Pending;
        }
        let waker = Waker::from(Arc::clone(&self.signal));
        let polled = poll(&mut self.source, &mut Context::from_waker(&waker));
        // A source that returns `Ready` does not register the waker, so it must be polled again
        // next time.
        if polled.is_ready() {
            self.signal.needs_poll.store(true, Ordering::Release);
        }
        polled
    }
}

impl Wake for WakeSignal {
    fn wake(self: Arc<Self>) {
        self.needs_poll.store(true, Ordering::Release);
        self.task.wake();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::sync::mpsc;

    use super::*;

    #[test]
    fn an_idle_source_is_polled_once_and_loses_no_messages() {
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut wrapper = PollOnWake::new((receiver, 0));
        let mut next = || {
            let next = wrapper.next(|(receiver, polls), context| {
                *polls += 1;
                receiver.poll_recv(context)
            });
            (next.now_or_never().flatten(), wrapper.source.1)
        };
        assert_eq!([next(), next(), next()], [(None, 1); 3]);
        "ab".chars().for_each(|letter| sender.send(letter).expect("the receiver is still open"));
        assert_eq!([next(), next(), next()], [(Some('a'), 2), (Some('b'), 3), (None, 4)]);
    }
}
