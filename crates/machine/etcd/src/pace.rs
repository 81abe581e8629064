//! Limits how much processor time background work takes: each short step is followed by a longer
//! rest.
//!
//! Background work that ran whenever the member is idle would occupy a whole core most of the time.
//! Other threads, other members and clients may need that core. So an idle member rests too.

use core::time::Duration;

use mvcc::Budget;
use units::Time;

/// The rest after a step is this many times as long as the step, so background work takes a tenth
/// of a core.
const REST_TO_STEP: u32 = 9;

/// The longest rest. A step can take long only because the machine is busy. Without this limit, the
/// rest after it would be so long that compaction falls behind the writes.
const REST_MAX: Duration = Duration::from_millis(3);

/// While there are few writes, the rest and its limit are this many times as long. Short steps then
/// still overtake the writes, and requests find a free processor even if members share a machine.
const LONG_REST_TIMES: u32 = 2;

/// A step of a compaction grows to at most this many times its budget.
const STEP_TIMES_MAX: usize = 16;

/// After this time without entries, steps have their largest size, because they delay only writes.
const QUIET: Duration = Duration::from_secs(1);

/// Decides when the next step may begin.
#[derive(Debug)]
pub(crate) struct Pace {
    due: Time,
}

/// How long a compaction rests after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StepRest {
    Normal,
    /// There are writes to disturb, but too few to get ahead of the compaction.
    Long,
}

impl Pace {
    /// The first step may begin immediately.
    pub(crate) fn new() -> Self {
        Self { due: Time::ZERO }
    }

    /// When the next step may begin.
    pub(crate) fn due(&self) -> Time {
        self.due
    }

    /// Replaces the rest after the last step.
    pub(crate) fn rest_until(&mut self, due: Time) {
        self.due = due;
    }

    /// Records a finished step.
    pub(crate) fn stepped(&mut self, began: Time, ended: Time, step_rest: StepRest) {
        let rest = (ended.since(began) * REST_TO_STEP).min(REST_MAX);
        self.due = ended + if step_rest == StepRest::Long { rest * LONG_REST_TIMES } else { rest };
    }
}

/// Decides how large the next step of a compaction is. It also reads twice the versions that were
/// written since the last one. Steps can so be short, and still overtake a heavy load.
#[derive(Debug)]
pub(crate) struct Growth {
    /// The number of versions since the last step, and their bytes.
    written: (usize, usize),
    applied_at: Time,
}

impl Growth {
    pub(crate) fn new() -> Self {
        Self { written: (0, 0), applied_at: Time::ZERO }
    }

    /// Records a group of entries that has written versions of these sizes.
    pub(crate) fn applied(&mut self, now: Time, sizes: impl Iterator<Item = usize>) {
        self.written = sizes.fold(self.written, |(count, bytes), size| (count + 1, bytes + size));
        self.applied_at = now;
    }

    /// The budget of a step that begins. The step is gentle unless it has grown to twice its size.
    pub(crate) fn next(&mut self, now: Time, least: Budget) -> (Budget, StepRest) {
        let (versions, bytes) = core::mem::take(&mut self.written);
        let grow = |least: usize, written: usize| {
            let most = least.saturating_mul(STEP_TIMES_MAX);
            let is_quiet = now >= self.applied_at + QUIET;
            if is_quiet { most } else { most.min(least.saturating_add(2 * written)) }
        };
        let (versions_max, bytes_max) =
            (grow(least.versions_max, versions), grow(least.bytes_max, bytes));
        let is_short = versions_max / 2 < least.versions_max && bytes_max / 2 < least.bytes_max;
        (
            Budget { versions_max, bytes_max },
            if is_short { StepRest::Long } else { StepRest::Normal },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many steps of this length run in the span.
    fn steps_in(span: Duration, each: Duration, step_rest: StepRest) -> u32 {
        let (mut pace, mut now, mut steps) = (Pace::new(), Time::ZERO, 0);
        while now < Time::ZERO + span {
            let began = now.max(pace.due());
            now = began + each;
            pace.stepped(began, now, step_rest);
            steps += 1;
        }
        steps
    }

    #[test]
    fn steps_grow_with_many_writes_and_without_any() {
        let (mut growth, least) = (Growth::new(), Budget { versions_max: 10, bytes_max: 1000 });
        for (versions, after, expected) in [
            (3, Duration::ZERO, (16, 1300, StepRest::Long)),
            (0, Duration::ZERO, (10, 1000, StepRest::Long)),
            (5, Duration::ZERO, (20, 1500, StepRest::Normal)),
            (100, Duration::ZERO, (160, 11_000, StepRest::Normal)),
            (0, QUIET, (160, 16_000, StepRest::Normal)),
        ] {
            growth.applied(Time::ZERO, core::iter::repeat_n(50, versions));
            let (budget, step_rest) = growth.next(Time::ZERO + after, least);
            assert_eq!((budget.versions_max, budget.bytes_max, step_rest), expected);
        }
    }

    #[test]
    fn background_work_takes_a_tenth_of_the_time() {
        let (span, each) = (Duration::from_secs(10), Duration::from_micros(200));
        let busy = each * steps_in(span, each, StepRest::Normal);
        assert!(busy > span / 11 && busy < span / 9, "{busy:?} of {span:?}");
        let busy = each * steps_in(span, each, StepRest::Long);
        assert!(busy > span / 20 && busy < span / 18, "{busy:?} of {span:?}");
    }

    #[test]
    fn the_rest_after_a_slow_step_is_limited() {
        let (span, each) = (Duration::from_millis(9_900), Duration::from_millis(97));
        assert_eq!(
            steps_in(span, each, StepRest::Normal),
            100,
            "the rest after each step is `REST_MAX`"
        );
    }
}
