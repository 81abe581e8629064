//! Checks that responses respect real-time order, as linearizability requires.
//!
//! Every response is compared with the model at the same index, so the log order explains all
//! responses. This module checks that the log order also agrees with real time: a response must
//! reflect everything that any client had seen before the request was sent.

use units::{Index, Revision};

use super::{Violation, ensure};

/// A position in the log, with the revision at that position.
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
    /// Returns the latest position that any client has seen. Every request that is sent from now on
    /// must observe at least this position.
    pub(crate) fn floor(&self) -> ReadPoint {
        self.newest
    }

    /// Checks the response to a write that was sent when `floor` was the latest position. The write
    /// must be ordered after `floor`.
    pub(crate) fn check_write(&mut self, floor: ReadPoint, at: ReadPoint) -> Result<(), Violation> {
        ensure!(at.index > floor.index, "a write is at {at:?}, although {floor:?} was seen");
        ensure!(at.revision >= floor.revision, "a write is at {at:?}, although {floor:?} was seen");
        self.advance(at);
        Ok(())
    }

    /// Checks the response to a read that was sent when `floor` was the latest position.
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
