//! Per-connection backpressure. Limits the memory that a connection uses for requests that arrive
//! slowly, and for responses that its client does not read.
//!
//! HTTP/2 flow control limits the bytes in flight, but not the messages that this member has
//! reassembled or the responses that it has built. This module counts both for each connection.
//! Above a limit, further requests on that connection wait, and other clients are unaffected.
//!
//! Watch events are counted separately from responses, so a client that reads its events slowly
//! still gets responses to its other calls. `crates/core/watch/src/stream.rs` limits the events
//! that are queued before encoding. Multi-key ranges are also counted separately, so that writes
//! and single-key reads do not wait for large lists to be sent.
//!
//! A member's connections also draw from its overall memory budget. A [`Holder`] is one
//! connection's account in that budget, and a [`Grant`] is an amount of memory reserved from it.
//! See [`ConnectionBudget::within`].
//!
//! The guard [`Unsent`] counts outgoing bytes, and the guard [`Taken`] counts the bytes of a
//! partially received message. In public names, "answer" means a response.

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

/// With this many unsent bytes of one kind, a connection stops building responses or encoding
/// events of that kind. A client that keeps reading never reaches the limit.
const UNSENT_BYTES_MAX: usize = 32 << 20;

/// The limit on unsent bytes while the member is under memory pressure. It is still enough to
/// saturate a fast network.
const UNSENT_BYTES_MAX_UNDER_PRESSURE: usize = 512 << 10;

/// How often a task that is blocked by [`UNSENT_BYTES_MAX_UNDER_PRESSURE`] checks whether the
/// memory pressure has ended. The memory budget sends no notification when it does.
const PRESSURE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The maximum number of long reads, such as multi-key ranges, that one connection may have in
/// progress. Without this limit, thousands of reads could start before the first response is
/// counted. The value is twice the number that a member runs concurrently, so it never delays a
/// client that reads its responses.
const LONG_READS_MAX: usize = 32;

/// Smaller messages are not counted. The limit on in-flight requests bounds their total size.
pub(crate) const COUNTED_BYTES_MIN: usize = 1 << 10;

/// The maximum total size of a connection's partially received messages, in KiB. At the default
/// request size limit, this allows 16 messages of the maximum size.
const PARTIAL_MESSAGES_KIB_MAX: u32 = 32 << 10;

/// The maximum number of partially received messages that may wait for capacity. Each waiting
/// message can fill its stream's flow-control window. Together they must not fill the connection's
/// window, or all other streams would stall.
const WAITING_MESSAGES_MAX: usize = 2_048;

/// The `expect` message for acquiring a permit.
const NEVER_CLOSED: &str = "the semaphore is never closed";

/// The properties of a client connection that are known before its first request. A server starts
/// from the default, which has an empty budget, and fills in the fields that it knows.
#[derive(Debug)]
#[non_exhaustive]
pub struct Connection {
    /// The client's address; `None` for a Unix socket.
    pub address: Option<SocketAddr>,
    /// The common name in the client's certificate, if the client presented one that was verified.
    pub certificate: Option<String>,
    /// Whether the connection uses TLS.
    pub is_secure: bool,
    /// Accounts for the memory used by the connection's requests and responses.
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
    /// Closes the connection gracefully, so that the client reconnects. In-flight calls continue.
    /// This has an effect only on connections to a member.
    pub fn dismiss(&self) {
        self.budget.holder.iter().for_each(Holder::dismiss);
    }
}

/// Tracks and limits the memory used by one connection's requests and responses.
#[derive(Debug)]
pub struct ConnectionBudget {
    responses: SendBacklog,
    events: SendBacklog,
    ranges: SendBacklog,
    long_reads: Semaphore,
    /// The capacity for partially received messages, with one permit per KiB.
    partial_messages: Semaphore,
    /// One permit for each message that is waiting for `partial_messages`.
    waiting_messages: Semaphore,
    /// The connection's account in the member's memory budget, if it has one.
    pub(crate) holder: Option<Holder>,
    /// The bytes of the member's budget that are currently granted to this connection's requests.
    pub(crate) granted_bytes: AtomicUsize,
}

/// The bytes of one [`PayloadKind`] that the client has not received yet.
#[derive(Debug, Default)]
struct SendBacklog {
    bytes: AtomicUsize,
    /// Wakes a task that is waiting for the backlog to shrink.
    sent: Notify,
}

/// The kind of data sent to a client. Each kind has its own limit on unsent bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PayloadKind {
    /// The response to a call.
    Answer,
    /// Watch events.
    Changes,
    /// The response to a multi-key range request.
    Range,
}

/// A guard that counts bytes toward a connection's unsent limit until it is dropped.
#[derive(Debug)]
pub struct Unsent {
    connection: Arc<Connection>,
    kind: PayloadKind,
    bytes: usize,
    /// Whether the bytes are ready for the client to read. If `false`, this member is still
    /// preparing them.
    is_awaiting_client: bool,
    _grant: Grant,
}

/// A guard that reserves memory for a partially received message until it is dropped.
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
            partial_messages: Semaphore::new(PARTIAL_MESSAGES_KIB_MAX as usize),
            waiting_messages: Semaphore::new(WAITING_MESSAGES_MAX),
            holder: None,
            granted_bytes: AtomicUsize::new(0),
        }
    }
}

impl ConnectionBudget {
    /// Creates an empty budget that also draws from a member's memory budget through `holder`.
    #[must_use]
    pub fn within(holder: Holder) -> Self {
        Self { holder: Some(holder), ..Self::default() }
    }

    /// Returns the connection's account in the member's memory budget, if it has one.
    #[must_use]
    pub fn holder(&self) -> Option<&Holder> {
        self.holder.as_ref()
    }

    /// Waits until the connection is below its limit on unsent bytes of this kind.
    pub async fn to_send(&self, kind: PayloadKind) {
        if self.is_full(kind) {
            // Boxed, because waiting is rare and would otherwise enlarge the future of every
            // request.
            Box::pin(self.wait_until_sent(kind)).await;
        }
    }

    /// Waits until the connection may start a long read, such as a multi-key range. Hold the
    /// returned permit until the response is built.
    pub async fn for_a_long_answer(&self) -> SemaphorePermit<'_> {
        let permit = self.long_reads.acquire().await.expect(NEVER_CLOSED);
        self.to_send(PayloadKind::Range).await;
        self.to_send(PayloadKind::Answer).await;
        permit
    }

    /// Waits for capacity to receive the rest of a message that is `bytes` long. The capacity stays
    /// reserved until the returned permit is dropped.
    ///
    /// # Errors
    ///
    /// Returns an error if too many messages are already waiting.
    pub async fn for_a_message(&self, bytes: usize) -> Result<SemaphorePermit<'_>, Status> {
        let kib = permits_for(bytes);
        if let Ok(permit) = self.partial_messages.try_acquire_many(kib) {
            return Ok(permit);
        }
        let _slot =
            self.waiting_messages.try_acquire().map_err(|_| status(Reason::TooManyRequests))?;
        let permit = Box::pin(self.partial_messages.acquire_many(kib)).await;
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
        let is_under_pressure = || self.holder().is_some_and(|holder| holder.memory().is_tight());
        bytes >= UNSENT_BYTES_MAX
            || (bytes >= UNSENT_BYTES_MAX_UNDER_PRESSURE && is_under_pressure())
    }

    async fn wait_until_sent(&self, kind: PayloadKind) {
        let SendBacklog { bytes, sent } = self.backlog(kind);
        while self.is_full(kind) {
            // If only the limit for memory pressure blocks this task, also poll for the end of that
            // pressure.
            if self.holder.is_some() && bytes.load(Ordering::Relaxed) < UNSENT_BYTES_MAX {
                _ = timeout(PRESSURE_POLL_INTERVAL, sent.notified()).await;
            } else {
                sent.notified().await;
            }
        }
        // Wake the next waiter, because there may be capacity for it too. It runs after this
        // request has built its response.
        sent.notify_one();
    }
}

/// Returns the number of permits for a message of this length. A message that exceeds the total
/// capacity takes all permits.
fn permits_for(bytes: usize) -> u32 {
    u32::try_from(bytes >> 10).unwrap_or(u32::MAX).clamp(1, PARTIAL_MESSAGES_KIB_MAX)
}

impl Taken {
    /// Reserves memory for a message in a request stream, without waiting.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no capacity. Waiting is not an option, because it would block
    /// the client's other streams.
    pub fn new(connection: &Arc<Connection>, bytes: usize) -> Result<Self, Status> {
        let kib = permits_for(bytes);
        let permit = connection.budget.partial_messages.try_acquire_many(kib);
        let permit = permit.map_err(|_| status(Reason::TooManyRequests))?;
        let mut grant = Grant::default();
        if let Some(holder) = connection.budget.holder() {
            let memory = holder.memory();
            let bytes = (kib as usize) << 10;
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
        self.connection.budget.partial_messages.add_permits(self.kib as usize);
        if let Some(holder) = self.connection.budget.holder() {
            holder.release(self.grant.bytes());
        }
    }
}

impl Unsent {
    /// Counts `bytes` as unsent on this connection. Returns `None` if they are too few to count.
    pub fn new(connection: &Arc<Connection>, kind: PayloadKind, bytes: usize) -> Option<Self> {
        let mut unsent = Self::reserved(connection, kind, bytes)?;
        if let Some(holder) = connection.budget.holder() {
            holder.hold(bytes);
            unsent.is_awaiting_client = true;
        }
        Some(unsent)
    }

    /// Like [`new`](Self::new), but for bytes that are not ready for the client to read yet. The
    /// member does not count these bytes when it looks for clients that have stopped reading.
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
            is_awaiting_client: false,
            _grant: grant,
        })
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        let budget = &self.connection.budget;
        if let Some(holder) = budget.holder().filter(|_| self.is_awaiting_client) {
            holder.release(self.bytes);
        }
        let backlog = budget.backlog(self.kind);
        let previous_bytes = backlog.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        if previous_bytes >= UNSENT_BYTES_MAX_UNDER_PRESSURE && !budget.is_full(self.kind) {
            backlog.sent.notify_one();
        } else if previous_bytes >= UNSENT_BYTES_MAX
            && previous_bytes - self.bytes < UNSENT_BYTES_MAX
        {
            // The backlog has dropped below the normal limit, so only memory pressure still blocks
            // the waiters. Wake them all, so that they start polling for the end of the pressure.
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
        let mut long_read = Box::pin(connection.budget.for_a_long_answer());
        assert!((&mut long_read).now_or_never().is_none());
        drop(range);
        assert!(long_read.now_or_never().is_some());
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
        let mut first_waiter = Box::pin(capacity());
        let mut second_waiter = Box::pin(capacity());
        assert!(
            (&mut first_waiter).now_or_never().is_none()
                && (&mut second_waiter).now_or_never().is_none()
        );
        drop(first);
        assert!(first_waiter.now_or_never().is_some());
        assert!(second_waiter.now_or_never().is_some(), "the first waiter must wake the second");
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
        let other_grant = memory.charge(Purpose::Sorting, memory.largest_grant());
        let mut waiting = Box::pin(capacity());
        assert!((&mut waiting).now_or_never().is_none());
        drop(other_grant);
        timeout(2 * PRESSURE_POLL_INTERVAL, waiting)
            .await
            .expect("the wait must end once the memory pressure has ended");
        // A request that started waiting at the normal limit also detects the end of the pressure.
        let more = Unsent::new(&connection, PayloadKind::Answer, UNSENT_BYTES_MAX);
        let other_grant = memory.charge(Purpose::Sorting, memory.largest_grant());
        let mut waiting = Box::pin(capacity());
        assert!((&mut waiting).now_or_never().is_none());
        drop(more);
        assert!((&mut waiting).now_or_never().is_none());
        drop(other_grant);
        timeout(2 * PRESSURE_POLL_INTERVAL, waiting)
            .await
            .expect("the wait must end once the memory pressure has ended");
        drop(response);
        assert_eq!(memory.used(Purpose::Answer), 0);
    }

    #[test]
    fn concurrent_large_messages_are_limited() {
        let budget = ConnectionBudget::default();
        let message = || budget.for_a_message(2 << 20).now_or_never();
        let arriving: Vec<_> = (0..16)
            .map(|_| message().expect("a message must not wait while there is capacity"))
            .collect();
        let mut waiting: Vec<_> =
            (0..WAITING_MESSAGES_MAX).map(|_| Box::pin(budget.for_a_message(1 << 20))).collect();
        assert!(waiting.iter_mut().all(|waiting| waiting.now_or_never().is_none()));
        let refused = message()
            .expect("a message must fail immediately when the wait queue is full")
            .expect_err("a message must be rejected when the wait queue is full");
        assert_eq!(refused.message(), "etcdserver: too many requests");
        drop(arriving);
        let first = waiting.swap_remove(0).now_or_never();
        drop(
            first
                .expect("a message must not wait while there is capacity")
                .expect("a queued message must not be rejected"),
        );
        // A message that exceeds the total capacity takes all of it.
        drop(waiting);
        assert!(budget.for_a_message(usize::MAX).now_or_never().is_some());
    }
}
