//! Reports single calls to tracers: the beginning, the requests, and the end of each.

mod requests;

use std::sync::Arc;
use std::time::SystemTime;

use axum::http::HeaderMap;
use proto::Method;
use tonic::Code;

pub use self::requests::Attribute;
use self::requests::Described;
use crate::caller::Connection;

/// Follows calls. Its methods, and those of its traces, must not block.
pub trait Tracer: Send + Sync {
    /// Begins the trace of a call; `None` if this call is not traced. `method` is the name of the
    /// service and of the method, such as `etcdserverpb.KV/Put`.
    fn begin(
        &self,
        method: &'static str,
        headers: &HeaderMap,
        connection: &Connection,
    ) -> Option<Box<dyn Trace>>;
}

/// The trace of one call.
pub trait Trace: Send + Sync {
    /// Reports a step that has just ended. A stream can have any number of them.
    fn step(&self, step: &Step);

    /// Reports the end of the call, once.
    fn end(&self, code: Code);
}

/// The work for one request about keys, leases or watchers.
#[derive(Debug)]
pub struct Step {
    /// The name of etcd's span for this work.
    pub name: &'static str,
    /// Facts about the request, with etcd's names. They contain keys, but no values.
    pub attributes: Vec<(&'static str, Attribute)>,
    /// When the work began.
    pub began: SystemTime,
}

/// All traces of a call. Usually there are none, and this allocates nothing.
#[derive(Clone, Default)]
pub(crate) struct Traces(Option<Arc<[Box<dyn Trace>]>>);

impl Traces {
    pub(crate) fn begin(
        tracers: &[Arc<dyn Tracer>],
        method: Method,
        headers: &HeaderMap,
        connection: &Connection,
    ) -> Self {
        let traces = tracers.iter();
        let traces =
            traces.filter_map(|tracer| tracer.begin(&method.path()[1..], headers, connection));
        let traces: Vec<_> = traces.collect();
        Self((!traces.is_empty()).then(|| traces.into()))
    }

    /// Begins the step for a request. It ends when the result is dropped. The box keeps the futures
    /// of calls small.
    pub(crate) fn step(
        &self,
        name: &'static str,
        request: &impl Described,
    ) -> Option<Box<OpenStep>> {
        self.0.is_some().then(|| {
            let step = Step { name, attributes: request.attributes(), began: SystemTime::now() };
            Box::new(OpenStep { traces: self.clone(), step })
        })
    }

    pub(crate) fn end(&self, code: Code) {
        self.all().iter().for_each(|trace| trace.end(code));
    }

    fn all(&self) -> &[Box<dyn Trace>] {
        self.0.as_deref().unwrap_or_default()
    }
}

/// A step in progress.
pub(crate) struct OpenStep {
    traces: Traces,
    step: Step,
}

impl Drop for OpenStep {
    fn drop(&mut self) {
        self.traces.all().iter().for_each(|trace| trace.step(&self.step));
    }
}
