//! Installs signal handlers and sends signals, which the profilers use to make a thread record its
//! own stack.

#![expect(unsafe_code, reason = "installs signal handlers and sends signals")]

use std::ffi::{c_int, c_void};
use std::{mem, ptr, thread};

use nix::errno::Errno;
use nix::libc;

use crate::stack::{Stack, without_sampling};

/// A signal handler. It must do all its work in [`with_stack`], and must neither allocate nor wait
/// for a lock.
type SignalHandlerFn = extern "C" fn(c_int, *mut libc::siginfo_t, *mut c_void);

pub(crate) fn install(signal: c_int, on_signal: SignalHandlerFn) -> nix::Result<()> {
    // Warm up the unwinder: it initializes itself on first use, which must not happen in a signal
    // handler.
    without_sampling(|| Stack::capture_above(0));
    // SAFETY: The struct consists of numbers and optional pointers, for which zero is valid.
    let mut action: libc::sigaction = unsafe { mem::zeroed() };
    action.sa_sigaction = on_signal as usize;
    action.sa_flags = libc::SA_SIGINFO | libc::SA_RESTART;
    // SAFETY: `on_signal` has the signature that `SA_SIGINFO` requires. Both handlers in this crate
    // follow the rules of `SignalHandlerFn`.
    Errno::result(unsafe { libc::sigaction(signal, &action, ptr::null_mut()) }).map(drop)
}

/// Passes the interrupted stack to `record`, and preserves `errno`.
pub(crate) fn with_stack(context: *mut c_void, record: impl FnOnce(Stack)) {
    // A panicking thread is already using the unwinder, which is not reentrant.
    if thread::panicking() {
        return;
    }
    let errno = Errno::last_raw();
    record(without_sampling(|| Stack::capture_interrupted(context.addr())).unwrap_or(Stack::EMPTY));
    Errno::set_raw(errno);
}

/// Returns the kernel's ID for the calling thread, or 0 on systems other than Linux.
pub(crate) fn current_thread_id() -> c_int {
    // SAFETY: The call has no arguments and cannot fail.
    unsafe { libc::syscall(libc::SYS_gettid) as c_int }
}

/// Sends a signal to a thread of this process.
pub(crate) fn send(signal: c_int, thread: c_int) -> nix::Result<()> {
    // SAFETY: The calls take only integers. The kernel rejects a thread ID of another process.
    Errno::result(unsafe { libc::syscall(libc::SYS_tgkill, libc::getpid(), thread, signal) })
        .map(drop)
}
