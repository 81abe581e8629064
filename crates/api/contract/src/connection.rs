//! Limits the memory that one connection takes with requests that arrive slowly, and with answers
//! that its client does not read.
//!
//! HTTP/2 limits the bytes on their way, but not the messages that this member has put together,
//! and not the answers that it has made. So this module counts both for each connection. If there
//! are too many bytes, further requests of the same connection wait. Other clients do not notice.
//!
//! Changes for watchers are counted apart from answers. So a program that reads its changes slowly
//! still gets answers to the calls that it makes meanwhile. `crates/core/watch/src/stream.rs`
//! limits the changes that wait before they are encoded.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use proto::Reason;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tonic::Status;

use crate::status::status;

/// Above this number of unsent bytes, no further answer is made and no further change encoded. A
/// client that reads never has that many.
const UNSENT_BYTES_MAX: usize = 32 << 20;

/// Long reads of a connection that run, or whose answers are being made. This is twice the number
/// of long reads that a member runs at once, so it delays no client that reads its answers. Without
/// it, thousands of reads could begin before the first answer is counted.
const READS_MAX: usize = 32;

/// Shorter messages are not counted. The number of requests in progress limits them.
const COUNTED_BYTES_MIN: usize = 1 << 10;

/// The unfinished messages of a connection, in KiB. At the default size limit, these are 16 of the
/// largest ones.
const UNFINISHED_KIB_MAX: u32 = 32 << 10;

/// Unfinished messages that may wait for room. The beginning of each is in its stream's
/// flow-control window. All windows together must be smaller than that of the connection.
const WAITING_MAX: usize = 2_048;

/// Why waiting for a permit cannot fail.
const OPEN: &str = "the semaphore is never closed";

/// Facts about a connection that are known before its first request. A server starts from the
/// default, which has an unused budget, and sets the facts that it knows.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Connection {
    /// The client's address; `None` for a Unix socket.
    pub address: Option<SocketAddr>,
    /// The common name in the client's certificate, if there is one that was verified.
    pub certificate: Option<String>,
    /// Whether the connection uses TLS.
    pub is_secure: bool,
    /// The memory that its requests and answers take.
    pub budget: ConnectionBudget,
}

/// What the requests and answers of a connection take.
#[derive(Debug)]
pub struct ConnectionBudget {
    answers: Sending,
    changes: Sending,
    reads: Semaphore,
    /// A permit for each KiB.
    unfinished: Semaphore,
    waiting: Semaphore,
}

/// The bytes of one kind that the client has not received.
#[derive(Debug, Default)]
struct Sending {
    bytes: AtomicUsize,
    /// Wakes a task that waits until bytes are sent.
    sent: Notify,
}

/// What is sent to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PayloadKind {
    /// The answer to a call.
    Answer,
    /// Changes for a watcher.
    Changes,
}

/// Counts bytes until this is dropped.
#[derive(Debug)]
pub struct Unsent {
    connection: Arc<Connection>,
    kind: PayloadKind,
    bytes: usize,
}

/// Room for an unfinished message until this is dropped.
#[derive(Debug)]
pub struct Taken {
    connection: Arc<Connection>,
    kib: u32,
}

impl Default for ConnectionBudget {
    fn default() -> Self {
        Self {
            answers: Sending::default(),
            changes: Sending::default(),
            reads: Semaphore::new(READS_MAX),
            unfinished: Semaphore::new(UNFINISHED_KIB_MAX as usize),
            waiting: Semaphore::new(WAITING_MAX),
        }
    }
}

impl ConnectionBudget {
    /// Waits while too many bytes of this kind are unsent.
    pub async fn to_send(&self, kind: PayloadKind) {
        let sending = self.sending(kind);
        if sending.is_full() {
            // Boxed, because it happens seldom and would enlarge the future of every request.
            Box::pin(sending.until_sent()).await;
        }
    }

    /// The same for the answer of a long read. Keep the returned value until the answer is made.
    pub async fn for_a_long_answer(&self) -> SemaphorePermit<'_> {
        let read = self.reads.acquire().await.expect(OPEN);
        self.to_send(PayloadKind::Answer).await;
        read
    }

    /// Waits until there is room for the rest of a message of this length. The room is taken until
    /// the returned value is dropped.
    ///
    /// # Errors
    ///
    /// When too many messages wait already.
    pub async fn for_a_message(&self, bytes: usize) -> Result<SemaphorePermit<'_>, Status> {
        let kib = kib(bytes);
        if let Ok(permit) = self.unfinished.try_acquire_many(kib) {
            return Ok(permit);
        }
        let _place = self.waiting.try_acquire().map_err(|_| status(Reason::TooManyRequests))?;
        let permit = Box::pin(self.unfinished.acquire_many(kib)).await;
        Ok(permit.expect(OPEN))
    }

    fn sending(&self, kind: PayloadKind) -> &Sending {
        match kind {
            PayloadKind::Answer => &self.answers,
            PayloadKind::Changes => &self.changes,
        }
    }
}

impl Sending {
    fn is_full(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) >= UNSENT_BYTES_MAX
    }

    async fn until_sent(&self) {
        while self.is_full() {
            self.sent.notified().await;
        }
        // There may be room for the next one, too. It is woken after this request has made its
        // answer.
        self.sent.notify_one();
    }
}

/// The permits for a message of this length. A message that is longer than the room takes all.
fn kib(bytes: usize) -> u32 {
    u32::try_from(bytes >> 10).unwrap_or(u32::MAX).clamp(1, UNFINISHED_KIB_MAX)
}

impl Taken {
    /// Takes room for a message in a stream of requests.
    ///
    /// # Errors
    ///
    /// When there is none. The client's other streams must not wait for this one.
    pub fn new(connection: &Arc<Connection>, bytes: usize) -> Result<Self, Status> {
        let kib = kib(bytes);
        let permit = connection.budget.unfinished.try_acquire_many(kib);
        permit.map_err(|_| status(Reason::TooManyRequests))?.forget();
        Ok(Self { connection: Arc::clone(connection), kib })
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.connection.budget.unfinished.add_permits(self.kib as usize);
    }
}

impl Unsent {
    /// Counts bytes for this connection, unless they are few.
    pub fn new(connection: &Arc<Connection>, kind: PayloadKind, bytes: usize) -> Option<Self> {
        if bytes < COUNTED_BYTES_MIN {
            return None;
        }
        connection.budget.sending(kind).bytes.fetch_add(bytes, Ordering::Relaxed);
        Some(Self { connection: Arc::clone(connection), kind, bytes })
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        let sending = self.connection.budget.sending(self.kind);
        let before = sending.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        if before >= UNSENT_BYTES_MAX && !sending.is_full() {
            sending.sent.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn requests_wait_until_answers_are_sent() {
        let connection = Arc::<Connection>::default();
        let room = || connection.budget.to_send(PayloadKind::Answer);
        let answer = || Unsent::new(&connection, PayloadKind::Answer, UNSENT_BYTES_MAX / 2);
        let first = answer();
        assert!(room().now_or_never().is_some());
        let second = answer();
        assert!(connection.budget.to_send(PayloadKind::Changes).now_or_never().is_some());
        let (mut one, mut other) = (Box::pin(room()), Box::pin(room()));
        assert!((&mut one).now_or_never().is_none() && (&mut other).now_or_never().is_none());
        drop(first);
        assert!(one.now_or_never().is_some());
        assert!(other.now_or_never().is_some(), "the first one wakes the second one");
        drop(second);
        assert_eq!(connection.budget.answers.bytes.load(Ordering::Relaxed), 0);
        assert!(Unsent::new(&connection, PayloadKind::Answer, COUNTED_BYTES_MIN - 1).is_none());
    }

    #[test]
    fn only_some_large_messages_arrive_at_once() {
        let budget = ConnectionBudget::default();
        let message = || budget.for_a_message(2 << 20).now_or_never();
        let arriving: Vec<_> = (0..16).map(|_| message().expect("there is room")).collect();
        let mut waiting: Vec<_> =
            (0..WAITING_MAX).map(|_| Box::pin(budget.for_a_message(1 << 20))).collect();
        assert!(waiting.iter_mut().all(|waiting| waiting.now_or_never().is_none()));
        let refused = message().expect("it does not wait").expect_err("too many wait");
        assert_eq!(refused.message(), "etcdserver: too many requests");
        drop(arriving);
        let first = waiting.swap_remove(0).now_or_never();
        drop(first.expect("there is room").expect("it is not refused"));
        // A message that is larger than the room takes all of it.
        drop(waiting);
        assert!(budget.for_a_message(usize::MAX).now_or_never().is_some());
    }
}
