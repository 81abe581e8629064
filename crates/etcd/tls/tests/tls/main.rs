//! Tests TLS handshakes over in-memory pipes.

mod fixture;
mod handshakes;
mod open_connections;
