//! Congestion control: Cubic for peers that are near, BBR for peers that are far away.
//!
//! On a short path, packets are lost only when a buffer is full. Cubic then reduces its window by a
//! third, and is the fastest algorithm that `quinn` has. On a long path, packets are also lost for
//! other reasons, the sender notices each loss late, and Cubic needs many round trips to enlarge
//! its window again. BBR keeps to the rate at which packets arrive. On the loopback device BBR is
//! slower than Cubic (`docs/reference/components.md`).

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Bbr, BbrConfig, Controller, ControllerFactory, Cubic, CubicConfig};
use quinn_proto::RttEstimator;

/// From this round trip on, a peer counts as far away. Round trips within a city are shorter, even
/// with queues, and those between cities are longer.
const FAR_RTT: Duration = Duration::from_millis(10);

/// The largest congestion window of a long path, in bytes: 1 Gbit/s for 32 ms. `quinn`'s BBR
/// enlarges its window without limit while the sender does not fill it. Members rarely fill it.
const BBR_WINDOW_BYTES_MAX: u64 = 4 << 20;

/// Creates the congestion controllers of new connections.
pub(crate) struct CubicOrBbrFactory {
    cubic: Arc<CubicConfig>,
    bbr: Arc<BbrConfig>,
}

impl CubicOrBbrFactory {
    /// `initial_window` is the congestion window of a new connection, in bytes.
    pub(crate) fn new(initial_window: u64) -> Self {
        let (mut cubic, mut bbr) = (CubicConfig::default(), BbrConfig::default());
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
            is_far: false,
        })
    }
}

/// Both algorithms. Both process every event, so that the connection can use either at any time.
#[derive(Clone)]
struct CubicOrBbr {
    cubic: Cubic,
    bbr: Bbr,
    /// Whether even the shortest round trip so far was long. A single long one proves nothing,
    /// because queues or a busy processor can cause it.
    is_far: bool,
}

impl CubicOrBbr {
    fn window_of(&self, is_far: bool) -> u64 {
        if is_far { self.bbr.window().min(BBR_WINDOW_BYTES_MAX) } else { self.cubic.window() }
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
        self.is_far = rtt.min() >= FAR_RTT;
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
        self.window_of(self.is_far)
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
