//! Lets commands clean up when the process is asked to end.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::{Exit, Failure};

/// Runs a future, and drops it if a signal arrives.
pub(crate) async fn until_signal<T>(
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    Signals::new()?.or(work).await.ok_or_else(canceled)?
}

/// The failure of a command that a signal has interrupted.
pub(crate) fn canceled() -> Failure {
    Failure::new(Exit::Error, "context canceled")
}

/// The signals that end a command: SIGINT and SIGTERM.
pub(crate) struct Signals([Signal; 2]);

impl Signals {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self([signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?]))
    }

    /// The output of the future, or `None` if a signal arrives first.
    pub(crate) async fn or<F: Future>(&mut self, future: F) -> Option<F::Output> {
        let [interrupt, terminate] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => None,
            _ = terminate.recv() => None,
            output = future => Some(output),
        }
    }
}
