//! The order in which the steps of a rollback plan are written.
//!
//! A plan lists its steps in key order, and is applied in several passes over that list. Steps that
//! free space come first, so a prefix never uses more space than it does at the start or at the
//! end, whichever is larger. The two passes without Kubernetes objects are adjacent, so they can
//! share a transaction.

/// The number of passes.
pub(super) const PASSES: u64 = 4;

/// The pass in which a step is written. `Objects` are Kubernetes objects, and `Keys` are all
/// others.
#[derive(Clone, Copy, Debug)]
pub(super) enum WritePass {
    ShrinkingObjects,
    ShrinkingKeys,
    GrowingKeys,
    GrowingObjects,
}

/// Gives each step of a plan a position in write order. A plan's progress is stored as a position.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteOrder {
    /// The number of steps in the plan.
    pub(super) steps: u64,
    /// [`PASSES`], or 1 for a plan that was made by release 0.1.4.
    pub(super) passes: u64,
}

impl WriteOrder {
    /// Returns the position of the step that has this `index` in the plan and is written in `pass`.
    pub(super) fn position(self, index: u64, pass: WritePass) -> u64 {
        (pass as u64).min(self.passes - 1) * self.steps + index
    }

    /// Returns the position just after the last pass.
    pub(super) fn end(self) -> u64 {
        self.passes * self.steps
    }
}
