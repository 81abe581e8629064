//! QUIC congestion control that depends on the round-trip time: Cubic for nearby peers, and BBR for
//! distant ones.
//!
//! On a short path, packets are only lost when a buffer overflows. Cubic then shrinks its window by
//! about a third, and it is the fastest algorithm in `quinn`. On a long path, packets are also lost
//! for other reasons, the sender detects each loss late, and Cubic needs many round trips to
//! recover its window. BBR instead follows the measured delivery rate. On loopback, BBR is slower
//! than Cubic (see `docs/reference/components.md`).

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Bbr, BbrConfig, Controller, ControllerFactory, Cubic, CubicConfig};
use quinn_proto::RttEstimator;

/// The minimum round-trip time at which a peer counts as distant. Round trips within a city are
/// shorter, even with queuing, and those between cities are longer.
const DISTANT_RTT_MIN: Duration = Duration::from_millis(10);

/// The cap on BBR's congestion window, in bytes: 32 ms at 1 Gbit/s. `quinn`'s BBR grows its window
/// without limit as long as the sender does not fill it, and a member rarely has enough data to
/// fill it.
const BBR_WINDOW_BYTES_MAX: u64 = 4 << 20;

/// Creates the congestion controllers of new connections.
pub(crate) struct CubicOrBbrFactory {
    cubic: Arc<CubicConfig>,
    bbr: Arc<BbrConfig>,
}

impl CubicOrBbrFactory {
    /// Creates a factory. `initial_window` is the congestion window of a new connection, in bytes.
    pub(crate) fn new(initial_window: u64) -> Self {
        let mut cubic = CubicConfig::default();
        let mut bbr = BbrConfig::default();
        cubic.initial_window(initial_window);
        bbr.initial_window(initial_window);
        Self { cubic: Arc::new(cubic), bbr: Arc::new(bbr) }
    }
}

impl ControllerFactory for CubicOrBbrFactory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        Box::new(CubicOrBbr {
            cubic: Cubic::new(Arc::clone(&self.cubic), now, current_mtu),
            bbr: Bbr::new(Arc::clone(&self.bbr), current_mtu),
            is_distant: false,
        })
    }
}

/// Runs both algorithms. Each one sees every event, so that the connection can switch between them
/// at any time.
#[derive(Clone)]
struct CubicOrBbr {
    cubic: Cubic,
    bbr: Bbr,
    /// Whether the minimum round-trip time so far is at least [`DISTANT_RTT_MIN`]. A single slow
    /// round trip proves nothing, because queuing or a busy CPU can cause it.
    is_distant: bool,
}

impl CubicOrBbr {
    fn window_of(&self, is_distant: bool) -> u64 {
        if is_distant { self.bbr.window().min(BBR_WINDOW_BYTES_MAX) } else { self.cubic.window() }
    }
}

impl Controller for CubicOrBbr {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.cubic.on_sent(now, bytes, last_packet_number);
        self.bbr.on_sent(now, bytes, last_packet_number);
    }

    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        app_limited: bool,
        rtt: &RttEstimator,
    ) {
        self.is_distant = rtt.min() >= DISTANT_RTT_MIN;
        self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
        self.bbr.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_end_acks(
        &mut self,
        now: Instant,
        in_flight: u64,
        app_limited: bool,
        largest_packet_num_acked: Option<u64>,
    ) {
        self.cubic.on_end_acks(now, in_flight, app_limited, largest_packet_num_acked);
        self.bbr.on_end_acks(now, in_flight, app_limited, largest_packet_num_acked);
    }

    fn on_congestion_event(
        &mut self,
        now: Instant,
        sent: Instant,
        is_persistent_congestion: bool,
        lost_bytes: u64,
    ) {
        self.cubic.on_congestion_event(now, sent, is_persistent_congestion, lost_bytes);
        self.bbr.on_congestion_event(now, sent, is_persistent_congestion, lost_bytes);
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.cubic.on_mtu_update(new_mtu);
        self.bbr.on_mtu_update(new_mtu);
    }

    fn window(&self) -> u64 {
        self.window_of(self.is_distant)
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
pub(crate) mod tests;
