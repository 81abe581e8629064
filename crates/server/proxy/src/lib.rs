//! The equivalent of etcd's gRPC proxy: serves a cluster's client API at another address.
//!
//! ```text
//!   clients ─► grpc ─► member list ─► ordering ─► merged keep-alives and watches ─► cache ─┐
//!           └► HTTP: health, metrics    cluster ◄─ remote client ◄─ namespace ◄─ leasing ◄─┘
//! ```
//!
//! The proxy limits only the time that it spends finding a reachable member. Calls have no other
//! deadline, because a long range read must not fail just because it goes through a proxy. Clients
//! cancel their own calls.
//!
//! # The path of a call
//!
//! 1. The `grpc` crate receives the call, and passes it through the middleware of the `layers`
//!    crate. The `client` crate forwards it to the cluster, with the caller's auth token.
//! 2. The cluster authorizes the caller, even if the response comes from the cache, or a new
//!    watcher joins a shared one. The exception is leasing (`--experimental-leasing-prefix`): the
//!    proxy serves the keys that it owns to anonymous callers from memory.
//! 3. All watchers of a range share one upstream watcher. Its events are encoded once, into a ring
//!    buffer that each stream reads at its own pace.
//!
//! # Invariants
//!
//! - The proxy has no identity of its own. Each call carries its caller's token, and the cluster
//!   authorizes it. So the proxy never presents a client certificate with a common name, which the
//!   cluster would treat as a user.
//! - The proxy stores nothing on disk.
//!
//! # Out of scope
//!
//! This crate does not parse the command line, and works the same whether the cluster runs etcdd or
//! etcd.
//!
//! # Where to start
//!
//! [`Config`], then [`start`].

mod call_log;
mod config;
mod leasing;
mod members;
mod monitoring;
mod ordering;
mod serve;
mod upstream;

pub use self::config::{Config, Error, ProxyRegistration};
pub use self::serve::start;
