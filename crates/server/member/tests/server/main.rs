//! Integration tests that run complete members in one process, with real sockets and disks.

mod checks;
#[cfg(feature = "parts-in-rust")]
mod convert;
mod embedded;
mod formats;
mod journal;
mod member;
mod metrics;
mod mixed_cluster;
mod parts;
#[cfg(feature = "parts-in-rust")]
mod quic;
#[cfg(feature = "parts-in-rust")]
mod raftrs;
mod sockets;
mod test_node;
mod tls_members;
