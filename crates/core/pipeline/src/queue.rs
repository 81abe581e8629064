//! Work that waits for the owner of a machine.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;

use units::{Time, planted};

/// The owner of a machine. At most one thread at a time holds it.
pub trait Owner {
    /// A piece of work for this owner.
    type Work;

    /// When the owner must run even if its queue is empty.
    fn deadline(&self) -> Option<Time>;
}

/// An owner and its queue, as the other owners use them.
pub trait OwnerQueue<O: Owner> {
    /// Adds work. There is no limit here, because each piece follows from work that was limited
    /// before.
    fn push_all(&self, work: &mut Vec<O::Work>);

    /// Whether work waits.
    fn has_work(&self) -> bool;

    /// Shows all waiting work to `select` in its order, and takes the work that it selects. Only
    /// the thread that holds the owner may call this. By default, all work keeps its place.
    fn take_selected(&self, _select: &mut dyn FnMut(&O::Work) -> bool) -> Vec<O::Work> {
        Vec::new()
    }

    /// Takes the owner if it is here and its queue is empty. [`put_back`](Self::put_back) returns
    /// it.
    fn take_idle(&self) -> Option<O>;

    /// Returns the owner.
    fn put_back(&self, owner: O);

    /// Takes the owner if it is idle and the queue `reports`, to which it reports, is empty. An
    /// owner reports before it is put back. So if `reports` is still empty after the owner was
    /// taken, its next report cannot overtake an earlier one.
    fn take_idle_after<R: Owner>(&self, reports: &impl OwnerQueue<R>) -> Option<O> {
        // This check is redundant, but cheaper than taking the owner when there is much to do.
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

/// An owner and the work that waits for it. This type decides what may happen next. The program
/// that uses it blocks and wakes the threads.
///
/// Invariants:
/// - A thread that takes the owner holds it alone until it puts the owner back.
/// - Work is taken in the order in which it was added, unless its owner
///   [selects](Self::take_selected) it earlier.
#[derive(Debug)]
pub struct WorkQueue<O: Owner> {
    owner: Option<O>,
    work: VecDeque<O::Work>,
    is_closed: bool,
    /// Whether the member is broken, so that an owner that was taken will not be used again.
    is_aborted: bool,
}

/// Work that was not accepted.
#[derive(Debug)]
pub enum RejectedWork<W> {
    /// The queue is closed.
    Closed(W),
    /// Too much work waits already.
    Full(W),
}

/// What the owner's thread does next.
#[derive(Debug)]
pub enum NextAction<O> {
    /// Run: the thread has the owner, and all the work that waited.
    Run(O),
    /// End the thread. Drop the owner, if there is one, without holding a lock, because that may
    /// take time.
    Exit(Option<O>),
    /// Wait for work, at most until this time.
    Wait(Option<Time>),
}

impl<O: Owner> WorkQueue<O> {
    /// An empty queue with its owner.
    pub fn new(owner: O) -> Self {
        Self { owner: Some(owner), work: VecDeque::new(), is_closed: false, is_aborted: false }
    }

    /// The owner, unless a thread has taken it.
    pub fn owner(&self) -> Option<&O> {
        self.owner.as_ref()
    }

    /// The work that waits.
    pub fn work(&self) -> impl Iterator<Item = &O::Work> {
        self.work.iter()
    }

    /// Whether no more work is accepted.
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Whether [`abort`](Self::abort) was called.
    pub fn is_aborted(&self) -> bool {
        self.is_aborted
    }

    /// Whether work waits.
    pub fn has_work(&self) -> bool {
        !self.work.is_empty()
    }

    /// Adds work. A closed queue drops the work, because its member has stopped.
    pub fn push_all(&mut self, work: impl IntoIterator<Item = O::Work>) {
        if !self.is_closed {
            self.work.extend(work);
        }
    }

    /// Adds work unless `waiting_max` pieces or more are waiting.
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

    /// As [`OwnerQueue::take_selected`].
    pub fn take_selected(&mut self, select: &mut dyn FnMut(&O::Work) -> bool) -> Vec<O::Work> {
        take_selected(&mut self.work, select)
    }

    /// As [`OwnerQueue::take_idle`].
    pub fn take_idle(&mut self) -> Option<O> {
        let has_work = self.has_work() && !planted!(WorkOvertaken);
        if self.is_closed || has_work { None } else { self.owner.take() }
    }

    /// Puts the owner back. If [`abort`](Self::abort) was called in the meantime, this returns the
    /// owner, and the caller drops it.
    ///
    /// # Panics
    ///
    /// If the owner was not taken.
    pub fn put_back(&mut self, owner: O) -> Option<O> {
        assert!(self.owner.is_none(), "an owner was put back into a queue that already has one");
        if self.is_aborted {
            return Some(owner);
        }
        self.owner = Some(owner);
        None
    }

    /// Decides what the owner's thread does next. For [`NextAction::Run`], moves all waiting work to
    /// `work`.
    ///
    /// # Panics
    ///
    /// If `work` is not empty.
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

    /// Rejects further work. Work that is already waiting is still done.
    pub fn close(&mut self) {
        self.is_closed = true;
    }

    /// Closes the queue and drops the waiting work, because an owner has failed and the member must
    /// stop.
    pub fn abort(&mut self) {
        (self.is_closed, self.is_aborted) = (true, true);
        self.work.clear();
    }
}

/// Removes the work that `select` selects. Both parts keep their order.
pub(crate) fn take_selected<W>(
    work: &mut VecDeque<W>,
    select: &mut dyn FnMut(&W) -> bool,
) -> Vec<W> {
    let mut selected = Vec::new();
    for _ in 0..work.len() {
        match work.pop_front() {
            Some(one) if select(&one) => selected.push(one),
            other => work.extend(other),
        }
    }
    selected
}
