//! Auth tokens and password hashes, compatible with etcd's.
//!
//! ```text
//!   --auth-token ──► AuthToken ──► Jwt: sign(user, revision), verify(token)
//!   --bcrypt-cost ─► Passwords: hash(password), matches(password, hash)
//! ```
//!
//! [`AuthToken`] selects the kind of token that members use. This crate signs and verifies `jwt`
//! tokens. `simple` tokens are stored in each member's memory, and this crate only generates their
//! random prefix ([`random_token_prefix`]). [`Passwords`] computes hashes on Tokio's blocking
//! threads, because each takes tens of milliseconds.
//!
//! # Invariants
//!
//! - etcd accepts this crate's tokens and hashes, and this crate accepts etcd's.
//! - A token is valid only if it was signed with the configured key and method.
//! - The current time is always an argument.
//! - The duration of a password check does not reveal whether the user exists.
//! - Keys and passwords never appear in errors, log lines or `Debug` output.
//!
//! # Out of scope
//!
//! This crate does not handle users, roles or gRPC.
//!
//! # Where to start
//!
//! [`AuthToken::parse`], [`Jwt::verify`] and [`Passwords::matches`].

mod error;
mod fingerprint;
mod jwt;
mod keys;
mod method;
mod options;
mod passwords;
mod pss;
mod random;

pub use self::error::Error;
pub use self::fingerprint::fingerprint;
pub use self::jwt::{Claims, Jwt};
pub use self::options::AuthToken;
pub use self::passwords::{Password, Passwords};
pub use self::random::random_token_prefix;
