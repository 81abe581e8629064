//! A gRPC client over plaintext HTTP/2 that uses as little CPU time as possible.
//!
//! The generator shares the machine with the servers, so its own CPU time limits what it can
//! measure. An ordinary client spends about 20 µs on a request, for a task, a dozen allocations and
//! a header map. This client avoids them:
//!
//! - The headers of a request have seven bytes, or eight with a user's token. They refer to headers
//!   of earlier requests that the server has stored (RFC 7541).
//! - The message is encoded in advance, see [`message`](crate::message).
//! - Responses are read in place, in the buffer that the socket has filled.
//!
//! [`Connection`] is a state machine without a socket and a clock. It receives bytes, and returns
//! events and bytes to send.

mod connection;
mod frame;
mod header;

pub use connection::BenchError;
pub(crate) use connection::{CallFailure, Connection, Event, StreamId, Streams, framed};
pub(crate) use header::AuthToken;
