//! Limits, windows and timeouts of connections, and the reasons for them.

use std::io;
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use quinn::{
    AckFrequencyConfig, EndpointConfig, IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt,
};
use rustix::net::sockopt;

use crate::congestion::CubicOrBbrFactory;

/// How long a connection may be silent before it counts as lost: etcd's five seconds.
const IDLE_TIMEOUT_MS: u32 = 5_000;

/// How often a silent connection is tested. It is only closed when four tests in a row were lost.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// Flow-control window of a stream, in bytes: a round trip of 32 ms at 1 Gbit/s.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;

/// Flow-control window of a connection, in bytes. Three lanes, a snapshot and a dozen requests can
/// fill their windows without waiting for each other.
pub(crate) const MEMBER_WINDOW_BYTES: u32 = 16 * STREAM_WINDOW_BYTES;

/// Flow-control window of a connection until the client has introduced itself, in bytes. An
/// introduction or an HTTP request is shorter.
const PRE_HELLO_WINDOW_BYTES: u32 = 64 << 10;

/// How many requests and snapshots a member may send at a time. More of them wait at the sender.
pub(crate) const MEMBER_STREAMS_MAX: u32 = 64;

/// How many bytes may be sent and not yet acknowledged. The streams' windows end before this limit
/// does; otherwise a lane that is not read could block the others.
const UNACKNOWLEDGED_BYTES_MAX: u64 = 2 * MEMBER_WINDOW_BYTES as u64;

/// The largest datagram that is tried: a jumbo frame, less what IPv6 and UDP add. The loopback
/// device carries more, but a batch of frames is seldom longer.
const DATAGRAM_BYTES_MAX: u16 = 8_952;

/// The most bytes that a connection may send before the peer has acknowledged any (RFC 9002, 7.2).
const FIRST_FLIGHT_BYTES_MAX: u64 = 14_720;

/// The smallest datagram that every path carries, and the size of the first one in a handshake.
const DATAGRAM_BYTES_MIN: u64 = 1_200;

/// The first datagram that shows whether the path carries larger ones. `quinn` tries the size
/// half-way between both limits, and sends it beside the congestion window.
const FIRST_PROBE_BYTES: u64 = (DATAGRAM_BYTES_MIN + DATAGRAM_BYTES_MAX as u64) / 2;

/// The congestion window at first. The acknowledgement of the handshake's first datagram enlarges
/// it before there is anything else to send.
const INITIAL_WINDOW_BYTES: u64 = FIRST_FLIGHT_BYTES_MAX - FIRST_PROBE_BYTES - DATAGRAM_BYTES_MIN;

/// How many bytes of a handshake may wait for an earlier packet that was lost. If certificates are
/// longer and such a packet is lost, the handshake fails. `rustls` accepts messages of up to 64
/// KiB.
const HANDSHAKE_BYTES_MAX: usize = 64 << 10;

/// The assumed round trip before one was measured. Members are closer to each other than the
/// browsers that RFC 9002 has in mind, and a lost first packet should not cost a second.
const INITIAL_RTT: Duration = Duration::from_millis(100);

/// How long an acknowledgement may be delayed, so that several are sent together. If the last
/// packet of a batch is lost, the sender waits that much longer before it sends the packet again.
/// QUIC's default of 25 ms is a quarter of a heartbeat interval.
const ACK_DELAY: Duration = Duration::from_millis(5);

/// The size of each kernel buffer of a socket, in bytes: a stream's window. The kernel may grant
/// less.
const SOCKET_BUFFER_BYTES: usize = STREAM_WINDOW_BYTES as usize;

/// The configuration of connections, both incoming and outgoing.
pub(crate) fn transport_config() -> Arc<TransportConfig> {
    let mut mtu_discovery = MtuDiscoveryConfig::default();
    mtu_discovery.upper_bound(DATAGRAM_BYTES_MAX);
    let mut ack_frequency = AckFrequencyConfig::default();
    ack_frequency.max_ack_delay(Some(ACK_DELAY));
    let mut config = TransportConfig::default();
    config
        // A client needs one stream to introduce itself. `Service::accept_first_stream` raises these limits for
        // members.
        .max_concurrent_bidi_streams(VarInt::from_u32(1))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .max_idle_timeout(Some(IdleTimeout::from(VarInt::from_u32(IDLE_TIMEOUT_MS))))
        .keep_alive_interval(Some(KEEP_ALIVE_INTERVAL))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(PRE_HELLO_WINDOW_BYTES))
        .send_window(UNACKNOWLEDGED_BYTES_MAX)
        .initial_rtt(INITIAL_RTT)
        .mtu_discovery_config(Some(mtu_discovery))
        .ack_frequency_config(Some(ack_frequency))
        .crypto_buffer_size(HANDSHAKE_BYTES_MAX)
        .congestion_controller_factory(Arc::new(CubicOrBbrFactory::new(INITIAL_WINDOW_BYTES)))
        // Without a buffer, the other side must not send datagrams. This protocol has none.
        .datagram_receive_buffer_size(None);
    Arc::new(config)
}

/// The configuration of an endpoint.
pub(crate) fn endpoint_config() -> EndpointConfig {
    let mut config = EndpointConfig::default();
    config.max_udp_payload_size(DATAGRAM_BYTES_MAX).expect("it is above QUIC's least, 1200");
    config
}

/// Enlarges the kernel's buffers of a socket.
pub(crate) fn enlarge_socket_buffers(socket: &UdpSocket) -> io::Result<()> {
    sockopt::set_socket_recv_buffer_size(socket, SOCKET_BUFFER_BYTES)?;
    sockopt::set_socket_send_buffer_size(socket, SOCKET_BUFFER_BYTES)?;
    Ok(())
}

#[cfg(test)]
mod tests;
