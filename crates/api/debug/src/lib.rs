//! The `/debug` endpoints: process variables, recent calls and pprof profiles.
//!
//! Each group of endpoints is a router to add to a [`port::Port`]. The pprof endpoints require the
//! `profile` feature. Without it, the binary contains neither the `profile` crate nor its signal
//! handlers.
//!
//! # Invariants
//!
//! - The endpoints are unauthenticated, so they never show keys or any other client-supplied text.
//!
//! # Out of scope
//!
//! The application that the endpoints describe, including which of its arguments are passwords.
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
