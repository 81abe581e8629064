//! The order in which the steps of a plan are written.
//!
//! A plan lists its steps in key order, and is applied in several passes over that list. Steps
//! that free space come first, so the usage of a prefix never exceeds both its start and its
//! result. The passes without Kubernetes objects are adjacent, so they can share a transaction.

/// The number of passes.
pub(super) const PASSES: u64 = 4;

/// The pass in which a step is written.
#[derive(Clone, Copy, Debug)]
pub(super) enum WritePass {
    ShrinkingObjects,
    ShrinkingKeys,
    GrowingKeys,
    GrowingObjects,
}

/// Numbers the steps of a plan in the order of their writes. Progress is such a position.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteOrder {
    /// The number of steps in the plan.
    pub(super) steps: u64,
    /// [`PASSES`], or 1 for a plan of release 0.1.4.
    pub(super) passes: u64,
}

impl WriteOrder {
    /// The position of the step with this index in the plan.
    pub(super) fn position(self, index: u64, pass: WritePass) -> u64 {
        (pass as u64).min(self.passes - 1) * self.steps + index
    }

    /// The position after the last pass.
    pub(super) fn end(self) -> u64 {
        self.passes * self.steps
    }
}
