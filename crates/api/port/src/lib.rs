//! The HTTP service on a client port. It routes each request to a front end, which implements one
//! client protocol such as gRPC or JSON.
//!
//! ```text
//!   request ──► Port ─┬─ a gRPC call of etcd's API ───────────────► GrpcFrontEnd
//!                     ├─ another gRPC call ───────────────────────► routers
//!                     └─ host and origin, redirects ──┬─ its path ► a FrontEnd
//!                                                     └───────────► routers, or 404
//! ```
//!
//! This crate also contains what the front ends share: their [`Options`], and helpers that build
//! responses in the format of Go's HTTP server.
//!
//! # Invariants
//!
//! - Every request that is not a gRPC call must first pass the checks of [`Access`].
//! - An unknown path gets the same response as in etcd: a gRPC status, or Go's 404 page.
//!
//! # Out of scope
//!
//! Sockets, which front ends exist, and which implementation of the API they serve.
//!
//! # Where to start
//!
//! [`Port`], then [`FrontEnd`].

mod access;
mod blocking;
mod draining;
mod grpc_go;
mod options;
mod redirect;
mod responses;
mod service;
mod status;
mod timeout;

pub use self::access::{Access, AllowList, authority, is_same_origin};
pub use self::blocking::offload_if_large;
pub use self::draining::drain_body;
pub use self::grpc_go::CODE_NAMES;
pub use self::options::{Hooks, MetricsLevel, Options};
pub use self::redirect::redirect;
pub use self::responses::{JSON, QueryString, TEXT, get_only, not_found, text_response};
pub use self::service::{FrontEnd, GrpcFrontEnd, NoGrpc, Port, ResponseFuture, ServedRequests};
pub use self::status::{reencode_status, status_response};
pub use self::timeout::parse_timeout;
