//! The settings and hooks that a server or proxy passes to the front ends of a client port. A front
//! end implements one client protocol, such as gRPC or JSON.

use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderMap;
use proto::Method;
use services::{Caller, Connection, Tracer};
use tokio::sync::watch;
use tonic::Status;

/// etcd's default for `--warning-unary-request-duration`.
const SLOW_REQUEST_THRESHOLD: Duration = Duration::from_millis(300);

/// The limits and observers that all front ends of a port share.
#[derive(Clone)]
#[non_exhaustive]
pub struct Options {
    /// The largest message that is accepted, in bytes.
    pub message_bytes_max: usize,
    /// Becomes true when the server shuts down. WebSockets that are still waiting for their request
    /// are then closed.
    pub stopping: watch::Receiver<bool>,
    /// Calls that take longer than this are logged.
    pub slow_request: Duration,
    /// Whether to parse the `grpc-timeout` header into [`Caller::timeout`]. An implementation that
    /// ignores the timeout can turn this off to save the work.
    pub reads_timeouts: bool,
    /// Which call metrics are collected.
    pub metrics: MetricsLevel,
    /// The tracers to which every call is reported.
    pub tracers: Vec<Arc<dyn Tracer>>,
    /// Callbacks into the API implementation, for early checks and traffic accounting.
    pub hooks: Arc<dyn Hooks>,
}

impl Options {
    /// Creates options with etcd's defaults, and without tracers or hooks.
    #[must_use]
    pub fn new(message_bytes_max: usize, stopping: watch::Receiver<bool>) -> Self {
        Self {
            message_bytes_max,
            stopping,
            slow_request: SLOW_REQUEST_THRESHOLD,
            reads_timeouts: true,
            metrics: MetricsLevel::default(),
            tracers: Vec::new(),
            hooks: Arc::new(NoHooks),
        }
    }
}

/// Which metrics are exported (`--metrics`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum MetricsLevel {
    /// All metrics except those that [`Extensive`](Self::Extensive) adds.
    #[default]
    Basic,
    /// Adds call latencies, which need one histogram per method.
    Extensive,
}

/// Callbacks from the front ends into the API implementation, for early checks and traffic
/// accounting. Access control never depends on these methods, and they must not block.
pub trait Hooks: Send + Sync {
    /// Gives the implementation a chance to reject a call before its message is read.
    ///
    /// # Errors
    ///
    /// Returns an error if the implementation would reject the call regardless of its message.
    fn precheck(
        &self,
        _method: Method,
        _caller: &Caller,
        _headers: &HeaderMap,
    ) -> Result<(), Status> {
        Ok(())
    }

    /// Records a message received from a client.
    fn received(&self, _connection: &Connection, _bytes: usize) {}

    /// Records a message sent to a client.
    fn sent(&self, _connection: &Connection, _bytes: usize) {}

    /// Returns whether the common name in a client certificate currently identifies the user.
    fn identifies_by_certificate(&self) -> bool {
        false
    }
}

struct NoHooks;

impl Hooks for NoHooks {}
