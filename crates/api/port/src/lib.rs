//! The HTTP service of a client port, to which front ends are added.
//!
//! ```text
//!   request ──► Port ─┬─ a gRPC call of etcd's API ───────────────► Calls
//!                     ├─ another gRPC call ───────────────────────► routers
//!                     └─ host check, CORS, redirects ─┬─ its path ► a FrontEnd
//!                                                     └───────────► routers, or 404
//! ```
//!
//! This crate also has what front ends share: their [`Options`], and pages in the form of Go's HTTP
//! server.
//!
//! # Invariants
//!
//! - Each request that is not a gRPC call passes the checks of [`Access`] first.
//! - A path that nothing answers gets etcd's answer: a gRPC status, or Go's page.
//!
//! # What it does not know
//!
//! Sockets, which front ends exist, and which implementation of the API they serve.
//!
//! # Where to start
//!
//! [`Port`], then [`FrontEnd`].

mod access;
mod blocking;
mod options;
mod pages;
mod redirect;
mod service;
mod status;
mod timeout;
mod words;

pub use self::access::{Access, Allowed, authority, is_same_origin};
pub use self::blocking::on_suitable_thread;
pub use self::options::{Hooks, MetricsLevel, Options};
pub use self::pages::{JSON, Query, TEXT, failure, not_found, page};
pub use self::redirect::{redirect, skip_body};
pub use self::service::{Answering, Calls, FrontEnd, NoCalls, Port, ServedRequests};
pub use self::status::{reencode_status, status_response};
pub use self::timeout::timeout_of;
pub use self::words::CODES;
