//! Reclaims memory from clients that have stopped reading their responses or sending their
//! requests, by evicting their connections.

use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::memory::{Grant, Memory, SMALL_BYTES_MAX};
use crate::purpose::{Exhausted, Purpose};

/// The interval between checks of all connections.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A connection counts as stalled after this many checks without progress. That is longer than
/// recovering from a few lost packets takes, and shorter than tasks wait for memory.
const STALLED_CHECKS: u32 = 4;

/// A connection makes progress when it has transferred the bytes that it holds divided by this. So
/// pings and small calls cannot mask megabytes of unread responses.
const PROGRESS_DIVISOR: usize = 64;

/// One check evicts connections until their memory adds up to the working memory divided by this.
const RECLAIMED_DIVISOR: usize = 4;

/// While memory is short, headers and unread requests may use at most the working memory divided by
/// this. A quarter fits the largest headers even under the smallest limit.
const UNREAD_DIVISOR: usize = 4;

/// Tracks the memory of one connection that only its client can free, by reading or by sending.
/// Clones share the same counters.
#[derive(Clone, Debug)]
pub struct Holder(Arc<ConnectionUsage>);

#[derive(Debug)]
struct ConnectionUsage {
    memory: Memory,
    connections: Arc<TrackedConnections>,
    /// The bytes that cannot be freed until the client reads or sends.
    held: AtomicUsize,
    /// The bytes of `held` that belong to unreserved grants; see [`Memory::take_unreserved`].
    unreserved: AtomicUsize,
    unread: AtomicUsize,
    /// The number of the connection's [`QueuedRequest`]s. The next field has their total size.
    queued: AtomicUsize,
    queued_bytes: AtomicUsize,
    /// The bytes sent or received since the connection last made progress.
    transferred: AtomicUsize,
    is_evicted: AtomicBool,
    evicted: Notify,
    dismissed: Notify,
}

/// Evicts the longest-stalled connections while memory is short. Clones share the same set of
/// connections.
#[derive(Clone, Debug)]
pub struct Reclaimer {
    memory: Memory,
    connections: Arc<TrackedConnections>,
}

/// Holds memory for the bytes that a client can send while its request waits for a grant.
#[derive(Debug)]
pub struct QueuedRequest<'a> {
    holder: &'a Holder,
    grant: Grant,
}

#[derive(Debug, Default)]
struct TrackedConnections {
    holders: Mutex<Vec<TrackedConnection>>,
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
        self.0.held.fetch_add(bytes, Relaxed);
    }

    /// Undoes [`hold`](Self::hold).
    pub fn release(&self, bytes: usize) {
        self.0.held.fetch_sub(bytes, Relaxed);
    }

    /// Marks held bytes as belonging to an unreserved grant. If tasks wait for such grants, only
    /// connections with such bytes are worth evicting.
    pub fn hold_unreserved(&self, bytes: usize) {
        self.0.unreserved.fetch_add(bytes, Relaxed);
    }

    /// Undoes [`hold_unreserved`](Self::hold_unreserved).
    pub fn release_unreserved(&self, bytes: usize) {
        self.0.unreserved.fetch_sub(bytes, Relaxed);
    }

    /// Takes memory for the bytes that the client can send while a request waits for a grant.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Memory::take_for_queued`].
    pub fn queue(&self, purpose: Purpose, bytes: usize) -> Result<QueuedRequest<'_>, Exhausted> {
        let grant = self.0.memory.take_for_queued(purpose, bytes)?;
        self.0.queued.fetch_add(1, Relaxed);
        self.0.queued_bytes.fetch_add(bytes, Relaxed);
        Ok(QueuedRequest { holder: self, grant })
    }

    /// Returns the number of the connection's [`QueuedRequest`]s, and their total size.
    #[must_use]
    pub fn queued(&self) -> (usize, usize) {
        (self.0.queued.load(Relaxed), self.0.queued_bytes.load(Relaxed))
    }

    /// Reports the memory used by the connection's headers and unread requests. HTTP cannot reject
    /// these bytes. So if the total of all connections exceeds its limit while memory is tight, the
    /// connections with the most are evicted.
    pub fn set_unread(&self, bytes: usize) {
        let ConnectionUsage { memory, connections, unread, .. } = &*self.0;
        if unread.load(Relaxed) == bytes {
            return;
        }
        let (before, bytes_max) =
            (unread.swap(bytes, Relaxed), memory.shares().work / UNREAD_DIVISOR);
        if bytes < before {
            connections.unread.fetch_sub(before - bytes, Relaxed);
        } else if connections.unread.fetch_add(bytes - before, Relaxed) + (bytes - before)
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
        self.holder.0.queued.fetch_sub(1, Relaxed);
        self.holder.0.queued_bytes.fetch_sub(self.grant.bytes(), Relaxed);
    }
}

impl TrackedConnections {
    /// Evicts the connections with the most unread bytes, until the others have at most `bytes_max`
    /// in total. Connections that are already evicted do not count, because their memory is about
    /// to be freed.
    fn evict_unread_above(&self, bytes_max: usize) {
        let holders = self.holders.lock();
        let mut open: Vec<_> = holders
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
            held: AtomicUsize::new(0),
            unreserved: AtomicUsize::new(0),
            unread: AtomicUsize::new(0),
            queued: AtomicUsize::new(0),
            queued_bytes: AtomicUsize::new(0),
            transferred: AtomicUsize::new(0),
            is_evicted: AtomicBool::new(false),
            evicted: Notify::new(),
            dismissed: Notify::new(),
        });
        self.connections.holders.lock().push((Arc::downgrade(&usage), 0));
        Holder(usage)
    }

    /// Checks the connections periodically. Never returns.
    pub async fn run(&self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            self.check_connections();
        }
    }

    fn check_connections(&self) {
        let mut stalled = Vec::new();
        self.connections.holders.lock().retain_mut(|(usage, rounds)| {
            let Some(usage) = usage.upgrade() else { return false };
            let held = usage.held.load(Relaxed);
            *rounds = rounds.saturating_add(1);
            if held <= SMALL_BYTES_MAX || usage.transferred.load(Relaxed) >= held / PROGRESS_DIVISOR
            {
                usage.transferred.store(0, Relaxed);
                *rounds = 0;
            }
            if *rounds >= STALLED_CHECKS && !usage.is_evicted.load(Relaxed) {
                stalled.push((*rounds, held, usage));
            }
            true
        });
        let is_capped = self.memory.was_capped();
        if self.memory.was_short() || self.memory.is_tight() {
            self.connections.evict_unread_above(self.memory.shares().work / UNREAD_DIVISOR);
        } else {
            // Memory is not short overall, so only evicting holders of unreserved grants can help
            // the waiting tasks.
            stalled.retain(|(.., usage)| is_capped && usage.unreserved.load(Relaxed) > 0);
        }
        stalled.sort_by_key(|(rounds, held, _)| Reverse((*rounds, *held)));
        let mut to_reclaim = self.memory.shares().work / RECLAIMED_DIVISOR;
        for (_, held, usage) in stalled {
            usage.evict();
            to_reclaim = to_reclaim.saturating_sub(held);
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
        let [idle, reading, later, first] = [(); 4].map(|()| reclaimer.holder());
        let bytes = memory.shares().work / 2;
        let rounds = |count| {
            for _ in 0..count {
                reading.transferred(bytes / PROGRESS_DIVISOR);
                first.transferred(100);
                reclaimer.check_connections();
            }
        };
        let evicted = || [&idle, &reading, &later, &first].map(Holder::is_evicted);
        reading.hold(bytes);
        first.hold(bytes);
        rounds(1);
        later.hold(bytes);
        rounds(2 * STALLED_CHECKS);
        assert_eq!(evicted(), [false; 4]);
        let _all = memory.charge(Purpose::Answer, 3 * bytes);
        rounds(1);
        assert_eq!(evicted(), [false, false, false, true]);
        assert!(first.evicted().now_or_never().is_some());
        rounds(2 * STALLED_CHECKS);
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
