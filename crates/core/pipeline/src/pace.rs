//! Limits how much processor time background work takes: each short step is followed by a longer
//! rest.
//!
//! Background work that ran whenever the member is idle would occupy a whole core most of the time.
//! Other threads, other members and clients may need that core. So the pace is the same on an idle
//! member as on a busy one.

use core::time::Duration;

use units::Time;

/// The rest after a step is this many times as long as the step, so background work takes a tenth
/// of a core.
const REST_TO_STEP: u32 = 9;

/// The longest rest. A step can take long only because the machine is busy. Without this limit, the
/// rest after it would be so long that compaction falls behind the writes.
const REST_MAX: Duration = Duration::from_millis(10);

/// Decides when the next step may begin.
#[derive(Debug)]
pub(crate) struct Pace {
    due: Time,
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
    pub(crate) fn stepped(&mut self, began: Time, ended: Time) {
        self.due = ended + (ended.since(began) * REST_TO_STEP).min(REST_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many steps of this length run in the span.
    fn steps_in(span: Duration, each: Duration) -> u32 {
        let (mut pace, mut now, mut steps) = (Pace::new(), Time::ZERO, 0);
        while now < Time::ZERO + span {
            let began = now.max(pace.due());
            now = began + each;
            pace.stepped(began, now);
            steps += 1;
        }
        steps
    }

    #[test]
    fn it_takes_a_tenth_of_the_time() {
        let (span, each) = (Duration::from_secs(10), Duration::from_micros(500));
        let busy = each * steps_in(span, each);
        assert!(busy > span / 11 && busy < span / 9, "{busy:?} of {span:?}");
    }

    #[test]
    fn it_never_comes_to_a_stop() {
        let (span, each) = (Duration::from_millis(9_900), Duration::from_millis(90));
        assert_eq!(steps_in(span, each), 100, "the rest after each step is `REST_MAX`");
    }
}
