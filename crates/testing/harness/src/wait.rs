//! Waits for conditions and futures in tests, with a timeout.

use std::fmt::Display;
use std::panic::Location;
use std::thread;
use std::time::{Duration, Instant};

/// The timeout for any wait in a test. It only stops a test that hangs; no test makes a claim about
/// timing with it.
pub const WAIT_MAX: Duration = Duration::from_secs(60);

/// The polling interval for conditions. It is much shorter than an election, and much longer than a
/// status request.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Calls `check` until it succeeds, and returns its result. `what` describes the condition.
///
/// # Panics
///
/// Panics if `check` still fails after the timeout. The message includes its last error.
#[track_caller]
pub fn eventually<T, E: Display>(
    timeout: Duration,
    what: &str,
    mut check: impl FnMut() -> Result<T, E>,
) -> T {
    let deadline = Instant::now() + timeout;
    loop {
        match check() {
            Ok(found) => return found,
            Err(reason) if Instant::now() >= deadline => {
                panic!("{what}: timed out after {timeout:?}: {reason}")
            }
            Err(_) => thread::sleep(CHECK_INTERVAL),
        }
    }
}

/// Blocks until `condition` returns true.
///
/// # Panics
///
/// Panics after [`WAIT_MAX`].
#[track_caller]
pub fn until(what: &str, mut condition: impl FnMut() -> bool) {
    eventually(WAIT_MAX, what, || condition().then_some(()).ok_or("the condition is false"));
}

/// Awaits a future that must complete. `what` describes it in the panic message.
///
/// # Panics
///
/// Panics after [`WAIT_MAX`].
pub async fn within<F: Future>(what: impl Display, future: F) -> F::Output {
    let result = tokio::time::timeout(WAIT_MAX, future).await;
    result.unwrap_or_else(|_| panic!("{what}: timed out after {WAIT_MAX:?}"))
}

/// Like [`within`], but identifies the future by the caller's source location.
#[track_caller]
pub fn soon<F: Future>(future: F) -> impl Future<Output = F::Output> {
    within(Location::caller(), future)
}
