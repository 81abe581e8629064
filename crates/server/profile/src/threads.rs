//! Thread profiles: which threads exist, their current stacks, and where they wait.

use std::collections::{BTreeMap, HashMap};
use std::ffi::{c_int, c_void};
use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{fs, io, mem, thread};

use nix::libc;

use crate::format::Profile;
use crate::signal;
use crate::stack::{STACKS_MAX, Stack, resolve_address};

/// The signal that makes a thread record its stack. Applications rarely use it, and it is ignored
/// by default.
const SIGNAL: c_int = libc::SIGURG;

/// How long to wait for a thread to record its stack. A thread cannot handle the signal while it is
/// blocked on disk I/O.
const CAPTURE_TIMEOUT: Duration = Duration::from_millis(500);

/// Roughly the time that a sleeping thread needs to wake up and record its stack.
const CAPTURE_POLL_INTERVAL: Duration = Duration::from_micros(100);

/// Substrings of the names of functions that wait for a lock, in the standard library,
/// `parking_lot` and libc.
const LOCK_FUNCTIONS: [&str; 7] = [
    "lock_contended",
    "read_contended",
    "write_contended",
    "lock_slow",
    "lock_shared_slow",
    "lock_exclusive_slow",
    "pthread_mutex_lock",
];

/// Ensures that only one thread's stack is captured at a time.
static CAPTURE_LOCK: Mutex<()> = Mutex::new(());

/// The most recently captured stack.
static CAPTURED_STACK: Mutex<Stack> = Mutex::new(Stack::EMPTY);
/// The ID of the thread that [`CAPTURED_STACK`] belongs to. The signal handler sets it while it
/// holds the lock on that stack.
static CAPTURED_THREAD: AtomicI32 = AtomicI32::new(0);

/// Returns a profile with the name of each thread.
///
/// # Errors
///
/// Fails if the system has no `/proc`.
pub fn thread_names() -> io::Result<Profile> {
    profile_each_thread(&[("threadcreate", "count")], |_| Stack::EMPTY)
}

/// Returns a profile with the current stack of each thread. Blocks, and replaces the `SIGURG`
/// handler.
///
/// # Errors
///
/// Fails if the system has no `/proc`.
pub fn thread_stacks() -> io::Result<Profile> {
    signal::install(SIGNAL, on_signal)?;
    profile_each_thread(&[("goroutine", "count")], ThreadInfo::capture_stack)
}

/// Which kinds of blocked threads a [`WaitRecording`] includes in its profile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitFilter {
    /// Threads that wait for anything, such as work, disk I/O or a lock.
    All,
    /// Only threads that wait for a lock.
    Locks,
}

/// A profile of waiting threads that is being recorded.
#[derive(Debug)]
pub struct WaitRecording {
    started_at: Instant,
    collected_at: Instant,
    /// For each thread name and stack, the number of samples and the nanoseconds that they
    /// represent.
    waits: BTreeMap<(String, Stack), [i64; 2]>,
}

impl WaitRecording {
    /// The pause between calls to [`collect`](Self::collect). Each call wakes all waiting threads.
    pub const INTERVAL: Duration = Duration::from_millis(10);

    /// Starts a recording. Replaces the `SIGURG` handler.
    ///
    /// # Errors
    ///
    /// Fails if the signal handler cannot be installed.
    pub fn start() -> io::Result<Self> {
        signal::install(SIGNAL, on_signal)?;
        let started_at = Instant::now();
        Ok(Self { started_at, collected_at: started_at, waits: BTreeMap::new() })
    }

    /// Samples each waiting thread, and attributes the time since the last call to that sample.
    /// Blocks.
    ///
    /// # Errors
    ///
    /// Fails if the system has no `/proc`.
    pub fn collect(&mut self) -> io::Result<()> {
        let elapsed = mem::replace(&mut self.collected_at, Instant::now()).elapsed();
        for thread in threads()?.filter(|thread| thread.is_waiting) {
            let stack =
                if self.waits.len() < STACKS_MAX { thread.capture_stack() } else { Stack::EMPTY };
            let [samples, delay_ns] = self.waits.entry((thread.name, stack)).or_default();
            *samples += 1;
            *delay_ns += elapsed.as_nanos() as i64;
        }
        Ok(())
    }

    /// Stops the recording, and returns the profile. Reads the binary's debug information to
    /// recognize lock waits.
    #[must_use]
    pub fn finish(mut self, filter: WaitFilter) -> Profile {
        if filter == WaitFilter::Locks {
            let mut cache = HashMap::new();
            let mut is_lock =
                |address| *cache.entry(address).or_insert_with(|| is_lock_wait(address));
            self.waits.retain(|(_, stack), _| stack.addresses().any(&mut is_lock));
        }
        let waits = self.waits.into_iter();
        let (threads, samples) =
            waits.map(|((name, stack), values)| (name, (stack, values.into()))).unzip();
        Profile {
            columns: &[("contentions", "count"), ("delay", "nanoseconds")],
            default_column: 1,
            period: Self::INTERVAL.as_nanos() as i64,
            duration: self.collected_at - self.started_at,
            is_hidden: |_| false,
            samples,
            threads,
        }
    }
}

/// Returns whether `address` is in a function that waits for a lock.
fn is_lock_wait(address: usize) -> bool {
    resolve_address(address)
        .iter()
        .any(|location| LOCK_FUNCTIONS.iter().any(|name| location.function.contains(name)))
}

/// Builds a profile with one sample per thread.
fn profile_each_thread(
    columns: &'static [(&str, &str)],
    stack: fn(&ThreadInfo) -> Stack,
) -> io::Result<Profile> {
    let (samples, threads) =
        threads()?.map(|thread| ((stack(&thread), vec![1]), thread.name)).unzip();
    let duration = Duration::ZERO;
    let is_hidden = |_: &str| false;
    Ok(Profile { columns, default_column: 0, period: 1, duration, is_hidden, samples, threads })
}

struct ThreadInfo {
    id: c_int,
    name: String,
    is_waiting: bool,
}

/// Lists the threads of this process, skipping any that exit in the meantime.
fn threads() -> io::Result<impl Iterator<Item = ThreadInfo>> {
    Ok(fs::read_dir("/proc/self/task")?.filter_map(|entry| {
        let status = fs::read(entry.ok()?.path().join("stat")).ok()?;
        let status = String::from_utf8_lossy(&status);
        let (id, rest) = status.split_once(" (")?;
        let (name, state) = rest.rsplit_once(") ")?;
        // `S` is an interruptible sleep, and `D` an uninterruptible one, as for disk I/O.
        let is_waiting = state.starts_with(['S', 'D']);
        Some(ThreadInfo { id: id.parse().ok()?, name: name.to_owned(), is_waiting })
    }))
}

impl ThreadInfo {
    /// Signals the thread to capture its stack. Returns an empty stack if the thread has exited or
    /// does not respond in time.
    fn capture_stack(&self) -> Stack {
        let _guard = CAPTURE_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        CAPTURED_THREAD.store(0, Ordering::Relaxed);
        let is_captured = || CAPTURED_THREAD.load(Ordering::Relaxed) == self.id;
        let sent_at = Instant::now();
        let exists = signal::send(SIGNAL, self.id).is_ok();
        while exists && !is_captured() && sent_at.elapsed() < CAPTURE_TIMEOUT {
            thread::sleep(CAPTURE_POLL_INTERVAL);
        }
        let captured = CAPTURED_STACK.lock().unwrap_or_else(PoisonError::into_inner);
        if is_captured() { *captured } else { Stack::EMPTY }
    }
}

extern "C" fn on_signal(_: c_int, _: *mut libc::siginfo_t, context: *mut c_void) {
    signal::with_stack(context, |stack| {
        if let Ok(mut captured) = CAPTURED_STACK.try_lock() {
            *captured = stack;
            CAPTURED_THREAD.store(signal::current_thread_id(), Ordering::Relaxed);
        }
    });
}
