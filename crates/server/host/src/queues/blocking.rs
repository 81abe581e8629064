//! A work queue that threads share: its owner's thread sleeps until there is something to do, and
//! other threads may take the owner while it is idle.

use std::collections::VecDeque;

use parking_lot::{Condvar, Mutex, MutexGuard};
use pipeline::{Next, Owner, Queue, Rejected, WorkQueue};
use units::Time;

use crate::clock::Clock;

/// So many pieces of work wake a thread even if they were offered quietly. Gathering more would
/// leave processors idle.
const QUIET_MAX: usize = 48;

/// A [`WorkQueue`] behind a lock.
pub(crate) struct BlockingQueue<O: Owner> {
    state: Mutex<QueueState<O>>,
    work_arrived: Condvar,
    clock: Clock,
}

struct QueueState<O: Owner> {
    queue: WorkQueue<O>,
    /// Until when the owner's thread sleeps, if it does. Only then is it woken, and only once,
    /// because that is a system call.
    asleep: Option<Option<Time>>,
}

impl<O: Owner> BlockingQueue<O> {
    /// An empty queue with its owner.
    pub(crate) fn new(owner: O, clock: Clock) -> Self {
        let state = QueueState { queue: WorkQueue::new(owner), asleep: None };
        Self { state: Mutex::new(state), work_arrived: Condvar::new(), clock }
    }

    /// Adds work that is limited by something else, for example because it answers a question.
    /// Never blocks. A closed queue drops it: its member has stopped.
    pub(crate) fn post(&self, work: O::Work) {
        let mut state = self.state.lock();
        if !state.queue.is_closed() {
            state.queue.push_all([work]);
            self.notify(state);
        }
    }

    /// Adds work from outside unless so much waits already. Never blocks.
    pub(crate) fn offer(&self, work: O::Work, waiting_max: usize) -> Result<(), Rejected<O::Work>> {
        let mut state = self.state.lock();
        state.queue.offer(work, waiting_max)?;
        self.notify(state);
        Ok(())
    }

    /// Like [`offer`](Self::offer), but lets the owner's thread sleep until more work has gathered.
    /// Returns whether this is the first such work. The caller must then call [`wake`](Self::wake)
    /// soon.
    pub(crate) fn offer_quietly(
        &self,
        work: O::Work,
        waiting_max: usize,
    ) -> Result<bool, Rejected<O::Work>> {
        let mut state = self.state.lock();
        let is_first = state.asleep.is_some() && !state.queue.has_work();
        state.queue.offer(work, waiting_max)?;
        if state.queue.work().nth(QUIET_MAX).is_some() {
            self.notify(state);
        }
        Ok(is_first)
    }

    /// Wakes the owner's thread if work waits.
    pub(crate) fn wake(&self) {
        let state = self.state.lock();
        if state.queue.has_work() {
            self.notify(state);
        }
    }

    /// For the owner's thread: waits until there is something to do, then returns the owner, with
    /// the work that waited in `work`. Returns `None` when the queue is closed and its work done.
    pub(crate) fn begin(&self, work: &mut VecDeque<O::Work>) -> Option<O> {
        let mut state = self.state.lock();
        loop {
            let now = self.clock.now();
            let until = match state.queue.next(now, work) {
                Next::Run(owner) => return Some(owner),
                Next::End(owner) => {
                    drop(state);
                    drop(owner);
                    return None;
                }
                Next::Wait(until) => until,
            };
            state.asleep = Some(until);
            match until {
                Some(until) => _ = self.work_arrived.wait_for(&mut state, until.since(now)),
                None => self.work_arrived.wait(&mut state),
            }
            // After a timeout this is still set. The next `notify` would then make a needless
            // system call.
            state.asleep = None;
        }
    }

    /// Accepts no more work. The work that waits is still done.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.queue.close();
        self.notify(state);
    }

    /// Closes the queue and drops the work that waits, because this owner or another one is broken.
    pub(crate) fn abort(&self) {
        let mut state = self.state.lock();
        state.queue.abort();
        self.notify(state);
    }

    /// Wakes the owner's thread, if it sleeps and has something to do.
    fn notify(&self, mut state: MutexGuard<'_, QueueState<O>>) {
        // If another thread has the owner, `put_back` wakes the owner's thread later.
        let is_useful = state.queue.owner().is_some() || state.queue.is_aborted();
        let is_asleep = is_useful && state.asleep.take().is_some();
        // The lock is free before the thread wakes, because the thread takes it at once.
        drop(state);
        if is_asleep {
            self.work_arrived.notify_one();
        }
    }
}

impl<O: Owner> Queue<O> for BlockingQueue<O> {
    fn push_all(&self, work: &mut Vec<O::Work>) {
        if work.is_empty() {
            return;
        }
        let mut state = self.state.lock();
        state.queue.push_all(work.drain(..));
        self.notify(state);
    }

    fn has_work(&self) -> bool {
        self.state.lock().queue.has_work()
    }

    fn take_idle(&self) -> Option<O> {
        self.state.lock().queue.take_idle()
    }

    fn put_back(&self, owner: O) {
        let mut state = self.state.lock();
        let deadline = owner.deadline();
        let broken = state.queue.put_back(owner);
        // The owner's thread sleeps until the deadline that it knew. The thread that returns the
        // owner may have set an earlier one.
        let is_sooner = match (deadline, state.asleep) {
            (Some(deadline), Some(until)) => until.is_none_or(|until| deadline < until),
            _ => false,
        };
        // A closed queue wakes the thread as well, because the thread can end only when the owner
        // is back.
        if broken.is_none() && (is_sooner || state.queue.is_closed() || state.queue.has_work()) {
            self.notify(state);
        } else {
            drop(state);
        }
        // Dropping an owner may take time, so no lock is held.
        drop(broken);
    }
}

#[cfg(test)]
mod tests;
