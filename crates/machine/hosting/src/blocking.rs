//! A work queue that threads share: its owner's thread sleeps until there is something to do, and
//! other threads may take the owner while it is idle.

use std::collections::vec_deque::{Drain, VecDeque};

use parking_lot::{Condvar, Mutex, MutexGuard};
use pipeline::{NextAction, Owner, OwnerQueue, RejectedWork, WorkQueue};
use units::Time;

use crate::clock::Clock;

/// So many pieces of work wake a thread even if they were offered quietly. Gathering more would
/// leave processors idle.
const DEFERRED_MAX: usize = 48;

/// Work that may wait for the node when a client's request arrives. Beyond it, the request is
/// refused. The limit for peers' frames is higher, so that clients cannot keep a member from
/// voting.
pub const CLIENT_WORK_MAX: usize = 16_384;

/// Work that may wait for the state machine when a question for it arrives. Beyond it, the question
/// is refused.
pub const STATE_WORK_MAX: usize = 16_384;

/// Work that may wait for the node when a frame arrives. Beyond it the frame is dropped, because
/// raft tolerates lost messages. The limit is twice that of clients' requests, so that they cannot
/// keep out the frames of peers.
pub const FRAME_WORK_MAX: usize = 32_768;

/// A [`WorkQueue`] behind a lock.
pub struct BlockingQueue<O: Owner> {
    state: Mutex<QueueState<O>>,
    work_arrived: Condvar,
    clock: Clock,
}

struct QueueState<O: Owner> {
    queue: WorkQueue<O>,
    /// Until when the owner's thread sleeps, if it does. Only then is it woken, and only once,
    /// because that is a system call.
    asleep_until: Option<Option<Time>>,
}

impl<O: Owner> BlockingQueue<O> {
    /// An empty queue with its owner.
    pub fn new(owner: O, clock: Clock) -> Self {
        let state = QueueState { queue: WorkQueue::new(owner), asleep_until: None };
        Self { state: Mutex::new(state), work_arrived: Condvar::new(), clock }
    }

    /// Adds work that is limited by something else, for example because it answers a question.
    /// Never blocks. A closed queue drops it: its member has stopped.
    pub fn post(&self, work: O::Work) {
        let mut state = self.state.lock();
        if !state.queue.is_closed() {
            state.queue.push_all([work]);
            self.notify(state);
        }
    }

    /// Adds work from outside unless so much waits already. Never blocks.
    pub fn offer(&self, work: O::Work, queued_max: usize) -> Result<(), RejectedWork<O::Work>> {
        let mut state = self.state.lock();
        state.queue.offer(work, queued_max)?;
        self.notify(state);
        Ok(())
    }

    /// Like [`offer`](Self::offer), but lets the owner's thread sleep until more work has gathered.
    /// Returns whether this is the first such work. The caller must then call [`wake`](Self::wake)
    /// soon.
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

    /// Wakes the owner's thread if work waits.
    pub fn wake(&self) {
        let state = self.state.lock();
        if state.queue.has_work() {
            self.notify(state);
        }
    }

    /// For the owner's thread: waits until there is something to do, then returns the owner, with
    /// the work that waited in `work`. Returns `None` when the queue is closed and its work done.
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
            // After a timeout this is still set. The next `notify` would then make a needless
            // system call.
            state.asleep_until = None;
        }
    }

    /// Runs the owner's thread: does the work until the queue is closed.
    ///
    /// # Errors
    ///
    /// The first error of `run`.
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

    /// Accepts no more work. The work that waits is still done.
    pub fn close(&self) {
        let mut state = self.state.lock();
        state.queue.close();
        self.notify(state);
    }

    /// Closes the queue and drops the work that waits, because this owner or another one is broken.
    pub fn abort(&self) {
        let mut state = self.state.lock();
        state.queue.abort();
        self.notify(state);
    }

    /// Wakes the owner's thread, if it sleeps and has something to do.
    fn notify(&self, mut state: MutexGuard<'_, QueueState<O>>) {
        // If another thread has the owner, `put_back` wakes the owner's thread later.
        let can_run = state.queue.owner().is_some() || state.queue.is_aborted();
        let is_asleep = can_run && state.asleep_until.take().is_some();
        // The lock is free before the thread wakes, because the thread takes it at once.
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
        let broken = state.queue.put_back(owner);
        // The owner's thread sleeps until the deadline that it knew. The thread that returns the
        // owner may have set an earlier one.
        let is_sooner = match (deadline, state.asleep_until) {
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
