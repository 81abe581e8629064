//! Retries requests to a cluster that is not available yet.

use std::time::Duration;

use autopilot::enrolment::EnrolmentError;
use tokio::time::{Instant, sleep};

/// The delay between attempts. The cluster may be unavailable only because its first member is
/// still starting.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Retries `attempt` until `deadline`, as long as it fails because the cluster is unavailable.
/// Other errors are returned immediately.
pub(super) async fn retry_until<T>(
    deadline: Instant,
    attempt: impl AsyncFn() -> Result<T, EnrolmentError>,
) -> Result<T, EnrolmentError> {
    // Print one notice if the wait lasts longer than a few attempts.
    let mut notice_at = Some(Instant::now() + 6 * RETRY_DELAY);
    loop {
        match attempt().await {
            Err(EnrolmentError::Unavailable(reason)) if Instant::now() < deadline => {
                if notice_at.take_if(|time| *time <= Instant::now()).is_some() {
                    eprintln!("Waiting: {reason}");
                }
                sleep(RETRY_DELAY).await;
            }
            outcome => return outcome,
        }
    }
}
