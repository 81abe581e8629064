//! Takes memory back from clients that have stopped reading their answers or sending their
//! requests.

use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::memory::{Memory, SMALL_BYTES_MAX};

/// How often the connections are examined.
const ROUND: Duration = Duration::from_millis(500);

/// A connection is stalled after this many rounds without progress. That is longer than a few lost
/// packets take, and shorter than tasks wait for memory.
const STALLED_ROUNDS: u32 = 4;

/// A connection makes progress when it transfers this fraction of the bytes that it holds. Pings
/// and small calls therefore do not excuse megabytes of unread answers.
const PROGRESS_DIVISOR: usize = 64;

/// One round closes connections until they hold this fraction of the memory for work.
const RECLAIMED_DIVISOR: usize = 4;

/// The memory of one connection that only its client can free, by reading or by sending. Clones
/// share it.
#[derive(Clone, Debug)]
pub struct Holder(Arc<Holdings>);

#[derive(Debug)]
struct Holdings {
    memory: Memory,
    held: AtomicUsize,
    /// Bytes that were sent or received since the last progress.
    transferred: AtomicUsize,
    is_evicted: AtomicBool,
    evicted: Notify,
}

/// Evicts the connections that have been stalled for longest, while memory is short. Clones share
/// the connections.
#[derive(Clone, Debug)]
pub struct Reclaimer {
    memory: Memory,
    holders: Arc<Mutex<Vec<Observed>>>,
}

/// A connection, with its rounds without progress.
type Observed = (Weak<Holdings>, u32);

impl Holder {
    /// The budget from which the connection draws.
    #[must_use]
    pub fn memory(&self) -> &Memory {
        &self.0.memory
    }

    /// Counts bytes that wait for the client.
    pub fn hold(&self, bytes: usize) {
        self.0.held.fetch_add(bytes, Relaxed);
    }

    /// Undoes [`hold`](Self::hold).
    pub fn release(&self, bytes: usize) {
        self.0.held.fetch_sub(bytes, Relaxed);
    }

    /// Counts bytes that the socket has sent or received.
    pub fn transferred(&self, bytes: usize) {
        self.0.transferred.fetch_add(bytes, Relaxed);
    }

    /// Whether the connection must be closed.
    #[must_use]
    pub fn is_evicted(&self) -> bool {
        self.0.is_evicted.load(Relaxed)
    }

    /// Waits until the connection must be closed.
    pub async fn evicted(&self) {
        // The future is created first, so that it notices an eviction after the check.
        let evicted = self.0.evicted.notified();
        if !self.is_evicted() {
            evicted.await;
        }
    }
}

impl Reclaimer {
    /// A reclaimer without connections.
    #[must_use]
    pub fn new(memory: Memory) -> Self {
        Self { memory, holders: Arc::default() }
    }

    /// Adds a connection. It is removed after the last clone of the result is dropped.
    #[must_use]
    pub fn holder(&self) -> Holder {
        let holdings = Arc::new(Holdings {
            memory: self.memory.clone(),
            held: AtomicUsize::new(0),
            transferred: AtomicUsize::new(0),
            is_evicted: AtomicBool::new(false),
            evicted: Notify::new(),
        });
        self.holders.lock().push((Arc::downgrade(&holdings), 0));
        Holder(holdings)
    }

    /// Examines the connections regularly. This never returns.
    pub async fn run(&self) {
        loop {
            sleep(ROUND).await;
            self.round();
        }
    }

    fn round(&self) {
        let mut stalled = Vec::new();
        self.holders.lock().retain_mut(|(holdings, rounds)| {
            let Some(holdings) = holdings.upgrade() else { return false };
            let held = holdings.held.load(Relaxed);
            *rounds = rounds.saturating_add(1);
            if held <= SMALL_BYTES_MAX
                || holdings.transferred.load(Relaxed) >= held / PROGRESS_DIVISOR
            {
                holdings.transferred.store(0, Relaxed);
                *rounds = 0;
            }
            if *rounds >= STALLED_ROUNDS && !holdings.is_evicted.load(Relaxed) {
                stalled.push((*rounds, held, holdings));
            }
            true
        });
        if !self.memory.was_short() && !self.memory.is_tight() {
            return;
        }
        stalled.sort_by_key(|(rounds, held, _)| Reverse((*rounds, *held)));
        let mut wanted = self.memory.shares().work / RECLAIMED_DIVISOR;
        for (_, held, holdings) in stalled {
            holdings.is_evicted.store(true, Relaxed);
            holdings.evicted.notify_waiters();
            wanted = wanted.saturating_sub(held);
            if wanted == 0 {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::Purpose;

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
                reclaimer.round();
            }
        };
        let evicted = || [&idle, &reading, &later, &first].map(Holder::is_evicted);
        reading.hold(bytes);
        first.hold(bytes);
        rounds(1);
        later.hold(bytes);
        rounds(2 * STALLED_ROUNDS);
        assert_eq!(evicted(), [false; 4]);
        let _all = memory.charge(Purpose::Answer, 3 * bytes);
        rounds(1);
        assert_eq!(evicted(), [false, false, false, true]);
        assert!(first.evicted().now_or_never().is_some());
        rounds(2 * STALLED_ROUNDS);
        assert_eq!(evicted(), [false, false, true, true]);
    }
}
