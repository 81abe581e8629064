//! Exports RPC traces to an OpenTelemetry collector, with the same spans and attributes as etcd.
//!
//! The OpenTelemetry SDK sends batches from its own thread. It drops spans when its queue is full,
//! so a slow collector never delays an RPC.

use axum::http::{HeaderMap, HeaderName};
use opentelemetry::propagation::{Extractor, TextMapPropagator};
use opentelemetry::trace::{Span, SpanBuilder, SpanKind, Status, TraceContextExt, TracerProvider};
use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::WithExportConfig;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{Sampler, SdkTracer, SdkTracerProvider, SpanData, SpanExporter};
use services::{Attribute, Code, Connection, Step, Trace, Tracer};
use tokio::task::spawn_blocking;
use tracing::warn;

use crate::TracingConfig;

/// Longer trace context headers are ignored, because each buffered span keeps a copy. The W3C Trace
/// Context standard requires support for only 512 bytes.
const HEADER_BYTES_MAX: usize = 1 << 10;

/// The gRPC codes that mark a server span as failed. All other codes are client errors.
const SERVER_ERRORS: [Code; 6] = [
    Code::Unknown,
    Code::DeadlineExceeded,
    Code::Unimplemented,
    Code::Internal,
    Code::Unavailable,
    Code::DataLoss,
];

/// Creates a span for each sampled RPC, and a child span for each of its steps.
#[derive(Clone)]
pub(super) struct OtlpTracer {
    provider: SdkTracerProvider,
    tracer: SdkTracer,
}

impl OtlpTracer {
    /// Starts the exporter, which connects lazily when it has spans to send. Must be called within
    /// a Tokio runtime.
    pub(super) fn start(
        config: &TracingConfig,
    ) -> Result<Self, opentelemetry_otlp::ExporterBuildError> {
        let exporter = opentelemetry_otlp::SpanExporter::builder().with_tonic();
        let scheme = if config.address.starts_with("unix://") { "" } else { "http://" };
        let exporter = exporter.with_endpoint(format!("{scheme}{}", config.address)).build();
        let mut resource = Resource::builder().with_service_name(config.service_name.clone());
        if !config.instance_id.is_empty() {
            let id = KeyValue::new("service.instance.id", config.instance_id.clone());
            resource = resource.with_attribute(id);
        }
        let ratio_sampler = Sampler::TraceIdRatioBased(f64::from(config.samples_per_million) / 1e6);
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(LoggingExporter(exporter?))
            .with_resource(resource.build())
            .with_sampler(Sampler::ParentBased(Box::new(ratio_sampler)))
            .build();
        Ok(Self { tracer: provider.tracer("etcdd"), provider })
    }

    /// Flushes the buffered spans. The SDK waits for at most five seconds.
    pub(super) async fn stop(self) {
        let stop = move || self.provider.shutdown().map_err(|error| error.to_string());
        if let Err(error) = spawn_blocking(stop).await.unwrap_or_else(|why| Err(why.to_string())) {
            warn!("error" = error, "failed to export the last traces");
        }
    }
}

impl Tracer for OtlpTracer {
    fn begin(
        &self,
        method: &'static str,
        headers: &HeaderMap,
        connection: &Connection,
    ) -> Option<Box<dyn Trace>> {
        let parent = TraceContextPropagator::new()
            .extract_with_context(&Context::new(), &HeaderExtractor(headers));
        let span = SpanBuilder::from_name(method).with_kind(SpanKind::Server);
        let mut span = span.start_with_context(&self.tracer, &parent);
        if !span.is_recording() {
            return None;
        }
        span.set_attribute(KeyValue::new("rpc.system.name", "grpc"));
        span.set_attribute(KeyValue::new("rpc.method", method));
        if let Some(address) = connection.address {
            span.set_attribute(KeyValue::new("client.address", address.ip().to_string()));
        }
        Some(Box::new(CallSpan { tracer: self.tracer.clone(), context: parent.with_span(span) }))
    }
}

struct CallSpan {
    tracer: SdkTracer,
    context: Context,
}

impl Trace for CallSpan {
    fn step(&self, step: &Step) {
        let attributes = step.attributes.iter().filter_map(|(name, value)| match value {
            Attribute::Flag(flag) => Some(KeyValue::new(*name, *flag)),
            Attribute::Number(number) => Some(KeyValue::new(*name, *number)),
            Attribute::Text(text) => Some(KeyValue::new(*name, text.clone())),
            _ => None,
        });
        let span = SpanBuilder::from_name(step.name).with_start_time(step.began);
        span.with_attributes(attributes).start_with_context(&self.tracer, &self.context).end();
    }

    fn end(&self, code: Code) {
        let span = self.context.span();
        span.set_attribute(KeyValue::new("rpc.response.status_code", canonical_name(code)));
        if SERVER_ERRORS.contains(&code) {
            span.set_status(Status::error(code.description()));
        }
        span.end();
    }
}

/// Returns the name of a status code in the gRPC specification, such as `NOT_FOUND`.
fn canonical_name(code: Code) -> String {
    let mut name = String::new();
    for letter in format!("{code:?}").chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_uppercase());
    }
    name
}

struct HeaderExtractor<'a>(&'a HeaderMap);

impl Extractor for HeaderExtractor<'_> {
    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).filter(|value| value.len() <= HEADER_BYTES_MAX)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(HeaderName::as_str).collect()
    }
}

/// Wraps the OTLP exporter to log batches that fail to export.
#[derive(Debug)]
struct LoggingExporter(opentelemetry_otlp::SpanExporter);

impl SpanExporter for LoggingExporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let spans = batch.len();
        self.0.export(batch).await.inspect_err(|error| {
            warn!("spans" = spans, "error" = %error, "failed to export traces");
        })
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.0.set_resource(resource);
    }
}
