//! What the tests of all crates share.
//!
//! - [`MemberSetup`] gives a member free addresses, a folder and its flags, and starts it.
//! - [`Process`] runs a program and collects its output.
//! - [`postgres`] starts servers of PostgreSQL, their standbys, and PgBouncer.
//! - [`eventually`], [`within`] and [`soon`] wait for a condition or an event.
//! - [`installed`] finds genuine etcd and other programs, and [`help`] reads their commands.
//!
//! This crate depends on no other crate of the workspace, so that every crate can use it in its
//! tests. The crate `integration` builds clusters and gRPC clients on it.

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
pub use tools::{SUITE_TOOLS, installed, require_root, tools_dir};
pub use wait::{WAIT_MAX, eventually, soon, until, within};
