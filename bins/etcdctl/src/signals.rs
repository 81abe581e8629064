//! Signal handling, so that commands can clean up before the process exits.

use std::future::poll_fn;
use std::task::Poll;
use std::{fs, io, thread};

use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::{CliFailure, ExitKind};

/// Runs `work`, and cancels it if SIGINT or SIGTERM arrives.
pub(crate) async fn until_signal<T>(
    work: impl Future<Output = Result<T, CliFailure>>,
) -> Result<T, CliFailure> {
    ShutdownSignals::new()?.run_until_signal(work).await.ok_or_else(canceled)?
}

/// Spawns a thread that calls `exit` on SIGHUP, SIGINT, SIGQUIT or SIGTERM. The separate thread
/// reacts even while the command blocks. The exit code is 128 plus the signal number, as a shell
/// reports it.
pub(crate) fn on_fatal_signal(exit: fn(i32) -> !) -> io::Result<()> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let mut streams = Vec::new();
    for kind in
        [SignalKind::hangup(), SignalKind::interrupt(), SignalKind::quit(), SignalKind::terminate()]
    {
        if !is_ignored(kind) {
            let _on_runtime = runtime.enter();
            streams.push((kind.as_raw_value(), signal(kind)?));
        }
    }
    let first_signal = poll_fn(move |context| {
        for (number, stream) in &mut streams {
            if stream.poll_recv(context).is_ready() {
                return Poll::Ready(*number);
            }
        }
        Poll::Pending
    });
    let thread_handle = thread::Builder::new().spawn(move || {
        exit(128 + runtime.block_on(first_signal));
    });
    thread_handle.map(drop)
}

/// Returns whether the process ignores this signal, for example under `nohup`. Always returns
/// `false` outside Linux.
fn is_ignored(kind: SignalKind) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (kind.as_raw_value() - 1)) != 0)
}

/// Returns the error for a command that was interrupted by a signal.
pub(crate) fn canceled() -> CliFailure {
    CliFailure::new(ExitKind::Error, "context canceled")
}

/// Listens for the signals that stop a command: SIGINT and SIGTERM.
pub(crate) struct ShutdownSignals([Signal; 2]);

impl ShutdownSignals {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self([signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?]))
    }

    /// Returns the output of `future`, or `None` if a signal arrives first.
    pub(crate) async fn run_until_signal<F: Future>(&mut self, future: F) -> Option<F::Output> {
        let [interrupt, terminate] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => None,
            _ = terminate.recv() => None,
            output = future => Some(output),
        }
    }
}
