//! The console: pages for the browser below `/console/`, and the calls that they make.
//!
//! ```text
//!   GET  /console/ ────────────────────────────────────► the files in assets/
//!   POST /console/api/v3/… ──► guard ──► gateway ──────► Services
//!   POST /console/api/… ─────► guard ──► client, tools ► Services, and the members' client URLs
//! ```
//!
//! The folder `pages` has the sources of the pages. `pages/src/api/types.ts` describes each call.
//!
//! # Invariants
//!
//! - A member's console has no rights of its own. Each call has the token of its request, and no
//!   certificate identifies its user.
//! - A [`LocalConsole`] acts as the user of its client. So it listens only on a loopback address,
//!   and each call needs its secret.
//! - A page of another origin cannot make a call, read an answer, or show the console in a frame.
//!
//! # What it does not know
//!
//! Flags, how permissions are checked, and whether the cluster runs etcdd or etcd.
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
