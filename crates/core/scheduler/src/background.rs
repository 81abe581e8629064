//! Decides how long background work runs and rests.
//!
//! A thread that works without a pause delays requests, however low its priority is. On some
//! virtual machines, a busy processor handles disk interrupts only at its next clock tick. A sync
//! of the log then takes two ticks, 8 ms, instead of 0.1 ms. If the thread rests even for a moment,
//! the processor handles them at once. While there are clients, all work therefore runs in short
//! stretches, with at least a tiny rest after each one.

use core::time::Duration;

use units::Time;

use crate::latency::LatencyTracker;

/// How many times slower requests may become for background work, unless that is configured.
pub const DEFAULT_SLOWDOWN: u32 = 3;

/// A member is idle after this time without requests. Clients with fewer requests hardly meet a
/// stretch of work.
const IDLE_AFTER: Duration = Duration::from_secs(1);

/// Delays are judged in windows of this length, so that one stall counts once.
const WINDOW: Duration = Duration::from_millis(20);

/// The rests shrink by a step after so many windows without slowed requests. They grow after one
/// window, so few requests are late.
const GOOD_WINDOWS: u32 = 6;

/// For each step of backing off, the rest in eighths of the stretch before it. The last step is the
/// floor: all background work together keeps a ninth of the time.
const PAUSE_EIGHTHS: [u32; 6] = [0, 4, 8, 16, 32, 64];

/// The last step of backing off.
const BACKOFF_MAX: usize = PAUSE_EIGHTHS.len() - 1;

/// Awaited work rests this many times less, so it keeps half of the time.
const AWAITED_DIVISOR: u32 = 8;

/// The shortest rest. Any rest lets the processor handle interrupts.
const PAUSE_MIN: Duration = Duration::from_micros(50);

/// The longest rest. A stretch can be long only because the machine is busy, and a rest does not
/// end early if a caller begins to wait.
const PAUSE_MAX: Duration = Duration::from_millis(6);

/// Work counts as running for this time after it has asked for a turn: longer than any rest.
const JOB_ACTIVE_FOR: Duration = Duration::from_millis(20);

/// The stretch on an idle member. The first request waits at most this long for a processor.
const SLICE_IDLE: Duration = Duration::from_millis(2);

/// The stretch while rests are shorter than the work. Each rest costs a context switch.
const SLICE_LONG: Duration = Duration::from_micros(500);

/// The stretch while rests are long: less than a request takes.
const SLICE_SHORT: Duration = Duration::from_micros(100);

/// What a delay was measured on. Each signal has its own calm delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LatencySignal {
    /// A proposal, until it was applied.
    Proposal,
    /// The wait of a linearizable read for its index.
    Read,
    /// A sync of the log. This is what a follower adds to the requests of other members.
    Sync,
    /// A short read of the state, or the wait of a long one for a thread.
    Range,
}

impl LatencySignal {
    /// The number of signals. `signal as usize` is below it.
    pub const COUNT: usize = 4;
}

/// How soon the result of some work is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// Nothing waits for the work. It yields to requests, and to work of a higher priority.
    Background,
    /// A client or a peer waits for the work.
    Awaited,
    /// The work falls behind the writes, so longer rests would stall them. It takes only the
    /// shortest rests.
    Urgent,
}

/// When work may go on, and for how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Turn {
    /// How long the work rests now. Zero if there are no requests to protect.
    pub rest: Duration,
    /// How long it may run afterwards, before it asks again.
    pub stretch: Duration,
}

impl Turn {
    /// The turn of work that disturbs no request.
    pub const FREE: Self = Self { rest: Duration::ZERO, stretch: SLICE_IDLE };
}

/// Gives background work the time that the requests of one member do not need.
#[derive(Clone, Debug)]
pub struct Scheduler {
    slowdown: u32,
    trackers: [LatencyTracker; LatencySignal::COUNT],
    /// How far the work has backed off: a place in [`PAUSE_EIGHTHS`].
    backoff: usize,
    window_start: Time,
    /// The windows without slowed requests since `step` has changed.
    good_windows: u32,
    last_request_at: Option<Time>,
    last_job_at: Option<Time>,
    /// When work above [`Priority::Background`] has last asked for a turn.
    last_awaited_job_at: Option<Time>,
    /// When the last rest of background work ends, and that of awaited work. The jobs of a priority
    /// share its part of the time, however many they are.
    paused_until: [Time; 2],
}

impl Scheduler {
    /// A scheduler that lets requests become `slowdown` times slower. With 0, work never rests.
    #[must_use]
    pub fn new(slowdown: u32) -> Self {
        Self {
            slowdown,
            trackers: [LatencyTracker::default(); LatencySignal::COUNT],
            backoff: 0,
            window_start: Time::ZERO,
            good_windows: 0,
            last_request_at: None,
            last_job_at: None,
            last_awaited_job_at: None,
            paused_until: [Time::ZERO; 2],
        }
    }

    /// Records that a client is present, although the delay of its request is unknown.
    pub fn record_activity(&mut self, now: Time) {
        if !is_within(self.last_request_at, now, IDLE_AFTER) {
            (self.backoff, self.good_windows) = (0, 0);
        }
        self.last_request_at = Some(now);
        // A clock that was set back also ends the window.
        if now.since(self.window_start).max(self.window_start.since(now)) >= WINDOW {
            self.window_start = now;
            self.end_window();
        }
    }

    /// Records a request that has ended now, after this delay.
    pub fn record_latency(&mut self, now: Time, signal: LatencySignal, latency: Duration) {
        let tracker = &mut self.trackers[signal as usize];
        if is_within(self.last_job_at, now - latency, JOB_ACTIVE_FOR) {
            tracker.check_latency(latency, self.slowdown);
        } else {
            tracker.update_baseline(latency);
        }
        self.record_activity(now);
    }

    /// The next turn of work that has run for `worked` since its last rest.
    pub fn next_slice(&mut self, now: Time, priority: Priority, worked: Duration) -> Turn {
        self.last_job_at = Some(now);
        if priority > Priority::Background {
            self.last_awaited_job_at = Some(now);
        }
        if self.slowdown == 0 || !is_within(self.last_request_at, now, IDLE_AFTER) {
            return Turn::FREE;
        }
        let eighths = match priority {
            Priority::Background if is_within(self.last_awaited_job_at, now, JOB_ACTIVE_FOR) => {
                PAUSE_EIGHTHS[BACKOFF_MAX]
            }
            Priority::Background => PAUSE_EIGHTHS[self.backoff],
            Priority::Awaited => PAUSE_EIGHTHS[self.backoff] / AWAITED_DIVISOR,
            Priority::Urgent => 0,
        };
        let mut pause = worked.saturating_mul(eighths) / 8;
        if !pause.is_zero() {
            let until = &mut self.paused_until[usize::from(priority > Priority::Background)];
            if *until > now {
                // The rest of another job, and its next stretch, come first.
                pause = pause.saturating_add(until.since(now)).saturating_add(worked);
            }
            *until = now + pause.min(PAUSE_MAX);
        }
        Turn {
            rest: pause.clamp(PAUSE_MIN.min(worked), PAUSE_MAX),
            stretch: if eighths < 8 { SLICE_LONG } else { SLICE_SHORT },
        }
    }

    fn end_window(&mut self) {
        let mut is_slowed = false;
        for tracker in &mut self.trackers {
            if tracker.end_window() {
                is_slowed = true;
                if self.backoff == BACKOFF_MAX {
                    tracker.raise_baseline();
                }
            }
        }
        self.good_windows += 1;
        if is_slowed {
            (self.backoff, self.good_windows) = (BACKOFF_MAX.min(self.backoff + 1), 0);
        } else if self.good_windows == GOOD_WINDOWS {
            (self.backoff, self.good_windows) = (self.backoff.saturating_sub(1), 0);
        }
    }
}

fn is_within(event: Option<Time>, now: Time, span: Duration) -> bool {
    event.is_some_and(|at| now.since(at) < span)
}

#[cfg(test)]
mod tests;
