//! Reports single calls to tracers: the beginning, the requests, and the end of each.

use std::sync::Arc;
use std::time::SystemTime;

use http::HeaderMap;
use proto::Method;
use tonic::Code;

use crate::connection::Connection;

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
#[non_exhaustive]
pub struct Step {
    /// The name of etcd's span for this work.
    pub name: &'static str,
    /// Facts about the request, with etcd's names. They contain keys, but no values.
    pub attributes: Vec<(&'static str, Attribute)>,
    /// When the work began.
    pub began: SystemTime,
}

impl Step {
    /// A step that begins at the time of this call.
    #[must_use]
    pub fn new(name: &'static str, attributes: Vec<(&'static str, Attribute)>) -> Self {
        Self { name, attributes, began: SystemTime::now() }
    }
}

/// A fact about a request. A tracer leaves out the kinds that it does not know.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Attribute {
    /// Whether an option is set.
    Flag(bool),
    /// A revision, an id or a count.
    Number(i64),
    /// A key or a name. Bytes that are not UTF-8 are replaced.
    Text(String),
}

/// All traces of a call. Usually there are none, and this allocates nothing.
#[derive(Clone, Default)]
pub struct Traces(Option<Arc<[Box<dyn Trace>]>>);

impl Traces {
    /// Begins the traces of a call.
    #[must_use]
    pub fn begin(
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
    pub fn step(
        &self,
        name: &'static str,
        attributes: impl FnOnce() -> Vec<(&'static str, Attribute)>,
    ) -> Option<Box<OpenStep>> {
        self.0.is_some().then(|| {
            let step = Step::new(name, attributes());
            Box::new(OpenStep { traces: self.clone(), step })
        })
    }

    /// Reports the end of the call, once.
    pub fn end(&self, code: Code) {
        self.all().iter().for_each(|trace| trace.end(code));
    }

    fn all(&self) -> &[Box<dyn Trace>] {
        self.0.as_deref().unwrap_or_default()
    }
}

/// A step in progress.
pub struct OpenStep {
    traces: Traces,
    step: Step,
}

impl Drop for OpenStep {
    fn drop(&mut self) {
        self.traces.all().iter().for_each(|trace| trace.step(&self.step));
    }
}
