//! A minimal gRPC client over plaintext HTTP/2, designed to use as little CPU time as possible.
//!
//! The load generator shares the machine with the servers, so its own CPU time limits what it can
//! measure. A regular client spends about 20 µs per request on a task, a dozen allocations and a
//! header map. This client avoids those costs:
//!
//! - A request's headers take seven bytes, or eight with an auth token, because they are indices
//!   into the server's HPACK table (RFC 7541).
//! - Messages are encoded in advance. See [`message`](crate::message).
//! - Responses are parsed in place, in the socket's read buffer.
//!
//! [`Connection`] is a sans-I/O state machine. It consumes received bytes, and produces events and
//! bytes to send.

mod connection;
mod frame;
mod header;

pub use connection::BenchError;
pub(crate) use connection::{CallFailure, Connection, Event, StreamId, Streams, framed};
pub(crate) use header::AuthToken;
