//! Limits the memory that one connection takes with requests that arrive slowly, and with answers
//! that its client does not read.
//!
//! HTTP/2 limits the bytes on their way, but not the messages that this member has put together,
//! and not the answers that it has made. So this module counts both for each connection. If there
//! are too many bytes, further requests of the same connection wait. Other clients do not notice.
//!
//! Changes for watchers are counted apart from answers. So a program that reads its changes slowly
//! still gets answers to the calls that it makes meanwhile. `crates/core/watch/src/stream.rs`
//! limits the changes that wait before they are encoded. Ranges of several keys are counted apart
//! too, so that writes and reads of one key do not wait until long lists are sent.
//!
//! The connections of a member also draw from its memory budget; see [`ConnectionBudget::within`].

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use budget::{Grant, Holder, Purpose};
use proto::Reason;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio::time::timeout;
use tonic::Status;

use crate::status::{exhausted, status};

/// Above this number of unsent bytes, no further answer is made and no further change encoded. A
/// client that reads never has that many.
const UNSENT_BYTES_MAX: usize = 32 << 20;

/// The same limit while the member's memory is tight. It still keeps a fast network busy.
const UNSENT_BYTES_MAX_UNDER_PRESSURE: usize = 512 << 10;

/// How often a task that waits for that limit looks whether memory is still tight. Nothing
/// announces the end of a shortage.
const PRESSURE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Long reads of a connection that run, or whose answers are being made. This is twice the number
/// of long reads that a member runs at once, so it delays no client that reads its answers. Without
/// it, thousands of reads could begin before the first answer is counted.
const LONG_READS_MAX: usize = 32;

/// Shorter messages are not counted. The number of requests in progress limits them.
pub(crate) const COUNTED_BYTES_MIN: usize = 1 << 10;

/// The unfinished messages of a connection, in KiB. At the default size limit, these are 16 of the
/// largest ones.
const UNFINISHED_KIB_MAX: u32 = 32 << 10;

/// Unfinished messages that may wait for room. The beginning of each is in its stream's
/// flow-control window. All windows together must be smaller than that of the connection.
const WAITING_MAX: usize = 2_048;

/// Why waiting for a permit cannot fail.
const NEVER_CLOSED: &str = "the semaphore is never closed";

/// Facts about a connection that are known before its first request. A server starts from the
/// default, which has an unused budget, and sets the facts that it knows.
#[derive(Debug)]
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
    /// When the connection was opened.
    pub opened: Instant,
}

impl Default for Connection {
    fn default() -> Self {
        Self {
            address: None,
            certificate: None,
            is_secure: false,
            budget: ConnectionBudget::default(),
            opened: Instant::now(),
        }
    }
}

impl Connection {
    /// Asks the client to connect anew. Its open calls continue. This has an effect only on the
    /// connections of a member.
    pub fn dismiss(&self) {
        self.budget.holder.iter().for_each(Holder::dismiss);
    }
}

/// What the requests and answers of a connection take.
#[derive(Debug)]
pub struct ConnectionBudget {
    responses: SendBacklog,
    events: SendBacklog,
    ranges: SendBacklog,
    long_reads: Semaphore,
    /// A permit for each KiB.
    unfinished: Semaphore,
    waiting: Semaphore,
    /// The connection's part in a member's memory budget, if it has one.
    pub(crate) holder: Option<Holder>,
    /// The bytes of that budget that the connection's requests have.
    pub(crate) granted_bytes: AtomicUsize,
}

/// The bytes of one kind that the client has not received.
#[derive(Debug, Default)]
struct SendBacklog {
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
    /// The answer to a range of several keys.
    Range,
}

/// Counts bytes until this is dropped.
#[derive(Debug)]
pub struct Unsent {
    connection: Arc<Connection>,
    kind: PayloadKind,
    bytes: usize,
    /// Whether the bytes wait for the client, and not for this member.
    waits_for_client: bool,
    _grant: Grant,
}

/// Room for an unfinished message until this is dropped.
#[derive(Debug)]
pub struct Taken {
    connection: Arc<Connection>,
    kib: u32,
    grant: Grant,
}

impl Default for ConnectionBudget {
    fn default() -> Self {
        Self {
            responses: SendBacklog::default(),
            events: SendBacklog::default(),
            ranges: SendBacklog::default(),
            long_reads: Semaphore::new(LONG_READS_MAX),
            unfinished: Semaphore::new(UNFINISHED_KIB_MAX as usize),
            waiting: Semaphore::new(WAITING_MAX),
            holder: None,
            granted_bytes: AtomicUsize::new(0),
        }
    }
}

impl ConnectionBudget {
    /// An unused budget that also draws from a member's memory.
    #[must_use]
    pub fn within(holder: Holder) -> Self {
        Self { holder: Some(holder), ..Self::default() }
    }

    /// The connection's part in a member's memory budget, if it has one.
    #[must_use]
    pub fn holder(&self) -> Option<&Holder> {
        self.holder.as_ref()
    }

    /// Waits while too many bytes of this kind are unsent.
    pub async fn to_send(&self, kind: PayloadKind) {
        if self.is_full(kind) {
            // Boxed, because it happens seldom and would enlarge the future of every request.
            Box::pin(self.wait_until_sent(kind)).await;
        }
    }

    /// The same for the answer of a long read. Keep the returned value until the answer is made.
    pub async fn for_a_long_answer(&self) -> SemaphorePermit<'_> {
        let read = self.long_reads.acquire().await.expect(NEVER_CLOSED);
        self.to_send(PayloadKind::Range).await;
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
        let kib = permits_for(bytes);
        if let Ok(permit) = self.unfinished.try_acquire_many(kib) {
            return Ok(permit);
        }
        let _slot = self.waiting.try_acquire().map_err(|_| status(Reason::TooManyRequests))?;
        let permit = Box::pin(self.unfinished.acquire_many(kib)).await;
        Ok(permit.expect(NEVER_CLOSED))
    }

    fn backlog(&self, kind: PayloadKind) -> &SendBacklog {
        match kind {
            PayloadKind::Answer => &self.responses,
            PayloadKind::Changes => &self.events,
            PayloadKind::Range => &self.ranges,
        }
    }

    fn is_full(&self, kind: PayloadKind) -> bool {
        let bytes = self.backlog(kind).bytes.load(Ordering::Relaxed);
        let is_tight = || self.holder().is_some_and(|holder| holder.memory().is_tight());
        bytes >= UNSENT_BYTES_MAX || (bytes >= UNSENT_BYTES_MAX_UNDER_PRESSURE && is_tight())
    }

    async fn wait_until_sent(&self, kind: PayloadKind) {
        let SendBacklog { bytes, sent } = self.backlog(kind);
        while self.is_full(kind) {
            // Below the usual limit, the end of a shortage also ends the wait.
            if self.holder.is_some() && bytes.load(Ordering::Relaxed) < UNSENT_BYTES_MAX {
                _ = timeout(PRESSURE_POLL_INTERVAL, sent.notified()).await;
            } else {
                sent.notified().await;
            }
        }
        // There may be room for the next one, too. It is woken after this request has made its
        // answer.
        sent.notify_one();
    }
}

/// The permits for a message of this length. A message that is longer than the room takes all.
fn permits_for(bytes: usize) -> u32 {
    u32::try_from(bytes >> 10).unwrap_or(u32::MAX).clamp(1, UNFINISHED_KIB_MAX)
}

impl Taken {
    /// Takes room for a message in a stream of requests.
    ///
    /// # Errors
    ///
    /// When there is none. The client's other streams must not wait for this one.
    pub fn new(connection: &Arc<Connection>, bytes: usize) -> Result<Self, Status> {
        let kib = permits_for(bytes);
        let permit = connection.budget.unfinished.try_acquire_many(kib);
        let permit = permit.map_err(|_| status(Reason::TooManyRequests))?;
        let mut grant = Grant::default();
        if let Some(holder) = connection.budget.holder() {
            let (memory, bytes) = (holder.memory(), (kib as usize) << 10);
            let result = memory.try_take(Purpose::Request, bytes);
            grant = result.map_err(|_| exhausted(memory.refuse(Purpose::Request, bytes)))?;
            holder.hold(bytes);
        }
        permit.forget();
        Ok(Self { connection: Arc::clone(connection), kib, grant })
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.connection.budget.unfinished.add_permits(self.kib as usize);
        if let Some(holder) = self.connection.budget.holder() {
            holder.release(self.grant.bytes());
        }
    }
}

impl Unsent {
    /// Counts bytes for this connection, unless they are few.
    pub fn new(connection: &Arc<Connection>, kind: PayloadKind, bytes: usize) -> Option<Self> {
        let mut unsent = Self::reserved(connection, kind, bytes)?;
        if let Some(holder) = connection.budget.holder() {
            holder.hold(bytes);
            unsent.waits_for_client = true;
        }
        Some(unsent)
    }

    /// Like [`new`](Self::new), for bytes that the client cannot read yet. They do not make its
    /// connection count as stalled.
    pub fn reserved(connection: &Arc<Connection>, kind: PayloadKind, bytes: usize) -> Option<Self> {
        if bytes < COUNTED_BYTES_MIN {
            return None;
        }
        connection.budget.backlog(kind).bytes.fetch_add(bytes, Ordering::Relaxed);
        let purpose = match kind {
            PayloadKind::Answer | PayloadKind::Range => Purpose::Answer,
            PayloadKind::Changes => Purpose::Watch,
        };
        let mut grant = Grant::default();
        if let Some(holder) = connection.budget.holder() {
            grant = holder.memory().charge(purpose, bytes);
        }
        Some(Self {
            connection: Arc::clone(connection),
            kind,
            bytes,
            waits_for_client: false,
            _grant: grant,
        })
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        let budget = &self.connection.budget;
        if let Some(holder) = budget.holder().filter(|_| self.waits_for_client) {
            holder.release(self.bytes);
        }
        let backlog = budget.backlog(self.kind);
        let before = backlog.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        if before >= UNSENT_BYTES_MAX_UNDER_PRESSURE && !budget.is_full(self.kind) {
            backlog.sent.notify_one();
        } else if before >= UNSENT_BYTES_MAX && before - self.bytes < UNSENT_BYTES_MAX {
            // Only a shortage holds the requests now, so they must begin to check for its end.
            backlog.sent.notify_waiters();
            backlog.sent.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use budget::{Memory, Reclaimer};
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn unsent_ranges_delay_only_long_reads() {
        let connection = Arc::<Connection>::default();
        let range = Unsent::new(&connection, PayloadKind::Range, UNSENT_BYTES_MAX);
        assert!(connection.budget.to_send(PayloadKind::Answer).now_or_never().is_some());
        let mut long = Box::pin(connection.budget.for_a_long_answer());
        assert!((&mut long).now_or_never().is_none());
        drop(range);
        assert!(long.now_or_never().is_some());
    }

    #[test]
    fn requests_wait_until_responses_are_sent() {
        let connection = Arc::<Connection>::default();
        let capacity = || connection.budget.to_send(PayloadKind::Answer);
        let response = || Unsent::new(&connection, PayloadKind::Answer, UNSENT_BYTES_MAX / 2);
        let first = response();
        assert!(capacity().now_or_never().is_some());
        let second = response();
        assert!(connection.budget.to_send(PayloadKind::Changes).now_or_never().is_some());
        let (mut one, mut other) = (Box::pin(capacity()), Box::pin(capacity()));
        assert!((&mut one).now_or_never().is_none() && (&mut other).now_or_never().is_none());
        drop(first);
        assert!(one.now_or_never().is_some());
        assert!(other.now_or_never().is_some(), "the first one wakes the second one");
        drop(second);
        assert_eq!(connection.budget.responses.bytes.load(Ordering::Relaxed), 0);
        assert!(Unsent::new(&connection, PayloadKind::Answer, COUNTED_BYTES_MIN - 1).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn unsent_bytes_are_charged_and_limited_further_under_memory_pressure() {
        let memory = Memory::new(512 << 20);
        let budget = ConnectionBudget::within(Reclaimer::new(memory.clone()).holder());
        let connection = Arc::new(Connection { budget, ..Connection::default() });
        let capacity = || connection.budget.to_send(PayloadKind::Answer);
        let response =
            Unsent::new(&connection, PayloadKind::Answer, UNSENT_BYTES_MAX_UNDER_PRESSURE);
        assert_eq!(memory.used(Purpose::Answer), UNSENT_BYTES_MAX_UNDER_PRESSURE);
        assert!(capacity().now_or_never().is_some());
        let others = memory.charge(Purpose::Sorting, memory.largest_grant());
        let mut waiting = Box::pin(capacity());
        assert!((&mut waiting).now_or_never().is_none());
        drop(others);
        timeout(2 * PRESSURE_POLL_INTERVAL, waiting).await.expect("the shortage has ended");
        // A request that has waited at the usual limit also notices the end of a shortage.
        let more = Unsent::new(&connection, PayloadKind::Answer, UNSENT_BYTES_MAX);
        let others = memory.charge(Purpose::Sorting, memory.largest_grant());
        let mut waiting = Box::pin(capacity());
        assert!((&mut waiting).now_or_never().is_none());
        drop(more);
        assert!((&mut waiting).now_or_never().is_none());
        drop(others);
        timeout(2 * PRESSURE_POLL_INTERVAL, waiting).await.expect("the shortage has ended");
        drop(response);
        assert_eq!(memory.used(Purpose::Answer), 0);
    }

    #[test]
    fn concurrent_large_messages_are_limited() {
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
