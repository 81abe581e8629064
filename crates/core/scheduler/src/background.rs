//! Decides how long background jobs run, and how long they pause in between. When requests slow
//! down, the scheduler raises its *backoff level*, which lengthens the pauses.
//!
//! A thread that never pauses delays requests, however low its priority is. On some virtual
//! machines, a busy CPU handles disk interrupts only at its next timer tick, so an fsync of the log
//! takes two ticks (8 ms) instead of 0.1 ms. If the thread pauses even briefly, the CPU handles
//! them immediately. While clients are active, all background work therefore runs in short time
//! slices, with at least a tiny pause after each one.

use core::time::Duration;

use units::Time;

use crate::latency::LatencyTracker;

/// The default factor by which background work may increase request latency.
pub const DEFAULT_SLOWDOWN: u32 = 3;

/// A member counts as idle after this long without requests. Requests that are rarer than this
/// seldom collide with a time slice.
const IDLE_AFTER: Duration = Duration::from_secs(1);

/// Latency is evaluated in windows of this length, so that one stall counts only once.
const WINDOW: Duration = Duration::from_millis(20);

/// The backoff decreases by one level after this many windows without slowed requests. It increases
/// after a single window with slowed requests, so that few requests are affected.
const GOOD_WINDOWS: u32 = 6;

/// The pause at each backoff level, in eighths of the preceding time slice. Even at the last level,
/// all background work together gets a ninth of the time.
const PAUSE_EIGHTHS: [u32; 6] = [0, 4, 8, 16, 32, 64];

/// The highest backoff level.
const BACKOFF_MAX: usize = PAUSE_EIGHTHS.len() - 1;

/// The pauses of [`Priority::Awaited`] work are divided by this, so it gets at least half of the
/// time.
const AWAITED_DIVISOR: u32 = 8;

/// The shortest pause. Any pause lets the CPU handle interrupts.
const PAUSE_MIN: Duration = Duration::from_micros(50);

/// The longest pause. A pause is proportional to the preceding time slice, which may have overrun
/// only because the machine is busy. Also, a pause does not end early when a caller starts waiting
/// for the job.
const PAUSE_MAX: Duration = Duration::from_millis(6);

/// A job counts as running for this long after it has requested a time slice. This is longer than
/// any pause.
const JOB_ACTIVE_FOR: Duration = Duration::from_millis(20);

/// The time slice on an idle member. The first request waits at most this long for a CPU.
const SLICE_IDLE: Duration = Duration::from_millis(2);

/// The time slice while pauses are shorter than slices. It is fairly long, because each pause costs
/// a context switch.
const SLICE_LONG: Duration = Duration::from_micros(500);

/// The time slice while pauses are long. It is shorter than a request.
const SLICE_SHORT: Duration = Duration::from_micros(100);

/// The kind of operation whose latency was measured. Each kind has its own baseline latency.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LatencySignal {
    /// A proposal, from submission until it is applied.
    Proposal,
    /// A linearizable read's wait for its read index.
    Read,
    /// An fsync of the log. This is the latency that a follower adds to the requests of other
    /// members.
    Sync,
    /// A short range read, or a long one's wait for a thread.
    Range,
}

impl LatencySignal {
    /// The number of signals. `signal as usize` is below it.
    pub const COUNT: usize = 4;
}

/// How urgently the result of a background job is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// Nothing is waiting for the job. It yields to requests, and to jobs of a higher priority.
    Background,
    /// A client or a peer is waiting for the job.
    Awaited,
    /// The job cannot keep up with incoming writes, so longer pauses would eventually stall those
    /// writes. It takes only the shortest pauses.
    Urgent,
}

/// The scheduler's instruction to a job: pause, and then run for one time slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Turn {
    /// How long the job must pause first. Zero if there are no requests to protect.
    pub rest: Duration,
    /// The time slice: how long the job may then run before it calls the scheduler again.
    pub stretch: Duration,
}

impl Turn {
    /// No pause and a long time slice, for a job that delays no request.
    pub const FREE: Self = Self { rest: Duration::ZERO, stretch: SLICE_IDLE };
}

/// Gives background jobs the time that a member's requests do not need.
#[derive(Clone, Debug)]
pub struct Scheduler {
    /// The factor by which background work may increase request latency.
    slowdown: u32,
    trackers: [LatencyTracker; LatencySignal::COUNT],
    /// The current backoff level: an index into [`PAUSE_EIGHTHS`].
    backoff: usize,
    window_start: Time,
    /// The number of windows without slowed requests since `backoff` last changed.
    good_windows: u32,
    last_request_at: Option<Time>,
    last_job_at: Option<Time>,
    /// When a job above [`Priority::Background`] last requested a time slice.
    last_awaited_job_at: Option<Time>,
    /// When the latest pause ends, for background jobs and for awaited jobs. All jobs of one
    /// priority share its time budget, however many there are.
    paused_until: [Time; 2],
}

impl Scheduler {
    /// Creates a scheduler that lets requests become up to `slowdown` times slower. With 0, jobs
    /// never pause.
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

    /// Records client activity without a latency sample.
    pub fn record_activity(&mut self, now: Time) {
        if !is_within(self.last_request_at, now, IDLE_AFTER) {
            self.backoff = 0;
            self.good_windows = 0;
        }
        self.last_request_at = Some(now);
        // The window also ends if the clock has jumped backwards.
        if now.since(self.window_start).max(self.window_start.since(now)) >= WINDOW {
            self.window_start = now;
            self.end_window();
        }
    }

    /// Records a request that has just completed with this latency. It updates the baseline, unless
    /// a background job was running during the request.
    pub fn record_latency(&mut self, now: Time, signal: LatencySignal, latency: Duration) {
        let tracker = &mut self.trackers[signal as usize];
        if is_within(self.last_job_at, now - latency, JOB_ACTIVE_FOR) {
            tracker.check_latency(latency, self.slowdown);
        } else {
            tracker.update_baseline(latency);
        }
        self.record_activity(now);
    }

    /// Returns the pause and the next time slice for a job that has run for `worked` since its last
    /// pause.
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
                // Queue behind another job's pause and its next time slice, so that the jobs share
                // one budget.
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
            self.backoff = BACKOFF_MAX.min(self.backoff + 1);
            self.good_windows = 0;
        } else if self.good_windows == GOOD_WINDOWS {
            self.backoff = self.backoff.saturating_sub(1);
            self.good_windows = 0;
        }
    }
}

fn is_within(event: Option<Time>, now: Time, span: Duration) -> bool {
    event.is_some_and(|at| now.since(at) < span)
}

#[cfg(test)]
mod tests;
