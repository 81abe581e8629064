//! Tests with members in containers. Members are disconnected, paused, killed, restarted and
//! replaced while clients on the host write. Other tests start the compose files of `packaging`,
//! install its packages, and build the `Dockerfile`.
//!
//! These tests need a Docker engine with the etcdd image, and fail without it. Run them with `cargo
//! xtask integration`, which provides both.

mod autopilot;
mod cluster;
mod compose;
mod docker;
mod dockerfile;
mod faults;
mod machines;
mod packages;
