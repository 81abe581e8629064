//! Logs each gRPC call that the proxy serves. Message bodies are omitted, because they contain
//! passwords, tokens and values.

use std::net::SocketAddr;

use axum::http::HeaderMap;
use services::{Code, Connection, Step, Trace, Tracer};
use tracing::field::display;
use tracing::info;

/// A tracer that logs one line when a call finishes.
pub(crate) struct CallLogger;

impl Tracer for CallLogger {
    fn begin(
        &self,
        method: &'static str,
        _: &HeaderMap,
        connection: &Connection,
    ) -> Option<Box<dyn Trace>> {
        Some(Box::new(LoggedCall { method, peer: connection.address }))
    }
}

struct LoggedCall {
    method: &'static str,
    peer: Option<SocketAddr>,
}

impl Trace for LoggedCall {
    fn step(&self, _: &Step) {}

    fn end(&self, code: Code) {
        let (service, method) = self.method.split_once('/').unwrap_or(("", self.method));
        let peer = self.peer.map(display);
        info!(
            "grpc.service" = service,
            "grpc.method" = method,
            "peer.address" = peer,
            "grpc.code" = ?code,
            "finished call"
        );
    }
}
