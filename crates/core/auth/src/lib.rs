//! Users, roles and permission checks.
//!
//! ```text
//!   stored users and roles ──► Auth::open
//!   management (applied commands) ──► Auth ──► changes to store
//!   a user, keys ──► Auth::check ──► permitted, or a Refusal
//! ```
//!
//! Every member has the same users and roles at the same log index, so every member permits the
//! same commands. The input is management commands and questions. The output is records to store
//! and answers.
//!
//! # Invariants
//!
//! - Each command that changes something raises the revision by one. Enabling authentication is the
//!   exception, as in etcd.
//! - A permission that was checked at an older revision does not count, because it may have been
//!   revoked since.
//! - While authentication is enabled, the user `root` exists and has the role `root`.
//!
//! # What it does not know
//!
//! Passwords: it stores their hashes and never reads them. How a caller proves who it is. Which
//! keys a request touches.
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

pub use refusal::AuthRefusal;
pub use reversed::TreeOrder;
pub use store::{Access, Auth, Caller, Change, ROOT};

// A released name, which programs may still use.
#[cfg_attr(not(semver_check), doc(hidden))]
pub use self::AuthRefusal as Refusal;
