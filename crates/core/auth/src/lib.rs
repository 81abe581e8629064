//! Users, roles and permission checks.
//!
//! ```text
//!   stored users and roles ──► Auth::open
//!   management (applied commands) ──► Auth ──► changes to store
//!   a user, keys ──► Auth::check ──► permitted, or a Refusal
//! ```
//!
//! Every member has the same users and roles at the same log index, so every member permits the
//! same commands. The inputs are management commands and permission checks. The outputs are the
//! records to store and the results of the checks.
//!
//! # Invariants
//!
//! - Each command that changes something increments the auth revision by one. As in etcd, enabling
//!   authentication is the exception.
//! - A caller that was authenticated at an older auth revision is refused, because its permissions
//!   may have been revoked since.
//! - While authentication is enabled, the user `root` exists and has the role `root`.
//!
//! # Out of scope
//!
//! This crate stores password hashes but never verifies them. The caller authenticates users, and
//! determines which keys a request touches.
//!
//! # Where to start
//!
//! [`Auth`].

#![no_std]

extern crate alloc;

mod manage;
mod ranges;
mod refusal;
mod reversed;
mod store;

#[cfg(test)]
mod tests;

pub use reversed::TreeOrder;
pub use store::{Access, Auth, Caller, Change, ROOT};

pub use refusal::AuthRefusal;
