//! Requests that wait for their answers.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::atomic::{AtomicUsize, Ordering};

use node::Ticket;
use parking_lot::{Mutex, MutexGuard};
use pipeline::RejectedWork;
use tokio::runtime::Handle as Runtime;
use tokio::sync::oneshot;

/// How many locks the requests are spread over, so that threads seldom wait for the same one.
const SHARDS: usize = 16;

/// Requests that may wait in one member. A machine answers this many in a short time, and their
/// memory is limited. Further requests are refused.
const REQUESTS_MAX: usize = 100_000;

/// While more requests wait, they are answered in groups. With fewer, a group seldom has two
/// answers for one thread.
const BATCH_THRESHOLD: usize = 8;

/// The tickets of requests that wait, each with the channel for its answer.
///
/// Invariant: only the caller that takes a ticket out answers it, so no request is answered twice.
#[derive(Debug)]
pub struct Waiters<T> {
    shards: [Mutex<Shard<T>>; SHARDS],
    count: AtomicUsize,
}

/// `None` once the member has stopped.
type Shard<T> = Option<HashMap<Ticket, Waiter<T>, BuildHasherDefault<TicketHasher>>>;

#[derive(Debug)]
struct Waiter<T> {
    sender: oneshot::Sender<T>,
    /// The runtime in which the request waits, if it may be answered in a group.
    runtime: Option<Runtime>,
}

/// Answers for requests of one runtime. They are sent when this is dropped, so a runtime that drops
/// its tasks loses none.
struct ResponseBatch<T>(Vec<(oneshot::Sender<T>, T)>);

impl<T> Drop for ResponseBatch<T> {
    fn drop(&mut self) {
        for (waiter, response) in self.0.drain(..) {
            drop(waiter.send(response));
        }
    }
}

impl<T> Waiters<T> {
    /// A collection without requests.
    pub fn new() -> Self {
        let shards = [(); SHARDS].map(|()| Mutex::new(Some(HashMap::default())));
        Self { shards, count: AtomicUsize::new(0) }
    }

    /// Adds a request, and returns the channel for its answer. Each ticket may be used once.
    pub fn register(&self, ticket: Ticket) -> Result<oneshot::Receiver<T>, RejectedWork<()>> {
        // No lock covers this check, so simultaneous requests can exceed the limit by a few. That
        // is harmless.
        let waiting = self.len();
        if waiting >= REQUESTS_MAX {
            return Err(RejectedWork::Full(()));
        }
        let (sender, receiver) = oneshot::channel();
        let runtime = if waiting > BATCH_THRESHOLD { Runtime::try_current().ok() } else { None };
        let waiter = Waiter { sender, runtime };
        let mut shard = self.shard(ticket);
        let previous = shard.as_mut().ok_or(RejectedWork::Closed(()))?.insert(ticket, waiter);
        assert!(previous.is_none(), "two requests wait with {ticket:?}");
        self.count.fetch_add(1, Ordering::Relaxed);
        Ok(receiver)
    }

    /// How many requests wait.
    pub fn len(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Whether no request waits.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the request with this ticket waits.
    pub fn contains(&self, ticket: Ticket) -> bool {
        self.shard(ticket).as_ref().is_some_and(|shard| shard.contains_key(&ticket))
    }

    /// The tickets of all requests that wait.
    pub fn tickets(&self) -> Vec<Ticket> {
        let mut tickets = Vec::new();
        for shard in &self.shards {
            tickets.extend(shard.lock().iter().flat_map(HashMap::keys).copied());
        }
        tickets
    }

    /// Takes a ticket out, if its request still waits.
    pub fn take(&self, ticket: Ticket) -> Option<oneshot::Sender<T>> {
        self.remove(ticket).map(|waiter| waiter.sender)
    }

    /// Answers the request with this ticket, if it still waits.
    pub fn complete(&self, ticket: Ticket, response: T) {
        if let Some(waiter) = self.take(ticket) {
            drop(waiter.send(response));
        }
    }

    /// Answers these requests, if they still wait.
    ///
    /// Tokio makes a system call for each task that another thread wakes. So under load each
    /// runtime gets one task, and that task wakes the requests. Their connections then also find
    /// all answers ready, and send them with one write.
    pub fn complete_all(&self, responses: impl IntoIterator<Item = (Ticket, T)>)
    where
        T: Send + 'static,
    {
        let mut batches: Vec<(Runtime, ResponseBatch<T>)> = Vec::new();
        for (ticket, response) in responses {
            let Some(waiter) = self.remove(ticket) else { continue };
            let Some(runtime) = waiter.runtime else {
                drop(waiter.sender.send(response));
                continue;
            };
            let response = (waiter.sender, response);
            match batches.iter().position(|(known, _)| known.id() == runtime.id()) {
                Some(position) => batches[position].1.0.push(response),
                None => batches.push((runtime, ResponseBatch(vec![response]))),
            }
        }
        for (runtime, batch) in batches {
            // A single answer is sent here, at the end of the iteration.
            if batch.0.len() > 1 {
                runtime.spawn(async move { drop(batch) });
            }
        }
    }

    /// Answers all requests that wait, and refuses all later ones, because the member has stopped.
    pub fn close(&self, response: impl Fn() -> T) {
        for shard in &self.shards {
            let waiters = shard.lock().take().unwrap_or_default();
            waiters.into_values().for_each(|waiter| drop(waiter.sender.send(response())));
        }
    }

    fn remove(&self, ticket: Ticket) -> Option<Waiter<T>> {
        let waiter = self.shard(ticket).as_mut()?.remove(&ticket)?;
        self.count.fetch_sub(1, Ordering::Relaxed);
        Some(waiter)
    }

    fn shard(&self, ticket: Ticket) -> MutexGuard<'_, Shard<T>> {
        self.shards[usize::try_from(ticket.0).unwrap_or(usize::MAX) % SHARDS].lock()
    }
}

impl<T> Default for Waiters<T> {
    fn default() -> Self {
        Self::new()
    }
}

/// Hashes tickets. Multiplication spreads them well enough, because they count up. Clients cannot
/// choose tickets that collide, because only this member draws them.
#[derive(Debug, Default)]
struct TicketHasher(u64);

impl Hasher for TicketHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u64(&mut self, number: u64) {
        // 2^64 divided by the golden ratio (Knuth, §6.4).
        self.0 = (self.0 ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_completes_only_once() {
        let waiters = Waiters::new();
        let mut first = waiters.register(Ticket(1)).expect("there is room");
        let mut second = waiters.register(Ticket(17)).expect("there is room");
        waiters.complete(Ticket(17), "a");
        assert_eq!(second.try_recv(), Ok("a"));
        assert!(first.try_recv().is_err());
        waiters.complete(Ticket(17), "b");
        waiters.complete(Ticket(1), "c");
        assert_eq!(first.try_recv(), Ok("c"));
    }

    #[test]
    fn one_task_delivers_a_batch_even_if_its_runtime_shuts_down() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let waiters = Waiters::new();
        let entered = runtime.enter();
        let register = |ticket| waiters.register(Ticket(ticket)).expect("there is room");
        let waiting: Vec<_> = (0..100).map(register).collect();
        drop(entered);
        waiters.complete_all((0..=100).map(|ticket| (Ticket(ticket), ticket)));
        assert!(waiters.is_empty());
        assert_eq!(runtime.metrics().num_alive_tasks(), 1);
        drop(runtime);
        for (ticket, mut receiver) in (0_u64..).zip(waiting) {
            assert_eq!(receiver.try_recv(), Ok(ticket));
        }
    }

    #[test]
    fn a_cancelled_request_is_removed() {
        let waiters = Waiters::<()>::new();
        let receiver = waiters.register(Ticket(1)).expect("there is room");
        assert!(waiters.take(Ticket(1)).is_some());
        assert!(waiters.take(Ticket(1)).is_none());
        drop(receiver);
        assert_eq!(waiters.count.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn the_number_of_waiting_requests_is_limited() {
        let waiters = Waiters::<()>::new();
        let waiting: Vec<_> = (0..REQUESTS_MAX as u64)
            .map(|ticket| waiters.register(Ticket(ticket)).expect("there is room"))
            .collect();
        let next = Ticket(REQUESTS_MAX as u64);
        assert!(matches!(waiters.register(next), Err(RejectedWork::Full(()))));
        waiters.complete(Ticket(5), ());
        assert!(waiters.register(next).is_ok());
        drop(waiting);
    }

    #[test]
    fn closing_completes_all_waiting_requests() {
        let waiters = Waiters::new();
        let mut waiting = waiters.register(Ticket(1)).expect("there is room");
        waiters.close(|| "over");
        assert_eq!(waiting.try_recv(), Ok("over"));
        assert!(matches!(waiters.register(Ticket(2)), Err(RejectedWork::Closed(()))));
        waiters.complete(Ticket(1), "late");
    }
}
