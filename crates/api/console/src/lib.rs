//! The web console: a browser UI under `/console/`, and the HTTP API that it calls.
//!
//! ```text
//!   GET  /console/ ────────────────────────────────────► the files in assets/
//!   POST /console/api/v3/… ──► guard ──► gateway ──────► Services
//!   POST /console/api/… ─────► guard ──► client, tools ► Services, and the members' client URLs
//! ```
//!
//! The UI's source code is in the `pages` directory. `pages/src/api/types.ts` documents each API
//! call.
//!
//! # Invariants
//!
//! - A member's console has no permissions of its own. Each call uses the token from its request,
//!   and a client certificate never identifies the user.
//! - A [`LocalConsole`] acts with the credentials of its client. So it listens only on a loopback
//!   address, and every call must present its secret.
//! - A page from another origin cannot make a call, read a response, or embed the console in a
//!   frame.
//!
//! # Out of scope
//!
//! This crate knows nothing about command-line flags, how permissions are checked, or whether the
//! cluster runs etcdd or etcd.
//!
//! # Where to start
//!
//! [`Console`], then `guard.rs`.

mod cluster;
mod front_end;
mod guard;
mod health;
mod info;
mod json;
mod keys;
mod local;
mod ranges;
mod source;
mod times;

pub use self::front_end::Console;
pub use self::local::{ListenError, LocalConsole};
pub use self::source::{ClientCertificates, ConsoleSource};
