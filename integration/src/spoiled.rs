//! Repeats a test that a stalled machine has spoiled.

use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe};

/// A test fails with this text if a short lease has expired although its client renews it. The
/// programs in `clients` print the same text.
pub const LEASE_EXPIRED: &str = "the renewed lease has expired";

/// A fault of the server can also cause elections and expiries. It spoils all these attempts.
const ATTEMPTS_MAX: usize = 8;

thread_local! {
    /// Whether the panic of this thread has dropped a cluster that had an unplanned election.
    pub(crate) static HAD_ELECTION: Cell<bool> = const { Cell::new(false) };
}

/// Runs a test that starts its own cluster on this thread. The test is repeated if it fails with
/// [`LEASE_EXPIRED`], or after an [unplanned election](crate::Cluster::had_unplanned_election).
///
/// # Panics
///
/// If the test fails in another way, or if every attempt is spoiled.
pub fn repeat_if_spoiled<T>(test: impl Fn() -> T) -> T {
    for attempt in 1..ATTEMPTS_MAX {
        HAD_ELECTION.set(false);
        let failure = match panic::catch_unwind(AssertUnwindSafe(&test)) {
            Ok(result) => return result,
            Err(failure) => failure,
        };
        let message = failure.downcast_ref::<String>();
        if !HAD_ELECTION.get() && !message.is_some_and(|text| text.contains(LEASE_EXPIRED)) {
            panic::resume_unwind(failure);
        }
        eprintln!("an election or an expiry has spoiled attempt {attempt}");
    }
    test()
}
