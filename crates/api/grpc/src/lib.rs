//! The gRPC front end: serves any [`Services`](services::Services) as etcd's gRPC API.
//!
//! ```text
//!   port ──► Grpc ──► metrics, traces ──► limits, decoding ──► Services
//!     ◄── frames ◄── encoding ◄── responses ◄─────────────────────┘
//! ```
//!
//! # Invariants
//!
//! - Every error has the same status code and message as in etcd, even if it originates in tonic.
//! - The [`ConnectionBudget`](services::ConnectionBudget) of a connection limits the memory for its
//!   requests and responses. A client that stops reading delays only itself.
//! - A call reaches `Services` only after its whole request message has arrived. A client can delay
//!   the message indefinitely, so a permission check made earlier could be stale.
//!
//! # Out of scope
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
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod gzip;
mod messages;
mod monitor;
mod server;
mod slow;
mod table;
mod unary;

pub use self::calls::Grpc;
pub use self::messages::COUNTED_BYTES_MIN;
pub use self::unary::{GrpcBody, PREFIX_BYTES, buffer_with_prefix};
pub use server::serve;
