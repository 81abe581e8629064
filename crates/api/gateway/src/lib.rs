//! The JSON gateway: etcd's calls as HTTP requests whose messages are JSON.
//!
//! ```text
//!   POST /v3/kv/range {"key":"YQ=="} ──► RangeRequest ──► grpc::Grpc ──► Services ─┐
//!                   {"count":"1", …} ◄─────────────────────────── RangeResponse ◄──┘
//! ```
//!
//! Each message of a stream is a line, or a message of a websocket.
//!
//! # Invariants
//!
//! - As in etcd, a request becomes a gRPC call. So it passes the same checks and limits as all
//!   others, and appears in the same metrics and traces. The port need not offer gRPC for this.
//! - The text of a request and that of its answer take room in the connection's budget, too.
//! - A client's certificate never tells its user.
//!
//! # What it does not know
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
