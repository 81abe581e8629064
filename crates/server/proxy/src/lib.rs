//! etcd's gRPC proxy: serves the client API of a cluster at another address.
//!
//! ```text
//!   clients ─► grpc ─► member list ─► ordering ─► merged keep-alives and watches ─► cache ─┐
//!           └► pages: health, metrics   cluster ◄─ remote client ◄─ namespace ◄─ leasing ◄─┘
//! ```
//!
//! The proxy limits only the time in which it looks for a member, because a long range must not
//! fail for passing a proxy. A client cancels its own call.
//!
//! # The path of a call
//!
//! 1. `grpc` serves the `layers`, which call the cluster through `client`. Each call carries its
//!    caller's token.
//! 2. The cluster authorizes the caller, even for a cache hit or a new shared watcher. With a
//!    leasing prefix, anonymous callers read owned keys from memory.
//! 3. The watchers of a range share one upstream watcher. Its events are encoded once, into a ring
//!    that each stream reads at its own pace.
//!
//! # Invariants
//!
//! - The proxy has no user. Each call carries the token of its caller, and the cluster decides. So
//!   the proxy never presents a client certificate that has a common name.
//! - It stores nothing on disk.
//!
//! # What it does not know
//!
//! Flags, and whether the cluster runs etcdd or etcd.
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
