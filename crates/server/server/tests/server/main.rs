//! Tests of whole members with real sockets and disks, in one process.

mod beside_etcd;
mod checks;
mod convert;
mod embedded;
mod formats;
mod journal;
mod member;
mod metrics;
mod parts;
mod quic;
mod seat;
mod secured;
mod sockets;
