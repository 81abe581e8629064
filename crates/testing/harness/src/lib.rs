//! Test support shared by all crates in the workspace.
//!
//! - [`MemberSetup`] gives a member free addresses, a temporary directory and flags, and starts it.
//! - [`Process`] runs a child process and collects its output.
//! - [`postgres`] starts PostgreSQL servers, standbys and PgBouncer.
//! - [`eventually`], [`within`] and [`soon`] wait for a condition or a future, with a timeout.
//! - [`installed`] locates upstream etcd and other external tools, and [`help`] parses their
//!   `--help` output.
//!
//! This crate depends on no other workspace crate, so every crate can use it in its tests. The
//! `integration` crate builds its clusters and gRPC clients on top of it.

pub mod docs;
pub mod help;
mod member;
pub mod postgres;
mod process;
mod tools;
mod wait;

pub use member::{
    MemberSetup, READY_LINE, client_tls_flags, free_address, loopback_ip, member_flags,
    member_tls_flags,
};
pub use process::{Process, output, succeed};
pub use tools::{SUITE_TOOLS, installed, profile_dir, require_root, tools_dir};
pub use wait::{WAIT_MAX, eventually, soon, until, within};
