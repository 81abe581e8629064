//! Checks that answers respect real time, as linearizability requires.
//!
//! Every answer is compared with that of the model at the same index, so one order explains all
//! answers. This module checks that the order agrees with real time: an answer must include
//! everything that any client had seen before the request was sent.

use units::{Index, Revision};

use super::{Violation, ensure};

/// A position in that order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReadPoint {
    pub(crate) index: Index,
    pub(crate) revision: Revision,
}

/// The latest position that any client has seen.
#[derive(Debug, Default)]
pub(crate) struct RealTimeOrder {
    newest: ReadPoint,
}

impl RealTimeOrder {
    /// The latest position that any client has seen. All requests that are sent from now on must
    /// include it.
    pub(crate) fn floor(&self) -> ReadPoint {
        self.newest
    }

    /// Checks the answer to a write that was sent when `floor` was the latest position. The write
    /// must come after it.
    pub(crate) fn check_write(&mut self, floor: ReadPoint, at: ReadPoint) -> Result<(), Violation> {
        ensure!(at.index > floor.index, "a write is at {at:?}, although {floor:?} was seen");
        ensure!(at.revision >= floor.revision, "a write is at {at:?}, although {floor:?} was seen");
        self.advance(at);
        Ok(())
    }

    /// Checks the answer to a read that was sent when `floor` was the latest position.
    pub(crate) fn check_read(&mut self, floor: ReadPoint, at: ReadPoint) -> Result<(), Violation> {
        ensure!(at.index >= floor.index, "a read is at {at:?}, although {floor:?} was seen");
        ensure!(at.revision >= floor.revision, "a read is at {at:?}, although {floor:?} was seen");
        self.advance(at);
        Ok(())
    }

    fn advance(&mut self, at: ReadPoint) {
        self.newest.index = self.newest.index.max(at.index);
        self.newest.revision = self.newest.revision.max(at.revision);
    }
}
