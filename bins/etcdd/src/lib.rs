//! The server program. It passes its arguments and environment variables to [`member::run_of`],
//! unless the first argument is the command `gateway`, `grpc-proxy`, `init` or `join`.

mod allocator;
#[cfg(any(feature = "gateway", feature = "grpc-proxy"))]
mod command;
#[cfg(any(feature = "gateway", feature = "grpc-proxy"))]
mod discovery;
mod entry;
#[cfg(feature = "gateway")]
mod gateway;
#[cfg(feature = "grpc-proxy")]
mod grpc_proxy;
#[cfg(feature = "init")]
mod setup;

pub use entry::run;
