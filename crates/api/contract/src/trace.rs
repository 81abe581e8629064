//! Hooks for tracing individual calls. A tracer is notified of the start of a call, of each request
//! that the call executes, and of its end.

use std::sync::Arc;
use std::time::SystemTime;

use http::HeaderMap;
use proto::Method;
use tonic::Code;

use crate::connection::Connection;

/// Creates traces for calls. Neither its methods nor those of its traces may block.
pub trait Tracer: Send + Sync {
    /// Starts the trace of a call, or returns `None` if the call is not traced. `method` is the
    /// full method name, such as `etcdserverpb.KV/Put`.
    fn begin(
        &self,
        method: &'static str,
        headers: &HeaderMap,
        connection: &Connection,
    ) -> Option<Box<dyn Trace>>;
}

/// The trace of one call.
pub trait Trace: Send + Sync {
    /// Reports a step that has just finished. A streaming call can have any number of steps.
    fn step(&self, step: &Step);

    /// Reports the end of the call. This is called exactly once.
    fn end(&self, code: Code);
}

/// A span within a call, which covers the execution of one KV, lease or watch request.
#[derive(Debug)]
#[non_exhaustive]
pub struct Step {
    /// The span name that etcd uses for this operation.
    pub name: &'static str,
    /// The span attributes, with etcd's names. They can contain keys, but never values.
    pub attributes: Vec<(&'static str, Attribute)>,
    /// When the step started.
    pub began: SystemTime,
}

impl Step {
    /// Creates a step that starts now.
    #[must_use]
    pub fn new(name: &'static str, attributes: Vec<(&'static str, Attribute)>) -> Self {
        Self { name, attributes, began: SystemTime::now() }
    }
}

/// The value of a span attribute. A tracer omits variants that it does not know.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Attribute {
    /// Whether an option is set.
    Flag(bool),
    /// A revision, an ID or a count.
    Number(i64),
    /// A key or a name. Invalid UTF-8 is converted lossily.
    Text(String),
}

/// The traces of one call, one for each tracer that accepted it. Usually there are none, in which
/// case nothing is allocated.
#[derive(Clone, Default)]
pub struct Traces(Option<Arc<[Box<dyn Trace>]>>);

impl Traces {
    /// Starts a trace for the call with each of `tracers`.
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

    /// Starts a step, which ends when the returned guard is dropped. Returns `None` if the call is
    /// not traced. The guard is boxed to keep the futures of calls small.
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

    /// Reports the end of the call to all traces. Call this only once.
    pub fn end(&self, code: Code) {
        self.all().iter().for_each(|trace| trace.end(code));
    }

    fn all(&self) -> &[Box<dyn Trace>] {
        self.0.as_deref().unwrap_or_default()
    }
}

/// A guard for a step in progress. Dropping it reports the step to the call's traces.
pub struct OpenStep {
    traces: Traces,
    step: Step,
}

impl Drop for OpenStep {
    fn drop(&mut self) {
        self.traces.all().iter().for_each(|trace| trace.step(&self.step));
    }
}
