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
//! - Each request that is not a gRPC call passes the checks of [`HttpAccessPolicy`] first.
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
mod grpc_go;
mod options;
mod redirect;
mod responses;
mod service;
mod status;
mod timeout;

pub use self::access::{AllowList, HttpAccessPolicy, authority, is_same_origin};
pub use self::blocking::offload_if_large;
pub use self::grpc_go::CODE_NAMES;
pub use self::options::{Hooks, MetricsLevel, Options};
pub use self::redirect::{drain_body, redirect};
pub use self::responses::{JSON, QueryString, TEXT, get_only, not_found, text_response};
pub use self::service::{FrontEnd, GrpcFrontEnd, NoGrpc, Port, ResponseFuture, ServedRequests};
pub use self::status::{reencode_status, status_response};
pub use self::timeout::parse_timeout;
