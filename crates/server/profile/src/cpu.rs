//! The CPU profiler: samples the stacks of running threads on a `SIGPROF` timer.
//!
//! The `pprof` crate works in the same way. It is not used because it retains a table of more than
//! 60 MB after the first profile, and cannot detect when the heap profiler is using the unwinder.

#![expect(unsafe_code, reason = "sets a timer")]

use std::collections::BTreeMap;
use std::ffi::{c_int, c_void};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{io, mem, ptr};

use nix::errno::Errno;
use nix::libc;

use crate::format::Profile;
use crate::signal;
use crate::stack::{STACKS_MAX, Stack};

/// The CPU time between two samples, as in Go.
const PERIOD_US: u16 = 10_000;

/// The capacity of the sample buffer: enough for 100 busy CPUs during one
/// [`CpuRecording::INTERVAL`]. Excess samples are dropped.
const PENDING_MAX: usize = 1_000;

static IS_RECORDING: AtomicBool = AtomicBool::new(false);

/// The samples that have not been collected yet. The signal handler never grows the vector.
static PENDING_SAMPLES: Mutex<Vec<Stack>> = Mutex::new(Vec::new());

/// A CPU profile that is being recorded. Dropping it stops the sampling.
#[derive(Debug)]
pub struct CpuRecording {
    started_at: Instant,
    counts: BTreeMap<Stack, i64>,
}

impl CpuRecording {
    /// How often [`collect`](Self::collect) must be called.
    pub const INTERVAL: Duration = Duration::from_millis(100);

    /// Starts sampling all threads. Replaces the `SIGPROF` handler.
    ///
    /// # Errors
    ///
    /// Fails if another recording is running, or the timer cannot be set.
    pub fn start() -> io::Result<Self> {
        if IS_RECORDING.swap(true, Ordering::Acquire) {
            return Err(io::Error::other("cpu profiling already in use"));
        }
        let recording = Self { started_at: Instant::now(), counts: BTreeMap::new() };
        take_pending(PENDING_MAX);
        signal::install(libc::SIGPROF, on_signal)?;
        set_timer(PERIOD_US)?;
        Ok(recording)
    }

    /// Adds the samples taken since the last call to the recording.
    pub fn collect(&mut self) {
        for stack in take_pending(PENDING_MAX) {
            let has_capacity = self.counts.len() < STACKS_MAX || self.counts.contains_key(&stack);
            *self.counts.entry(if has_capacity { stack } else { Stack::EMPTY }).or_default() += 1;
        }
    }

    /// Stops the recording, and returns the profile.
    #[must_use]
    pub fn finish(mut self) -> Profile {
        self.collect();
        let period = i64::from(PERIOD_US) * 1_000;
        let counts = self.counts.iter();
        Profile {
            columns: &[("samples", "count"), ("cpu", "nanoseconds")],
            default_column: 1,
            period,
            duration: self.started_at.elapsed(),
            is_hidden: |_| false,
            samples: counts.map(|(stack, count)| (*stack, vec![*count, count * period])).collect(),
            threads: Vec::new(),
        }
    }
}

impl Drop for CpuRecording {
    fn drop(&mut self) {
        // This fails only if starting the timer also failed. The handler stays installed, because a
        // pending signal would otherwise terminate the process.
        _ = set_timer(0);
        take_pending(0);
        IS_RECORDING.store(false, Ordering::Release);
    }
}

/// Takes the pending samples, and leaves an empty buffer for `capacity` new ones.
fn take_pending(capacity: usize) -> Vec<Stack> {
    let empty = Vec::with_capacity(capacity);
    mem::replace(&mut PENDING_SAMPLES.lock().unwrap_or_else(PoisonError::into_inner), empty)
}

/// Sets the profiling timer. A period of 0 stops it.
fn set_timer(period_us: u16) -> nix::Result<()> {
    let period = libc::timeval { tv_sec: 0, tv_usec: period_us.into() };
    let timer = libc::itimerval { it_interval: period, it_value: period };
    // SAFETY: `timer` is valid for the duration of the call, and the old-value pointer may be null.
    Errno::result(unsafe { libc::setitimer(libc::ITIMER_PROF, &timer, ptr::null_mut()) }).map(drop)
}

extern "C" fn on_signal(_: c_int, _: *mut libc::siginfo_t, context: *mut c_void) {
    signal::with_stack(context, |stack| {
        if let Ok(mut pending) = PENDING_SAMPLES.try_lock()
            && pending.len() < pending.capacity()
        {
            pending.push(stack);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recording_is_exclusive_and_samples_the_busy_function() {
        let mut recording = CpuRecording::start().expect("no recording is running");
        let error = CpuRecording::start().expect_err("a recording is already running");
        assert_eq!(error.to_string(), "cpu profiling already in use");
        let deadline = Instant::now() + Duration::from_secs(60);
        let with_stack = |(stack, count): (&Stack, &i64)| count * i64::from(*stack != Stack::EMPTY);
        while recording.counts.iter().map(with_stack).sum::<i64>() < 30 {
            assert!(Instant::now() < deadline, "the timer takes no samples");
            spin();
            recording.collect();
        }
        let text = recording.finish().text();
        assert!(text.contains("::spin") && !text.contains("on_signal"), "{text}");
        CpuRecording::start().expect("the first recording has finished");
    }

    #[inline(never)]
    fn spin() {
        for number in 0..1_000_000 {
            std::hint::black_box(number);
        }
    }
}
