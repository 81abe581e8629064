//! Starts the optional profiling endpoints and tracers.

#[cfg(feature = "distributed-tracing")]
mod spans;

use std::sync::Arc;

use axum::Router;
use futures_util::future::BoxFuture;
use services::Tracer;
use tracing::info;

use crate::{BadConfig, DiagnosticsConfig, TracingConfig};

/// Creates the future that exports the buffered spans to the collector.
type FlushSpans = Box<dyn FnOnce() -> BoxFuture<'static, ()> + Send + Sync>;

/// The debug endpoints and the tracers of a member.
#[derive(Default)]
pub(crate) struct MemberDiagnostics {
    pub(crate) routes: Router,
    pub(crate) tracers: Vec<Arc<dyn Tracer>>,
    flush: Option<FlushSpans>,
}

impl MemberDiagnostics {
    /// Starts the configured diagnostics. Must be called before the engine is opened, so that heap
    /// profiles include its memory.
    pub(crate) fn start(config: &DiagnosticsConfig) -> Result<Self, BadConfig> {
        let mut diagnostics = Self::default();
        #[cfg(feature = "profile")]
        if config.profiles {
            profile::enable_heap_sampling();
            diagnostics.routes = debug::pprof_router(&config::secrets::command_line());
            info!("path" = "/debug/pprof", "pprof is enabled");
        }
        #[cfg(feature = "front-debug")]
        if config.call_log {
            let log = debug::CallLog::default();
            diagnostics.routes = diagnostics.routes.merge(log.router());
            diagnostics.tracers.push(Arc::new(log));
        }
        if let Some(tracing) = &config.tracing {
            let (tracer, flush) =
                distributed_tracer(tracing).map_err(|why| BadConfig::Tracing(why.to_string()))?;
            diagnostics.tracers.push(tracer);
            diagnostics.flush = Some(flush);
            info!("distributed tracing setup enabled");
        }
        Ok(diagnostics)
    }

    /// Exports the spans that are still buffered.
    pub(crate) async fn stop(self) {
        if let Some(flush) = self.flush {
            flush().await;
        }
    }
}

/// Why distributed tracing cannot start.
#[derive(Debug, thiserror::Error)]
enum TracingError {
    #[cfg(feature = "distributed-tracing")]
    #[error(transparent)]
    Exporter(#[from] opentelemetry_otlp::ExporterBuildError),
    #[cfg(not(feature = "distributed-tracing"))]
    #[error("it is not compiled in: build with the feature distributed-tracing")]
    NotCompiledIn,
}

#[cfg(feature = "distributed-tracing")]
fn distributed_tracer(
    config: &TracingConfig,
) -> Result<(Arc<dyn Tracer>, FlushSpans), TracingError> {
    let tracer = spans::OtlpTracer::start(config)?;
    Ok((Arc::new(tracer.clone()), Box::new(|| Box::pin(tracer.stop()))))
}

#[cfg(not(feature = "distributed-tracing"))]
fn distributed_tracer(_: &TracingConfig) -> Result<(Arc<dyn Tracer>, FlushSpans), TracingError> {
    Err(TracingError::NotCompiledIn)
}
