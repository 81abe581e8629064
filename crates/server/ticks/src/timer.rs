//! Computes the next tick, and sleeps until then.

use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use tokio::time::{Instant, Sleep, sleep_until};

/// A point in time, and the wall clock's time at that point.
static ORIGIN: LazyLock<(std::time::Instant, Duration)> = LazyLock::new(|| {
    // A clock before 1970 only makes the ticks differ from those of other machines.
    (std::time::Instant::now(), SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default())
});

/// Sleeps until the next tick of `period`.
pub fn wait(period: Duration) -> Sleep {
    sleep_until(next_after(Instant::now(), period))
}

/// Returns the first tick of `period` after `instant`. With a period of zero, that is `instant`.
#[must_use]
pub fn next_after(instant: Instant, period: Duration) -> Instant {
    let (origin, wall_time) = *ORIGIN;
    let instant_ns = match instant.into_std().checked_duration_since(origin) {
        Some(later) => wall_time + later,
        None => wall_time.saturating_sub(origin - instant.into_std()),
    }
    .as_nanos();
    let since_tick = instant_ns.checked_rem(period.as_nanos()).unwrap_or(0);
    instant + (period - Duration::from_nanos_u128(since_tick))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_next_tick_is_in_the_future_and_at_most_one_period_away() {
        let start = Instant::now();
        for offset_ms in 0..2_000 {
            let instant = start + Duration::from_millis(offset_ms);
            let tick = next_after(instant, SECOND);
            assert!(instant < tick && tick <= instant + SECOND);
            assert_eq!(next_after(tick, SECOND), tick + SECOND);
        }
        assert_eq!(next_after(start, Duration::ZERO), start);
    }

    #[tokio::test(start_paused = true)]
    async fn a_tick_of_a_long_period_is_also_a_tick_of_its_divisors() {
        wait(SECOND).await;
        let tick = next_after(Instant::now(), SECOND);
        for _ in 0..3 {
            wait(SECOND / 4).await;
        }
        assert_eq!(next_after(Instant::now(), SECOND / 4), tick);
    }
}
