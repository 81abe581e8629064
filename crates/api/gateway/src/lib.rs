//! The JSON gateway: serves etcd's API as HTTP requests with JSON bodies.
//!
//! ```text
//!   POST /v3/kv/range {"key":"YQ=="} ──► RangeRequest ──► grpc::Grpc ──► Services ─┐
//!                   {"count":"1", …} ◄─────────────────────────── RangeResponse ◄──┘
//! ```
//!
//! In a streaming call, each message is one line of the body, or one WebSocket message.
//!
//! # Invariants
//!
//! - As in etcd, each request is turned into a gRPC call. It therefore passes the same checks and
//!   limits as any other call, and appears in the same metrics and traces. The port does not need
//!   to serve gRPC for this.
//! - The JSON text of requests and responses also counts toward the connection's budget.
//! - A client certificate does not identify the user, unless [`Gateway::with_certificate_logins`]
//!   enables that.
//!
//! # Out of scope
//!
//! Sockets, permissions, and the meaning of requests.
//!
//! # Where to start
//!
//! [`Gateway`], then `calls.rs`.

mod calls;
mod deadline;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod http;
mod json;
mod large_range;
mod messages;
mod request;
mod websocket;

pub use self::http::{Gateway, error_response};
