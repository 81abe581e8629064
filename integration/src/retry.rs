//! Retries a test that failed because of its environment: the machine stalled, which caused an
//! election or a lease expiry, or its network configuration changed.

use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe};

/// The failure message of a test whose short lease expired although its client was renewing it. The
/// applications in `clients` print the same text. Retrying hides no bug, because the simulator,
/// which controls its clock, checks that no lease expires too early.
pub const LEASE_EXPIRED: &str = "the renewed lease has expired";

/// The failure message of an expectation that holds only while the member that the test chose is
/// the leader.
pub const OTHER_LEADER: &str = "another member may lead";

/// Chromium aborts its requests, even on loopback, when any network interface changes. Starting a
/// container does that. The server cannot cause this error.
const NETWORK_CHANGED: &str = "net::ERR_NETWORK_CHANGED";

/// The errors of a request that an election has interrupted.
const ELECTION_ERRORS: [&str; 4] =
    ["deadline exceeded", "request timed out", "leader changed", "etcdserver: no leader"];

/// A server bug can also cause elections and lease expiries, so the limit is low.
const ATTEMPTS_MAX: usize = 3;

thread_local! {
    /// Whether a cluster that was dropped during this thread's panic had an unplanned election.
    pub(crate) static HAD_ELECTION: Cell<bool> = const { Cell::new(false) };
}

/// Runs a test that starts its own cluster on this thread. The test is retried if it fails with
/// [`LEASE_EXPIRED`], if the browser saw a network change, or if an [unplanned
/// election](crate::Cluster::had_unplanned_election) explains its failure.
///
/// # Panics
///
/// Panics if the test fails for any other reason, or if the last attempt fails too.
pub fn retry_if_flaky<T>(test: impl Fn() -> T) -> T {
    for attempt in 1..ATTEMPTS_MAX {
        HAD_ELECTION.set(false);
        let failure = match panic::catch_unwind(AssertUnwindSafe(&test)) {
            Ok(result) => return result,
            Err(failure) => failure,
        };
        let text = failure.downcast_ref::<String>().map_or("", String::as_str);
        let is_environmental = text.contains(LEASE_EXPIRED) || text.contains(NETWORK_CHANGED);
        if !(is_environmental || HAD_ELECTION.get() && is_explained_by_election(text)) {
            panic::resume_unwind(failure);
        }
        eprintln!("an election, an expiry or a network change has spoiled attempt {attempt}");
    }
    test()
}

/// Whether an election explains this failure. An election explains neither wrong data, nor requests
/// that keep failing until a wait times out.
fn is_explained_by_election(failure: &str) -> bool {
    let is_interrupted = ELECTION_ERRORS.iter().any(|error| failure.contains(error));
    failure.contains(OTHER_LEADER) || is_interrupted && !failure.contains("timed out after")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the runs of a test that always fails with this text after an election.
    fn attempts(failure: &str) -> usize {
        let count = Cell::new(0);
        let test = || {
            count.set(count.get() + 1);
            HAD_ELECTION.set(true);
            panic!("{failure}")
        };
        let result = panic::catch_unwind(AssertUnwindSafe(|| retry_if_flaky::<()>(test)));
        assert!(result.is_err(), "the last failure is passed on");
        count.get()
    }

    #[test]
    fn after_an_election_an_interrupted_request_is_retried_but_a_lost_write_is_not() {
        assert_eq!(attempts("etcdserver: leader changed"), ATTEMPTS_MAX);
        assert_eq!(attempts("3 acknowledged writes are lost"), 1);
        assert_eq!(attempts("a put: timed out after 60s: etcdserver: no leader"), 1);
    }

    #[test]
    fn a_network_change_is_the_only_browser_error_that_is_retried() {
        assert_eq!(attempts("Failed to load resource: net::ERR_NETWORK_CHANGED"), ATTEMPTS_MAX);
        assert_eq!(attempts("Failed to load resource: net::ERR_CONNECTION_RESET"), 1);
    }
}
