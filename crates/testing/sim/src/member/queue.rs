//! The work queues of a member's simulated threads. Each queue also holds its *owner*, the state
//! machine that processes the work, while no thread is running it.

use std::cell::RefCell;
use std::collections::VecDeque;

use pipeline::{NextAction, Owner, OwnerQueue, WorkQueue};
use units::Time;

/// The work queue of a simulated thread.
pub(crate) struct ThreadQueue<O: Owner>(pub(super) RefCell<WorkQueue<O>>);

impl<O: Owner> ThreadQueue<O> {
    pub(super) fn new(owner: O) -> Self {
        Self(RefCell::new(WorkQueue::new(owner)))
    }

    pub(super) fn push(&self, work: O::Work) {
        self.0.borrow_mut().push_all([work]);
    }

    /// Takes the owner and the pending work, or returns `None` if the owner cannot run.
    pub(super) fn take_work(&self, now: Time) -> Option<(O, VecDeque<O::Work>)> {
        let mut work = VecDeque::new();
        match self.0.borrow_mut().next(now, &mut work) {
            NextAction::Run(owner) => Some((owner, work)),
            NextAction::Exit(_) | NextAction::Wait(_) => None,
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.0.borrow().owner().and_then(Owner::deadline)
    }

    /// Returns whether work is pending and the owner is idle.
    pub(super) fn is_runnable(&self) -> bool {
        let queue = self.0.borrow();
        queue.has_work() && queue.owner().is_some()
    }
}

impl<O: Owner> OwnerQueue<O> for ThreadQueue<O> {
    fn push_all(&self, work: &mut Vec<O::Work>) {
        self.0.borrow_mut().push_all(work.drain(..));
    }

    fn has_work(&self) -> bool {
        self.0.borrow().has_work()
    }

    fn take_selected(&self, select: &mut dyn FnMut(&O::Work) -> bool) -> Vec<O::Work> {
        self.0.borrow_mut().take_selected(select)
    }

    fn take_idle(&self) -> Option<O> {
        self.0.borrow_mut().take_idle()
    }

    fn put_back(&self, owner: O) {
        drop(self.0.borrow_mut().put_back(owner));
    }
}
