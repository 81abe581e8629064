//! Work queues for the pipeline's stages.
//!
//! A stage's state is a value, its [`Owner`], which is stored in the queue while the stage is idle.
//! A thread takes the owner out to run it, and puts it back afterwards. So the stage needs no lock
//! while it runs, and another thread can run an idle stage inline instead of waking its thread.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;

use units::{Time, injected_bug};

/// A pipeline stage, with exclusive access to the node, the log or the state machine. At most one
/// thread holds it at a time.
pub trait Owner {
    /// A work item for this owner.
    type Work;

    /// Returns when the owner must run even if its queue is empty.
    fn deadline(&self) -> Option<Time>;
}

/// A shared handle to an owner and its queue, as used by the other owners.
pub trait OwnerQueue<O: Owner> {
    /// Adds work. This never applies backpressure, because each item results from a request that
    /// admission control has already accepted.
    fn push_all(&self, work: &mut Vec<O::Work>);

    /// Returns whether any work is queued.
    fn has_work(&self) -> bool;

    /// Calls `select` on each queued item in order, and removes and returns the selected ones. Only
    /// the thread that holds the owner may call this. The default implementation removes nothing.
    fn take_selected(&self, _select: &mut dyn FnMut(&O::Work) -> bool) -> Vec<O::Work> {
        Vec::new()
    }

    /// Takes the owner, if no thread holds it and its queue is empty. Return it with
    /// [`put_back`](Self::put_back).
    fn take_idle(&self) -> Option<O>;

    /// Puts a taken owner back into its queue.
    fn put_back(&self, owner: O);

    /// Takes the owner, but only if it is idle and all its earlier reports have been consumed.
    /// `reports` is the queue to which it sends them.
    ///
    /// An owner always sends its reports before it is put back. So if `reports` is empty after the
    /// owner was taken, the owner's next report cannot overtake an earlier one.
    fn take_idle_after<R: Owner>(&self, reports: &impl OwnerQueue<R>) -> Option<O> {
        // This first check is only an optimization: under load, it avoids taking the owner.
        if reports.has_work() {
            return None;
        }
        let owner = self.take_idle()?;
        if reports.has_work() {
            self.put_back(owner);
            return None;
        }
        Some(owner)
    }
}

/// An owner and its queued work. This type only decides what happens next; its user provides the
/// locking, and blocks and wakes the threads.
///
/// Invariants:
/// - A thread that takes the owner has exclusive access until it puts the owner back.
/// - Work is taken in FIFO order, unless the owner [selects](Self::take_selected) it earlier.
#[derive(Debug)]
pub struct WorkQueue<O: Owner> {
    owner: Option<O>,
    work: VecDeque<O::Work>,
    is_closed: bool,
    /// Whether the member has failed. If so, an owner that a thread has taken is dropped instead of
    /// being put back.
    is_aborted: bool,
}

/// Work that was not accepted.
#[derive(Debug)]
pub enum RejectedWork<W> {
    /// The queue is closed.
    Closed(W),
    /// The queue is full.
    Full(W),
}

/// What the owner's thread does next.
#[derive(Debug)]
pub enum NextAction<O> {
    /// Run the owner. The thread now holds it, along with all queued work.
    Run(O),
    /// Exit the thread. Drop the owner, if there is one, outside any lock, because that may be
    /// slow.
    Exit(Option<O>),
    /// Wait for work, or until this deadline.
    Wait(Option<Time>),
}

impl<O: Owner> WorkQueue<O> {
    /// Creates an empty queue with its owner.
    pub fn new(owner: O) -> Self {
        Self { owner: Some(owner), work: VecDeque::new(), is_closed: false, is_aborted: false }
    }

    /// Returns the owner, unless a thread has taken it.
    pub fn owner(&self) -> Option<&O> {
        self.owner.as_ref()
    }

    /// Returns the queued work.
    pub fn work(&self) -> impl Iterator<Item = &O::Work> {
        self.work.iter()
    }

    /// Returns whether the queue rejects new work.
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Returns whether [`abort`](Self::abort) was called.
    pub fn is_aborted(&self) -> bool {
        self.is_aborted
    }

    /// Returns whether any work is queued.
    pub fn has_work(&self) -> bool {
        !self.work.is_empty()
    }

    /// Adds work. A closed queue drops the work, because its member has stopped.
    pub fn push_all(&mut self, work: impl IntoIterator<Item = O::Work>) {
        if !self.is_closed {
            self.work.extend(work);
        }
    }

    /// Adds work, unless the queue is closed or already has `waiting_max` items.
    ///
    /// # Errors
    ///
    /// Returns the work if it was not accepted.
    pub fn offer(
        &mut self,
        work: O::Work,
        waiting_max: usize,
    ) -> Result<(), RejectedWork<O::Work>> {
        if self.is_closed {
            return Err(RejectedWork::Closed(work));
        }
        if self.work.len() >= waiting_max {
            return Err(RejectedWork::Full(work));
        }
        self.work.push_back(work);
        Ok(())
    }

    /// See [`OwnerQueue::take_selected`].
    pub fn take_selected(&mut self, select: &mut dyn FnMut(&O::Work) -> bool) -> Vec<O::Work> {
        take_selected(&mut self.work, select)
    }

    /// See [`OwnerQueue::take_idle`].
    pub fn take_idle(&mut self) -> Option<O> {
        let has_work = self.has_work() && !injected_bug!(WorkOvertaken);
        if self.is_closed || has_work { None } else { self.owner.take() }
    }

    /// Puts the owner back. If [`abort`](Self::abort) was called in the meantime, returns the owner
    /// instead, for the caller to drop.
    ///
    /// # Panics
    ///
    /// Panics if the owner was not taken.
    pub fn put_back(&mut self, owner: O) -> Option<O> {
        assert!(self.owner.is_none(), "an owner was put back into a queue that already has one");
        if self.is_aborted {
            return Some(owner);
        }
        self.owner = Some(owner);
        None
    }

    /// Decides what the owner's thread does next. For [`NextAction::Run`], moves all queued work
    /// into `work`.
    ///
    /// # Panics
    ///
    /// Panics if `work` is not empty.
    pub fn next(&mut self, now: Time, work: &mut VecDeque<O::Work>) -> NextAction<O> {
        assert!(work.is_empty(), "the thread must finish its work before it takes more");
        let Some(owner) = self.owner.take() else {
            return if self.is_aborted { NextAction::Exit(None) } else { NextAction::Wait(None) };
        };
        if self.has_work() {
            mem::swap(&mut self.work, work);
            return NextAction::Run(owner);
        }
        if self.is_closed {
            return NextAction::Exit(Some(owner));
        }
        let deadline = owner.deadline();
        if deadline.is_some_and(|at| at <= now) {
            return NextAction::Run(owner);
        }
        self.owner = Some(owner);
        NextAction::Wait(deadline)
    }

    /// Rejects further work. Work that is already queued is still done.
    pub fn close(&mut self) {
        self.is_closed = true;
    }

    /// Closes the queue and drops the queued work, because a stage has failed and the member must
    /// stop.
    pub fn abort(&mut self) {
        self.is_closed = true;
        self.is_aborted = true;
        self.work.clear();
    }
}

/// Removes and returns the items that `select` selects. Both the removed and the remaining items
/// keep their order.
pub(crate) fn take_selected<W>(
    work: &mut VecDeque<W>,
    select: &mut dyn FnMut(&W) -> bool,
) -> Vec<W> {
    let mut selected = Vec::new();
    for _ in 0..work.len() {
        match work.pop_front() {
            Some(item) if select(&item) => selected.push(item),
            other => work.extend(other),
        }
    }
    selected
}
