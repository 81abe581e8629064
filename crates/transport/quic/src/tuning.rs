//! The limits, flow-control windows and timeouts of QUIC connections, and the reasons for them.

use std::io;
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use quinn::{
    AckFrequencyConfig, EndpointConfig, IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt,
};
use rustix::net::sockopt;

use crate::congestion::CubicOrBbrFactory;

/// How long a connection may be idle before it counts as lost: five seconds, as in etcd.
const IDLE_TIMEOUT_MS: u32 = 5_000;

/// How often an idle connection is pinged. It is only closed after four pings in a row are lost.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// The flow-control window of a stream, in bytes. It covers a 32 ms round trip at 1 Gbit/s.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;

/// The flow-control window of a member's connection, in bytes. The three streams of Raft messages,
/// a snapshot and a dozen RPCs can all fill their stream windows without blocking each other.
pub(crate) const MEMBER_WINDOW_BYTES: u32 = 16 * STREAM_WINDOW_BYTES;

/// The flow-control window of a connection until the client has identified itself with a hello, in
/// bytes. It is large enough for a hello or an HTTP request.
const PRE_HELLO_WINDOW_BYTES: u32 = 64 << 10;

/// How many RPCs and snapshots a member may have in flight. Further ones wait at the sender.
pub(crate) const MEMBER_STREAMS_MAX: u32 = 64;

/// The maximum number of sent but unacknowledged bytes. It exceeds the flow-control windows,
/// because otherwise a stream that the peer does not read could block the others.
const UNACKNOWLEDGED_BYTES_MAX: u64 = 2 * MEMBER_WINDOW_BYTES as u64;

/// The upper bound for MTU discovery: a jumbo frame, minus the IPv6 and UDP headers. Loopback
/// allows more, but a batch of Raft messages is rarely larger.
const DATAGRAM_BYTES_MAX: u16 = 8_952;

/// The limit on the *first flight*: the bytes that a connection sends before the peer has
/// acknowledged any (RFC 9002, 7.2).
const FIRST_FLIGHT_BYTES_MAX: u64 = 14_720;

/// The datagram size that every path must support, and the size of a handshake's first datagrams.
const DATAGRAM_BYTES_MIN: u64 = 1_200;

/// The size of the client's first handshake message. Its post-quantum key needs a second datagram.
const CLIENT_HELLO_BYTES: u64 = 2 * DATAGRAM_BYTES_MIN;

/// The size of the first MTU probe. `quinn` tries the midpoint between the two limits, and sends
/// the probe in addition to the congestion window.
const FIRST_PROBE_BYTES: u64 = (DATAGRAM_BYTES_MIN + DATAGRAM_BYTES_MAX as u64) / 2;

/// The initial congestion window. It is smaller than the first flight limit for two reasons. The
/// MTU probe is sent in addition to the window. And the window grows before any data is sent,
/// because the peer acknowledges the first handshake message.
const INITIAL_WINDOW_BYTES: u64 = FIRST_FLIGHT_BYTES_MAX - FIRST_PROBE_BYTES - CLIENT_HELLO_BYTES;

/// How many out-of-order handshake bytes may be buffered while a lost packet is retransmitted. If
/// the certificates exceed this size, a lost packet can fail the handshake. The value matches the
/// largest message that `rustls` accepts.
const HANDSHAKE_BYTES_MAX: usize = 64 << 10;

/// The assumed round-trip time before the first measurement. Members are closer to each other than
/// the browsers that RFC 9002 is designed for, and a lost first packet should not cost a second.
const INITIAL_RTT: Duration = Duration::from_millis(100);

/// How long an acknowledgement may be delayed in order to batch it. If the last packet of a burst
/// is lost, its retransmission is delayed by this much. QUIC's default of 25 ms is a quarter of a
/// heartbeat interval.
const ACK_DELAY: Duration = Duration::from_millis(5);

/// The requested size of a socket's kernel send and receive buffers: one stream window. The kernel
/// may grant less.
const SOCKET_BUFFER_BYTES: usize = STREAM_WINDOW_BYTES as usize;

/// Returns the configuration for both incoming and outgoing connections.
pub(crate) fn transport_config() -> Arc<TransportConfig> {
    let mut mtu_discovery = MtuDiscoveryConfig::default();
    mtu_discovery.upper_bound(DATAGRAM_BYTES_MAX);
    let mut ack_frequency = AckFrequencyConfig::default();
    ack_frequency.max_ack_delay(Some(ACK_DELAY));
    let mut config = TransportConfig::default();
    config
        // A client needs just one stream for its hello. `QuicServer::accept_first_stream` raises
        // these limits for members.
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
        // Disable QUIC's unreliable datagrams, which this protocol does not use.
        .datagram_receive_buffer_size(None);
    Arc::new(config)
}

/// Returns the configuration for an endpoint.
pub(crate) fn endpoint_config() -> EndpointConfig {
    let mut config = EndpointConfig::default();
    config.max_udp_payload_size(DATAGRAM_BYTES_MAX).expect("above QUIC's minimum of 1200");
    config
}

/// Enlarges a socket's kernel buffers.
pub(crate) fn enlarge_socket_buffers(socket: &UdpSocket) -> io::Result<()> {
    sockopt::set_socket_recv_buffer_size(socket, SOCKET_BUFFER_BYTES)?;
    sockopt::set_socket_send_buffer_size(socket, SOCKET_BUFFER_BYTES)?;
    Ok(())
}

#[cfg(test)]
mod tests;
