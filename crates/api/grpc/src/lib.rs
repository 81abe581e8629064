//! The gRPC front end: serves any [`ServiceCodegen`](services::ServiceCodegen) as etcd's gRPC API.
//!
//! ```text
//!   port ──► Grpc ──► metrics, traces ──► limits, decoding ──► Services
//!     ◄── frames ◄── encoding ◄── spliced answers ◄───────────────┘
//! ```
//!
//! # Invariants
//!
//! - Every error has the code and the text that etcd gives it, even if the gRPC library has created
//!   the error.
//! - What the requests and answers of one connection take is limited by its
//!   [`ConnectionBudget`](services::ConnectionBudget). A client that does not read only delays
//!   itself.
//! - A call reaches the implementation only when its message is complete. A client can delay the
//!   message for any time, so an earlier check of its permission could be outdated.
//!
//! # What it does not know
//!
//! Sockets, permissions, and the meaning of requests.
//!
//! # Where to start
//!
//! [`Grpc`], then `table.rs` and `dispatch.rs`.

mod calls;
mod codec;
mod compression;
mod dispatch;
mod errors;
mod frames;
mod gzip;
mod messages;
mod monitor;
mod slow;
mod table;
mod unary;

pub use self::calls::Grpc;
pub use self::messages::COUNTED_BYTES_MIN;
pub use self::unary::{GrpcBody, PREFIX_BYTES, buffer_with_prefix};
