//! The pages below `/debug`: variables, recent calls, and profiles of the process.
//!
//! Each function returns a router for a [`port::Port`]. The profiles need the feature `profile`.
//! Without it, a program does not contain the crate `profile` and its signal handlers.
//!
//! # Invariants
//!
//! - The pages need no authentication, so they contain no key and no other text of a client.
//!
//! # What it does not know
//!
//! The program that it describes, and which of its arguments are passwords.
//!
//! # Where to start
//!
//! [`vars_router`] and [`CallLog`].

mod calls;
#[cfg(feature = "profile")]
mod profiles;
mod vars;

pub use self::calls::CallLog;
#[cfg(feature = "profile")]
pub use self::profiles::{pprof_router, write_allocator_metrics};
pub use self::vars::vars_router;
