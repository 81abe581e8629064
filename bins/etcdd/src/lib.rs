//! The `etcdd` server binary. It passes its arguments and environment variables to
//! [`member::run_of`], unless the first argument is a subcommand: `gateway`, `grpc-proxy`, `init`,
//! `join`, `move` or `verify`.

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

// Linking the crate installs the allocator.
use allocator as _;

pub use entry::run;
