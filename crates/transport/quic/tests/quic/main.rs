//! Tests of the QUIC transport with real sockets on loopback.

mod member;
mod network;
mod paths;
mod suite;
mod untrusted_clients;
