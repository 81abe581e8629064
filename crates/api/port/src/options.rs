//! What the program that owns a port tells its front ends.

use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderMap;
use proto::Method;
use services::{Caller, Connection, Tracer};
use tokio::sync::watch;
use tonic::Status;

/// etcd's default of `--warning-unary-request-duration`.
const SLOW_REQUEST: Duration = Duration::from_millis(300);

/// The limits and observers that all front ends of a port share.
#[derive(Clone)]
#[non_exhaustive]
pub struct Options {
    /// The largest message that is accepted, in bytes.
    pub message_bytes_max: usize,
    /// Becomes true when the program stops. Websockets that wait for their request end then.
    pub stopping: watch::Receiver<bool>,
    /// Calls that take longer are logged.
    pub slow_request: Duration,
    /// Whether the timeout of a gRPC call is read into [`Caller::timeout`]. An implementation that
    /// does not use it saves that work.
    pub reads_timeouts: bool,
    /// Which figures about calls are collected.
    pub metrics: MetricsLevel,
    /// Each call is reported to these.
    pub tracers: Vec<Arc<dyn Tracer>>,
    /// What the implementation of the API knows or counts beside its calls.
    pub hooks: Arc<dyn Hooks>,
}

impl Options {
    /// Options with etcd's defaults, without tracers and hooks.
    #[must_use]
    pub fn new(message_bytes_max: usize, stopping: watch::Receiver<bool>) -> Self {
        Self {
            message_bytes_max,
            stopping,
            slow_request: SLOW_REQUEST,
            reads_timeouts: true,
            metrics: MetricsLevel::default(),
            tracers: Vec::new(),
            hooks: Arc::new(NoHooks),
        }
    }
}

/// Which figures are shown: `--metrics`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum MetricsLevel {
    /// All except those of [`Extensive`](Self::Extensive).
    #[default]
    Basic,
    /// Also how long calls take. That needs a histogram for each method.
    Extensive,
}

/// What an implementation of the API knows or counts beside its calls. No permission depends on
/// these methods, and they must not block.
pub trait Hooks: Send + Sync {
    /// Refuses a call before its message is read.
    ///
    /// # Errors
    ///
    /// When the implementation would refuse the call with any message.
    fn precheck(
        &self,
        _method: Method,
        _caller: &Caller,
        _headers: &HeaderMap,
    ) -> Result<(), Status> {
        Ok(())
    }

    /// Counts a message of a client.
    fn received(&self, _connection: &Connection, _bytes: usize) {}

    /// Counts a message for a client.
    fn sent(&self, _connection: &Connection, _bytes: usize) {}

    /// Whether the name in a client's certificate is its user at present.
    fn identifies_by_certificate(&self) -> bool {
        false
    }
}

struct NoHooks;

impl Hooks for NoHooks {}
