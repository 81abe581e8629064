//! Signed tokens and password hashes, as etcd has them.
//!
//! ```text
//!   --auth-token ──► AuthToken ──► Jwt: sign(user, revision), verify(token)
//!   --bcrypt-cost ─► Passwords: hash(password), matches(password, hash)
//! ```
//!
//! [`AuthToken`] tells which kind of token the members use. This crate signs and verifies tokens of
//! the kind `jwt`. Tokens of the kind `simple` are entries in the memory of each member; for them,
//! this crate only creates the random part ([`fresh_prefix`]). [`Passwords`] computes hashes on
//! threads for blocking calls, because a hash takes tens of milliseconds.
//!
//! # Invariants
//!
//! - Genuine etcd accepts the tokens and hashes of this crate, and this crate accepts etcd's.
//! - A token is valid only if the configured key signed it by the configured method.
//! - The time is an argument. The time of a password check does not tell whether the user exists.
//! - No key and no password appears in an error, a log line or the output of `Debug`.
//!
//! # What it does not know
//!
//! Users, roles and gRPC.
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
pub use self::random::fresh_prefix;
