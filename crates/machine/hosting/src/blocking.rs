//! A thread-safe work queue with a dedicated worker thread.
//!
//! Each queue has an *owner*: the object that processes its work, such as the Raft node or the log
//! writer. The worker thread sleeps until there is work or the owner's deadline is due. While the
//! owner is idle, another thread may borrow it to do work inline.

use std::collections::vec_deque::{Drain, VecDeque};

use parking_lot::{Condvar, Mutex, MutexGuard};
use pipeline::{NextAction, Owner, OwnerQueue, RejectedWork, WorkQueue};
use units::Time;

use crate::clock::Clock;

/// The worker thread is woken when the queue grows beyond this many items, even if their wakeup was
/// deferred. Larger batches would leave CPUs idle.
const DEFERRED_MAX: usize = 48;

/// The length of the node's queue at which client requests are rejected. The limit for messages
/// from peers is higher, so that clients cannot keep a member from voting.
pub const CLIENT_WORK_MAX: usize = 16_384;

/// The length of the state machine's queue at which requests to it are rejected.
pub const STATE_WORK_MAX: usize = 16_384;

/// The length of the node's queue at which frames (Raft messages from peers) are dropped. Raft
/// tolerates lost messages. This is twice the limit for client requests, so that clients cannot
/// crowd out peers.
pub const FRAME_WORK_MAX: usize = 32_768;

/// A [`WorkQueue`] behind a mutex, with a condition variable for its worker thread.
pub struct BlockingQueue<O: Owner> {
    state: Mutex<QueueState<O>>,
    work_arrived: Condvar,
    clock: Clock,
}

struct QueueState<O: Owner> {
    queue: WorkQueue<O>,
    /// `Some` while the worker thread sleeps, with its deadline if it has one. Waking a thread is a
    /// system call, so this is used to wake it only if it is asleep, and only once.
    asleep_until: Option<Option<Time>>,
}

impl<O: Owner> BlockingQueue<O> {
    /// Creates an empty queue for `owner`.
    pub fn new(owner: O, clock: Clock) -> Self {
        let state = QueueState { queue: WorkQueue::new(owner), asleep_until: None };
        Self { state: Mutex::new(state), work_arrived: Condvar::new(), clock }
    }

    /// Adds work without a length check, for work that is bounded elsewhere, such as a response to
    /// a request. Never blocks. A closed queue drops the work, because its member has stopped.
    pub fn post(&self, work: O::Work) {
        let mut state = self.state.lock();
        if !state.queue.is_closed() {
            state.queue.push_all([work]);
            self.notify(state);
        }
    }

    /// Adds external work, unless `queued_max` items are already queued. Never blocks.
    pub fn offer(&self, work: O::Work, queued_max: usize) -> Result<(), RejectedWork<O::Work>> {
        let mut state = self.state.lock();
        state.queue.offer(work, queued_max)?;
        self.notify(state);
        Ok(())
    }

    /// Like [`offer`](Self::offer), but defers waking the worker thread, so that work can be
    /// batched. Returns true for the first deferred item; the caller must then call
    /// [`wake`](Self::wake) soon.
    pub fn offer_deferred(
        &self,
        work: O::Work,
        queued_max: usize,
    ) -> Result<bool, RejectedWork<O::Work>> {
        let mut state = self.state.lock();
        let is_first = state.asleep_until.is_some() && !state.queue.has_work();
        state.queue.offer(work, queued_max)?;
        if state.queue.work().nth(DEFERRED_MAX).is_some() {
            self.notify(state);
        }
        Ok(is_first)
    }

    /// Wakes the worker thread if there is queued work.
    pub fn wake(&self) {
        let state = self.state.lock();
        if state.queue.has_work() {
            self.notify(state);
        }
    }

    /// Blocks the worker thread until there is work or a deadline is due. Then moves the queued
    /// items into `work`, and returns the owner. Returns `None` once the queue is closed and
    /// drained.
    pub fn wait_for_work(&self, work: &mut VecDeque<O::Work>) -> Option<O> {
        let mut state = self.state.lock();
        loop {
            let now = self.clock.now();
            let until = match state.queue.next(now, work) {
                NextAction::Run(owner) => return Some(owner),
                NextAction::Exit(owner) => {
                    drop(state);
                    drop(owner);
                    return None;
                }
                NextAction::Wait(until) => until,
            };
            state.asleep_until = Some(until);
            match until {
                Some(until) => _ = self.work_arrived.wait_for(&mut state, until.since(now)),
                None => self.work_arrived.wait(&mut state),
            }
            // `notify` clears this field, but a timeout does not. If it stayed set, the next
            // `notify` would make a needless system call.
            state.asleep_until = None;
        }
    }

    /// Runs the worker thread's loop: passes each batch of work to `run`, until the queue is
    /// closed.
    ///
    /// # Errors
    ///
    /// Returns the first error from `run`.
    pub fn serve<S>(
        &self,
        run: impl Fn(&mut O, Drain<'_, O::Work>) -> Result<(), S>,
    ) -> Result<(), S> {
        let mut work = VecDeque::new();
        while let Some(mut owner) = self.wait_for_work(&mut work) {
            // An owner that fails is not put back, so that no other thread uses its broken state.
            run(&mut owner, work.drain(..))?;
            self.put_back(owner);
        }
        Ok(())
    }

    /// Stops accepting work. Work that is already queued is still done.
    pub fn close(&self) {
        let mut state = self.state.lock();
        state.queue.close();
        self.notify(state);
    }

    /// Closes the queue and drops the queued work, because one of the member's threads has failed.
    pub fn abort(&self) {
        let mut state = self.state.lock();
        state.queue.abort();
        self.notify(state);
    }

    /// Wakes the worker thread, if it is asleep and able to run.
    fn notify(&self, mut state: MutexGuard<'_, QueueState<O>>) {
        // If another thread has borrowed the owner, `put_back` wakes the worker thread later.
        let can_run = state.queue.owner().is_some() || state.queue.is_aborted();
        let is_asleep = can_run && state.asleep_until.take().is_some();
        // Unlock first, because the woken thread needs the lock immediately.
        drop(state);
        if is_asleep {
            self.work_arrived.notify_one();
        }
    }
}

impl<O: Owner> OwnerQueue<O> for BlockingQueue<O> {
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

    fn take_selected(&self, select: &mut dyn FnMut(&O::Work) -> bool) -> Vec<O::Work> {
        self.state.lock().queue.take_selected(select)
    }

    fn take_idle(&self) -> Option<O> {
        self.state.lock().queue.take_idle()
    }

    fn put_back(&self, owner: O) {
        let mut state = self.state.lock();
        let deadline = owner.deadline();
        // An aborted queue does not take the owner back, and returns it to be dropped.
        let rejected_owner = state.queue.put_back(owner);
        // The worker thread sleeps until the deadline that it last saw. The thread that borrowed
        // the owner may have set an earlier one.
        let has_earlier_deadline = match (deadline, state.asleep_until) {
            (Some(deadline), Some(until)) => until.is_none_or(|until| deadline < until),
            _ => false,
        };
        // A closed queue also wakes the worker thread, which can exit only after the owner has been
        // put back.
        if rejected_owner.is_none()
            && (has_earlier_deadline || state.queue.is_closed() || state.queue.has_work())
        {
            self.notify(state);
        } else {
            drop(state);
        }
        // Dropping an owner may take time, so it happens after the lock is released.
        drop(rejected_owner);
    }
}

#[cfg(test)]
mod tests;
