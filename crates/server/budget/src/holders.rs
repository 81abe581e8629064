//! Reclaims memory from clients that have stopped reading their responses or sending their
//! requests, by evicting their connections.
//!
//! Each connection reports its memory use through a [`Holder`], and the [`Reclaimer`] checks all
//! connections periodically. Unreserved grants, which go to clients that already use a lot of
//! memory, have a separate cap.

use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::memory::{Grant, Memory, SMALL_BYTES_MAX};
use crate::purpose::{Exhausted, Purpose};

/// The interval between checks of all connections.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A connection counts as stalled after this many checks without progress. That time is longer than
/// the recovery from a few lost packets, and shorter than the timeout of a task that waits for
/// memory.
const STALLED_CHECKS: u32 = 4;

/// A connection makes progress when it transfers at least 1/64 of the bytes that it holds. Pings
/// and small calls therefore cannot mask megabytes of unread responses.
const PROGRESS_DIVISOR: usize = 64;

/// One check stops evicting connections once it has reclaimed a quarter of the working memory.
const RECLAIMED_DIVISOR: usize = 4;

/// While memory is short, headers and unread requests may use at most a quarter of the working
/// memory. That is enough for the largest headers, even with the smallest memory limit.
const UNREAD_DIVISOR: usize = 4;

/// Tracks one connection's *held* bytes: memory that cannot be freed until the client reads or
/// sends. Clones share the same counters.
#[derive(Clone, Debug)]
pub struct Holder(Arc<ConnectionUsage>);

#[derive(Debug)]
struct ConnectionUsage {
    memory: Memory,
    connections: Arc<TrackedConnections>,
    /// The bytes that cannot be freed until the client reads or sends.
    held_bytes: AtomicUsize,
    /// The subset of `held_bytes` that belongs to unreserved grants; see
    /// [`Memory::take_unreserved`].
    unreserved_bytes: AtomicUsize,
    unread: AtomicUsize,
    /// The number of the connection's [`QueuedRequest`]s. `queued_bytes` is their total size.
    queued_requests: AtomicUsize,
    queued_bytes: AtomicUsize,
    /// The bytes sent or received since the connection last made progress.
    transferred: AtomicUsize,
    is_evicted: AtomicBool,
    evicted: Notify,
    dismissed: Notify,
    user: OnceLock<Arc<str>>,
}

/// Evicts the longest-stalled connections while memory is short. Clones share the same set of
/// connections.
#[derive(Clone, Debug)]
pub struct Reclaimer {
    memory: Memory,
    connections: Arc<TrackedConnections>,
}

/// A request that waits for a grant. It reserves memory for the bytes that the client can send
/// meanwhile.
#[derive(Debug)]
pub struct QueuedRequest<'a> {
    holder: &'a Holder,
    grant: Grant,
}

#[derive(Debug, Default)]
struct TrackedConnections {
    entries: Mutex<Vec<TrackedConnection>>,
    /// The total of the unread bytes of all connections.
    unread: AtomicUsize,
}

/// A connection, and the number of consecutive checks in which it has made no progress.
type TrackedConnection = (Weak<ConnectionUsage>, u32);

impl Holder {
    /// Returns the budget that the connection draws from.
    #[must_use]
    pub fn memory(&self) -> &Memory {
        &self.0.memory
    }

    /// Records the user that has authenticated on the connection. Only the first one counts.
    pub fn set_user(&self, user: &Arc<str>) {
        self.0.user.get_or_init(|| Arc::clone(user));
    }

    /// Returns the first user that has authenticated on the connection.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        self.0.user.get().map(|user| &**user)
    }

    /// Closes the connection at once.
    pub fn evict(&self) {
        self.0.evict();
    }

    /// Requests a graceful shutdown of the connection. Unlike an eviction, it aborts no requests.
    pub fn dismiss(&self) {
        self.0.dismissed.notify_one();
    }

    /// Waits for [`dismiss`](Self::dismiss). Only the connection's task may call this.
    pub async fn dismissed(&self) {
        self.0.dismissed.notified().await;
    }

    /// Adds bytes that cannot be freed until the client reads or sends.
    pub fn hold(&self, bytes: usize) {
        self.0.held_bytes.fetch_add(bytes, Relaxed);
    }

    /// Undoes [`hold`](Self::hold).
    pub fn release(&self, bytes: usize) {
        self.0.held_bytes.fetch_sub(bytes, Relaxed);
    }

    /// Marks held bytes as belonging to an unreserved grant. While tasks wait only for the cap on
    /// such grants, only connections with marked bytes are evicted.
    pub fn hold_unreserved(&self, bytes: usize) {
        self.0.unreserved_bytes.fetch_add(bytes, Relaxed);
    }

    /// Undoes [`hold_unreserved`](Self::hold_unreserved).
    pub fn release_unreserved(&self, bytes: usize) {
        self.0.unreserved_bytes.fetch_sub(bytes, Relaxed);
    }

    /// Takes memory for the bytes that the client can send while a request waits for a grant.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Memory::take_for_queued`].
    pub fn queue(&self, purpose: Purpose, bytes: usize) -> Result<QueuedRequest<'_>, Exhausted> {
        let grant = self.0.memory.take_for_queued(purpose, bytes)?;
        self.0.queued_requests.fetch_add(1, Relaxed);
        self.0.queued_bytes.fetch_add(bytes, Relaxed);
        Ok(QueuedRequest { holder: self, grant })
    }

    /// Returns the number of the connection's [`QueuedRequest`]s, and their total size.
    #[must_use]
    pub fn queued(&self) -> (usize, usize) {
        (self.0.queued_requests.load(Relaxed), self.0.queued_bytes.load(Relaxed))
    }

    /// Reports the memory used by the connection's headers, and by requests that the server has not
    /// read yet. The HTTP layer cannot reject these bytes. So if their total over all connections
    /// exceeds its limit while memory is short, the connections with the most such bytes are
    /// evicted.
    pub fn set_unread(&self, bytes: usize) {
        let ConnectionUsage { memory, connections, unread, .. } = &*self.0;
        if unread.load(Relaxed) == bytes {
            return;
        }
        let previous_bytes = unread.swap(bytes, Relaxed);
        let bytes_max = memory.shares().work / UNREAD_DIVISOR;
        if bytes < previous_bytes {
            connections.unread.fetch_sub(previous_bytes - bytes, Relaxed);
        } else if connections.unread.fetch_add(bytes - previous_bytes, Relaxed)
            + (bytes - previous_bytes)
            > bytes_max
            && memory.is_tight()
        {
            connections.evict_unread_above(bytes_max);
        }
    }

    /// Counts bytes that the socket has sent or received.
    pub fn transferred(&self, bytes: usize) {
        self.0.transferred.fetch_add(bytes, Relaxed);
    }

    /// Returns whether the connection was evicted, and must be closed.
    #[must_use]
    pub fn is_evicted(&self) -> bool {
        self.0.is_evicted.load(Relaxed)
    }

    /// Waits until the connection is evicted.
    pub async fn evicted(&self) {
        // Create the future before checking the flag, so that an eviction in between is not missed.
        let evicted = self.0.evicted.notified();
        if !self.is_evicted() {
            evicted.await;
        }
    }
}

impl ConnectionUsage {
    fn evict(&self) {
        self.is_evicted.store(true, Relaxed);
        self.evicted.notify_waiters();
    }
}

impl Drop for ConnectionUsage {
    fn drop(&mut self) {
        self.connections.unread.fetch_sub(self.unread.load(Relaxed), Relaxed);
    }
}

impl Drop for QueuedRequest<'_> {
    fn drop(&mut self) {
        self.holder.0.queued_requests.fetch_sub(1, Relaxed);
        self.holder.0.queued_bytes.fetch_sub(self.grant.bytes(), Relaxed);
    }
}

impl TrackedConnections {
    /// Evicts the connections with the most unread bytes, until the others have at most `bytes_max`
    /// in total. Connections that are already evicted do not count, because their memory is about
    /// to be freed.
    fn evict_unread_above(&self, bytes_max: usize) {
        let entries = self.entries.lock();
        let mut open: Vec<_> = entries
            .iter()
            .filter_map(|(usage, _)| usage.upgrade())
            .filter(|usage| !usage.is_evicted.load(Relaxed))
            .map(|usage| (usage.unread.load(Relaxed), usage))
            .collect();
        open.sort_by_key(|(unread, _)| *unread);
        let mut retained = 0;
        for (unread, usage) in open {
            retained += unread;
            if retained > bytes_max {
                usage.evict();
            }
        }
    }
}

impl Reclaimer {
    /// Creates a reclaimer with no connections.
    #[must_use]
    pub fn new(memory: Memory) -> Self {
        Self { memory, connections: Arc::default() }
    }

    /// Registers a connection. It is unregistered after the last clone of the returned [`Holder`]
    /// is dropped.
    #[must_use]
    pub fn holder(&self) -> Holder {
        let usage = Arc::new(ConnectionUsage {
            memory: self.memory.clone(),
            connections: Arc::clone(&self.connections),
            held_bytes: AtomicUsize::new(0),
            unreserved_bytes: AtomicUsize::new(0),
            unread: AtomicUsize::new(0),
            queued_requests: AtomicUsize::new(0),
            queued_bytes: AtomicUsize::new(0),
            transferred: AtomicUsize::new(0),
            is_evicted: AtomicBool::new(false),
            evicted: Notify::new(),
            dismissed: Notify::new(),
            user: OnceLock::new(),
        });
        self.connections.entries.lock().push((Arc::downgrade(&usage), 0));
        Holder(usage)
    }

    /// Checks the connections periodically. Never returns.
    pub async fn run(&self) {
        loop {
            ticks::wait(CHECK_INTERVAL).await;
            self.check_connections();
        }
    }

    fn check_connections(&self) {
        let mut stalled = Vec::new();
        self.connections.entries.lock().retain_mut(|(usage, stalled_checks)| {
            let Some(usage) = usage.upgrade() else { return false };
            let held_bytes = usage.held_bytes.load(Relaxed);
            *stalled_checks = stalled_checks.saturating_add(1);
            if held_bytes <= SMALL_BYTES_MAX
                || usage.transferred.load(Relaxed) >= held_bytes / PROGRESS_DIVISOR
            {
                usage.transferred.store(0, Relaxed);
                *stalled_checks = 0;
            }
            if *stalled_checks >= STALLED_CHECKS && !usage.is_evicted.load(Relaxed) {
                stalled.push((*stalled_checks, held_bytes, usage));
            }
            true
        });
        let is_capped = self.memory.was_capped();
        if self.memory.was_short() || self.memory.is_tight() {
            self.connections.evict_unread_above(self.memory.shares().work / UNREAD_DIVISOR);
        } else {
            // Memory is not short overall. Tasks can be waiting only for the cap on unreserved
            // grants, so evict only connections that have such grants.
            stalled.retain(|(.., usage)| is_capped && usage.unreserved_bytes.load(Relaxed) > 0);
        }
        stalled
            .sort_by_key(|(stalled_checks, held_bytes, _)| Reverse((*stalled_checks, *held_bytes)));
        let mut to_reclaim = self.memory.shares().work / RECLAIMED_DIVISOR;
        for (_, held_bytes, usage) in stalled {
            usage.evict();
            to_reclaim = to_reclaim.saturating_sub(held_bytes);
            if to_reclaim == 0 {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn the_longest_stalled_connection_is_evicted_only_when_memory_is_short() {
        let memory = Memory::new(512 << 20);
        let reclaimer = Reclaimer::new(memory.clone());
        let [idle, reading, stalled_second, stalled_first] = [(); 4].map(|()| reclaimer.holder());
        let bytes = memory.shares().work / 2;
        let run_checks = |count| {
            for _ in 0..count {
                reading.transferred(bytes / PROGRESS_DIVISOR);
                stalled_first.transferred(100);
                reclaimer.check_connections();
            }
        };
        let evicted = || [&idle, &reading, &stalled_second, &stalled_first].map(Holder::is_evicted);
        reading.hold(bytes);
        stalled_first.hold(bytes);
        run_checks(1);
        stalled_second.hold(bytes);
        run_checks(2 * STALLED_CHECKS);
        assert_eq!(evicted(), [false; 4]);
        let _all = memory.charge(Purpose::Answer, 3 * bytes);
        run_checks(1);
        assert_eq!(evicted(), [false, false, false, true]);
        assert!(stalled_first.evicted().now_or_never().is_some());
        run_checks(2 * STALLED_CHECKS);
        assert_eq!(evicted(), [false, false, true, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_for_the_unreserved_share_evicts_only_its_holders() {
        let memory = Memory::new(512 << 20);
        let reclaimer = Reclaimer::new(memory.clone());
        let [reader, writer] = [(); 2].map(|()| reclaimer.holder());
        let bytes = memory.largest_grant() / 2;
        let _share = memory.try_take_unreserved(Purpose::Request, bytes).unwrap();
        reader.hold(1 << 20);
        writer.hold(bytes);
        writer.hold_unreserved(bytes);
        let evicted = || {
            for _ in 0..2 * STALLED_CHECKS {
                reclaimer.check_connections();
            }
            [&reader, &writer].map(Holder::is_evicted)
        };
        assert_eq!(evicted(), [false, false]);
        let mut waiting = Box::pin(memory.take_unreserved(Purpose::Request, 1 << 20));
        assert!((&mut waiting).now_or_never().is_none());
        assert_eq!(evicted(), [false, true]);
    }

    #[test]
    fn the_connection_with_the_most_unread_bytes_is_evicted_only_when_memory_is_short() {
        let memory = Memory::new(512 << 20);
        let reclaimer = Reclaimer::new(memory.clone());
        let [greedy, quiet] = [(); 2].map(|()| reclaimer.holder());
        greedy.set_unread(memory.shares().work / UNREAD_DIVISOR);
        quiet.set_unread(1);
        reclaimer.check_connections();
        assert!(!greedy.is_evicted());
        let _all = memory.charge(Purpose::Connection, memory.largest_grant());
        quiet.set_unread(2);
        assert!(greedy.is_evicted() && !quiet.is_evicted());
        drop(greedy);
        assert_eq!(reclaimer.connections.unread.load(Relaxed), 2);
    }

    #[test]
    fn old_unread_bytes_above_their_share_are_reclaimed_when_memory_becomes_short() {
        let memory = Memory::new(512 << 20);
        let reclaimer = Reclaimer::new(memory.clone());
        let silent = reclaimer.holder();
        silent.set_unread(memory.shares().work / 2);
        assert!(!silent.is_evicted());
        let _all = memory.charge(Purpose::Connection, memory.largest_grant());
        reclaimer.check_connections();
        assert!(silent.is_evicted());
    }
}
