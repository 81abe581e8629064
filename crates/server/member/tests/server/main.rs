//! Tests of whole members with real sockets and disks, in one process.

mod beside_etcd;
mod checks;
#[cfg(feature = "parts-in-rust")]
mod convert;
mod embedded;
mod formats;
mod journal;
mod member;
mod metrics;
mod parts;
#[cfg(feature = "parts-in-rust")]
mod quic;
#[cfg(feature = "parts-in-rust")]
mod raftrs;
mod seat;
mod secured;
mod sockets;
