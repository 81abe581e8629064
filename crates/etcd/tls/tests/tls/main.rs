//! Tests of handshakes over pipes in memory.

mod fixture;
mod handshakes;
