//! Tests of the transport with real sockets on the loopback device.

mod member;
mod network;
mod paths;
mod suite;
mod untrusted_clients;
