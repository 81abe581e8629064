//! The table of in-flight requests, through which worker threads deliver responses to the async
//! tasks that await them.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::atomic::{AtomicUsize, Ordering};

use node::Ticket;
use parking_lot::{Mutex, MutexGuard};
use pipeline::RejectedWork;
use tokio::runtime::Handle as Runtime;
use tokio::sync::oneshot;

/// The number of shards, each with its own lock, so that threads seldom contend.
const SHARDS: usize = 16;

/// The maximum number of in-flight requests on one member. Further requests are rejected. The limit
/// bounds their memory use, and is small enough for a server to work through quickly.
const REQUESTS_MAX: usize = 100_000;

/// With more in-flight requests than this, responses are delivered in batches. With fewer, a batch
/// would seldom have two responses for the same thread.
const BATCH_THRESHOLD: usize = 8;

/// The in-flight requests, each identified by a ticket, with the channel for its response.
///
/// Invariant: only the caller that removes a ticket completes its request, so no request completes
/// twice.
#[derive(Debug)]
pub struct Waiters<T> {
    shards: [Mutex<Shard<T>>; SHARDS],
    count: AtomicUsize,
}

/// One shard of the table. It is `None` once the member has stopped.
type Shard<T> = Option<HashMap<Ticket, Waiter<T>, BuildHasherDefault<TicketHasher>>>;

/// One in-flight request.
#[derive(Debug)]
struct Waiter<T> {
    sender: oneshot::Sender<T>,
    /// The runtime of the waiting task, if the response may be delivered in a batch.
    runtime: Option<Runtime>,
}

/// Responses for the tasks of one runtime. They are sent when the batch is dropped, so none is lost
/// if the runtime drops the batch's task without running it.
struct ResponseBatch<T>(Vec<(oneshot::Sender<T>, T)>);

impl<T> Drop for ResponseBatch<T> {
    fn drop(&mut self) {
        for (waiter, response) in self.0.drain(..) {
            drop(waiter.send(response));
        }
    }
}

impl<T> Waiters<T> {
    /// Creates an empty table.
    pub fn new() -> Self {
        let shards = [(); SHARDS].map(|()| Mutex::new(Some(HashMap::default())));
        Self { shards, count: AtomicUsize::new(0) }
    }

    /// Adds a request, and returns the receiver for its response. Each ticket may be used only
    /// once.
    pub fn register(&self, ticket: Ticket) -> Result<oneshot::Receiver<T>, RejectedWork<()>> {
        // This check is not under a lock, so concurrent requests can slightly exceed the limit.
        // That is harmless.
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

    /// Returns the number of waiting requests.
    pub fn len(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns whether no request is waiting.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns whether the request with this ticket is waiting.
    pub fn contains(&self, ticket: Ticket) -> bool {
        self.shard(ticket).as_ref().is_some_and(|shard| shard.contains_key(&ticket))
    }

    /// Returns the tickets of all waiting requests.
    pub fn tickets(&self) -> Vec<Ticket> {
        let mut tickets = Vec::new();
        for shard in &self.shards {
            tickets.extend(shard.lock().iter().flat_map(HashMap::keys).copied());
        }
        tickets
    }

    /// Removes a request, and returns the sender for its response if it was still waiting.
    pub fn take(&self, ticket: Ticket) -> Option<oneshot::Sender<T>> {
        self.remove(ticket).map(|waiter| waiter.sender)
    }

    /// Completes the request with this ticket, if it is still waiting.
    pub fn complete(&self, ticket: Ticket, response: T) {
        if let Some(waiter) = self.take(ticket) {
            drop(waiter.send(response));
        }
    }

    /// Completes many requests at once, skipping those that are not waiting anymore.
    ///
    /// Tokio makes a system call for each task that is woken from another thread. Under load, this
    /// method therefore spawns one task per runtime, which wakes the waiting tasks from their own
    /// thread. As a side effect, a connection gets all of its responses together, and can send them
    /// in one write.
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
            match batches.iter().position(|(batch_runtime, _)| batch_runtime.id() == runtime.id()) {
                Some(position) => batches[position].1.0.push(response),
                None => batches.push((runtime, ResponseBatch(vec![response]))),
            }
        }
        for (runtime, batch) in batches {
            // A batch of one needs no task: it is dropped, and thus sent, at the end of the
            // iteration.
            if batch.0.len() > 1 {
                runtime.spawn(async move { drop(batch) });
            }
        }
    }

    /// Completes all waiting requests and rejects all later ones, because the member has stopped.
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

/// A multiplicative hasher for tickets, which is good enough because they are sequential. Clients
/// cannot choose colliding tickets, because only this member generates them.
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
        let mut first = waiters.register(Ticket(1)).expect("the table is not full");
        let mut second = waiters.register(Ticket(17)).expect("the table is not full");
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
        let register = |ticket| waiters.register(Ticket(ticket)).expect("the table is not full");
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
        let receiver = waiters.register(Ticket(1)).expect("the table is not full");
        assert!(waiters.take(Ticket(1)).is_some());
        assert!(waiters.take(Ticket(1)).is_none());
        drop(receiver);
        assert_eq!(waiters.count.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn the_number_of_waiting_requests_is_limited() {
        let waiters = Waiters::<()>::new();
        let waiting: Vec<_> = (0..REQUESTS_MAX as u64)
            .map(|ticket| waiters.register(Ticket(ticket)).expect("the table is not full"))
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
        let mut waiting = waiters.register(Ticket(1)).expect("the table is not full");
        waiters.close(|| "over");
        assert_eq!(waiting.try_recv(), Ok("over"));
        assert!(matches!(waiters.register(Ticket(2)), Err(RejectedWork::Closed(()))));
        waiters.complete(Ticket(1), "late");
    }
}
