//! Waits for conditions and events.

use std::fmt::Display;
use std::panic::Location;
use std::thread;
use std::time::{Duration, Instant};

/// The time after which a test gives up waiting. It only ends a test that hangs, and is not a part
/// of what the test proves.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The interval between two checks of a condition. It is much shorter than an election and much
/// longer than a status request.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Calls `check` until it succeeds, and returns its result. `what` describes the condition.
///
/// # Panics
///
/// If `check` still fails when the time is over. The message contains its last error.
#[track_caller]
pub fn eventually<T, E: Display>(
    within: Duration,
    what: &str,
    mut check: impl FnMut() -> Result<T, E>,
) -> T {
    let deadline = Instant::now() + within;
    loop {
        match check() {
            Ok(found) => return found,
            Err(reason) if Instant::now() >= deadline => {
                panic!("{what}: timed out after {within:?}: {reason}")
            }
            Err(_) => thread::sleep(CHECK_INTERVAL),
        }
    }
}

/// Blocks until `holds` returns true.
///
/// # Panics
///
/// After [`PATIENCE`].
#[track_caller]
pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    eventually(PATIENCE, what, || holds().then_some(()).ok_or("the condition is false"));
}

/// Waits for an event that must happen.
///
/// # Panics
///
/// After [`PATIENCE`].
pub async fn within<F: Future>(what: impl Display, future: F) -> F::Output {
    let result = tokio::time::timeout(PATIENCE, future).await;
    result.unwrap_or_else(|_| panic!("{what}: timed out after {PATIENCE:?}"))
}

/// As [`within`], and the line of the call describes the event.
#[track_caller]
pub fn soon<F: Future>(future: F) -> impl Future<Output = F::Output> {
    within(Location::caller(), future)
}
