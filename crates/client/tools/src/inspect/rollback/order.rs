//! The order in which the steps of a rollback plan are written.
//!
//! A plan has one step for each key to roll back. It lists the steps in key order, and is applied
//! in several passes over that list. Steps that free space come first, so during the rollback a
//! prefix never grows beyond the larger of its initial and final sizes. Kubernetes objects need one
//! transaction each. The two passes for all other keys are adjacent, so that they can share a
//! transaction.

/// The number of passes.
pub(super) const PASSES: u64 = 4;

/// The pass in which a step is written. In the variant names, `Objects` are Kubernetes objects, and
/// `Keys` are all other keys.
#[derive(Clone, Copy, Debug)]
pub(super) enum WritePass {
    ShrinkingObjects,
    ShrinkingKeys,
    GrowingKeys,
    GrowingObjects,
}

/// Assigns each step of a plan its position in write order. A plan's progress is stored as such a
/// position.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteOrder {
    /// The number of steps in the plan.
    pub(super) step_count: u64,
    /// [`PASSES`], or 1 for a plan that was made by release 0.1.4.
    pub(super) pass_count: u64,
}

impl WriteOrder {
    /// Returns the position of the step that has this `index` in the plan and is written in `pass`.
    pub(super) fn position(self, index: u64, pass: WritePass) -> u64 {
        (pass as u64).min(self.pass_count - 1) * self.step_count + index
    }

    /// Returns the position just after the last pass.
    pub(super) fn end(self) -> u64 {
        self.pass_count * self.step_count
    }
}
