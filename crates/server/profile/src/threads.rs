//! Profiles of the threads: which exist, what each is doing, and where they wait.

use std::collections::{BTreeMap, HashMap};
use std::ffi::{c_int, c_void};
use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{fs, io, mem, thread};

use nix::libc;

use crate::format::Profile;
use crate::signal;
use crate::stack::{STACKS_MAX, Stack, places};

/// Programs seldom use this signal, and it is ignored by default.
const SIGNAL: c_int = libc::SIGURG;

/// How long a thread has to record its stack. It cannot do that while it waits for a disk.
const ANSWER_MAX: Duration = Duration::from_millis(500);

/// About the time in which a sleeping thread wakes up and records its stack.
const ANSWER_PAUSE: Duration = Duration::from_micros(100);

/// Parts of the names of the functions that wait for a lock: in the standard library, in
/// `parking_lot`, and in C.
const LOCKING: [&str; 7] = [
    "lock_contended",
    "read_contended",
    "write_contended",
    "lock_slow",
    "lock_shared_slow",
    "lock_exclusive_slow",
    "pthread_mutex_lock",
];

/// One thread is asked at a time.
static ASKING: Mutex<()> = Mutex::new(());

/// The last recorded stack, and the id of its thread. An id is set only under the lock.
static ANSWER: Mutex<Stack> = Mutex::new(Stack::EMPTY);
static ANSWERED_BY: AtomicI32 = AtomicI32::new(0);

/// A profile with the name of each thread.
///
/// # Errors
///
/// When the system has no `/proc`.
pub fn thread_names() -> io::Result<Profile> {
    census(&[("threadcreate", "count")], |_| Stack::EMPTY)
}

/// A profile with the current stack of each thread. Blocks, and replaces the handler of `SIGURG`.
///
/// # Errors
///
/// When the system has no `/proc`.
pub fn thread_stacks() -> io::Result<Profile> {
    signal::install(SIGNAL, on_signal)?;
    census(&[("goroutine", "count")], Thread::stack)
}

/// Which waits a profile shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waits {
    /// Waits for work, disks and locks.
    All,
    /// Waits for locks.
    Locks,
}

/// A profile of waiting threads that is being recorded.
#[derive(Debug)]
pub struct WaitRecording {
    began: Instant,
    collected: Instant,
    /// For the name of a thread and a stack, the samples and the nanoseconds that they stand for.
    waits: BTreeMap<(String, Stack), [i64; 2]>,
}

impl WaitRecording {
    /// The pause between calls of [`collect`](Self::collect), each of which wakes all threads.
    pub const INTERVAL: Duration = Duration::from_millis(10);

    /// Starts a recording. Replaces the handler of `SIGURG`.
    ///
    /// # Errors
    ///
    /// When the system refuses the handler.
    pub fn start() -> io::Result<Self> {
        signal::install(SIGNAL, on_signal)?;
        let began = Instant::now();
        Ok(Self { began, collected: began, waits: BTreeMap::new() })
    }

    /// Takes a sample of each waiting thread. It stands for the time since the last call. Blocks.
    ///
    /// # Errors
    ///
    /// When the system has no `/proc`.
    pub fn collect(&mut self) -> io::Result<()> {
        let passed = mem::replace(&mut self.collected, Instant::now()).elapsed();
        for thread in threads()?.filter(|thread| thread.is_waiting) {
            let stack = if self.waits.len() < STACKS_MAX { thread.stack() } else { Stack::EMPTY };
            let [samples, delay_ns] = self.waits.entry((thread.name, stack)).or_default();
            *samples += 1;
            *delay_ns += passed.as_nanos() as i64;
        }
        Ok(())
    }

    /// Ends the recording. Reads the program's file to recognize locks.
    #[must_use]
    pub fn finish(mut self, shown: Waits) -> Profile {
        if shown == Waits::Locks {
            let mut known = HashMap::new();
            let mut is_lock = |address| *known.entry(address).or_insert_with(|| locks(address));
            self.waits.retain(|(_, stack), _| stack.addresses().any(&mut is_lock));
        }
        let waits = self.waits.into_iter();
        let (threads, samples) =
            waits.map(|((name, stack), values)| (name, (stack, values.into()))).unzip();
        Profile {
            columns: &[("contentions", "count"), ("delay", "nanoseconds")],
            default_column: 1,
            period: Self::INTERVAL.as_nanos() as i64,
            duration: self.collected - self.began,
            is_hidden: |_| false,
            samples,
            threads,
        }
    }
}

/// Whether an address is in a function that waits for a lock.
fn locks(address: usize) -> bool {
    places(address).iter().any(|place| LOCKING.iter().any(|name| place.function.contains(name)))
}

/// A profile with one sample for each thread.
fn census(columns: &'static [(&str, &str)], stack: fn(&Thread) -> Stack) -> io::Result<Profile> {
    let (samples, threads) =
        threads()?.map(|thread| ((stack(&thread), vec![1]), thread.name)).unzip();
    let (duration, is_hidden) = (Duration::ZERO, |_: &str| false);
    Ok(Profile { columns, default_column: 0, period: 1, duration, is_hidden, samples, threads })
}

struct Thread {
    id: c_int,
    name: String,
    is_waiting: bool,
}

/// The threads of this process, except those that end while they are listed.
fn threads() -> io::Result<impl Iterator<Item = Thread>> {
    Ok(fs::read_dir("/proc/self/task")?.filter_map(|entry| {
        let status = fs::read(entry.ok()?.path().join("stat")).ok()?;
        let status = String::from_utf8_lossy(&status);
        let (id, rest) = status.split_once(" (")?;
        let (name, state) = rest.rsplit_once(") ")?;
        let is_waiting = state.starts_with(['S', 'D']);
        Some(Thread { id: id.parse().ok()?, name: name.to_owned(), is_waiting })
    }))
}

impl Thread {
    /// The current stack. It is empty if the thread has ended or does not answer in time.
    fn stack(&self) -> Stack {
        let _turn = ASKING.lock().unwrap_or_else(PoisonError::into_inner);
        ANSWERED_BY.store(0, Ordering::Relaxed);
        let has_answered = || ANSWERED_BY.load(Ordering::Relaxed) == self.id;
        let (asked, exists) = (Instant::now(), signal::send(SIGNAL, self.id).is_ok());
        while exists && !has_answered() && asked.elapsed() < ANSWER_MAX {
            thread::sleep(ANSWER_PAUSE);
        }
        let answer = ANSWER.lock().unwrap_or_else(PoisonError::into_inner);
        if has_answered() { *answer } else { Stack::EMPTY }
    }
}

extern "C" fn on_signal(_: c_int, _: *mut libc::siginfo_t, context: *mut c_void) {
    signal::with_stack(context, |stack| {
        if let Ok(mut answer) = ANSWER.try_lock() {
            *answer = stack;
            ANSWERED_BY.store(signal::own_thread(), Ordering::Relaxed);
        }
    });
}
