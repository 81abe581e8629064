//! Dispatches each gRPC call to its method of `Services`, and frames the response. There is one
//! macro for each kind of call, and `table.rs` assigns a macro to each method.
//!
//! All these macros take the same arguments: the [`Dispatcher`], the gRPC method, the caller, the
//! HTTP request, the [`RequestStats`] to fill in, the field of `Services`, and the function to call
//! on that field.

use std::sync::Arc;

use axum::http::Response;
use bytes::Bytes;
use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use prost::Message;
use proto::etcdserverpb::RangeRequest;
use proto::{Method, OwnMethod};
use services::{Caller, PayloadKind};
use tonic::Status;

use crate::calls::{Dispatcher, encode_response};
use crate::messages::IncomingRequest;
use crate::slow::{RequestStats, ResponseCount};
use crate::table::with_methods;
use crate::unary::{self, GrpcBody};

/// A response of any type: its encoded length, and a function that encodes it.
type UnencodedResponse = (usize, Box<dyn FnOnce() -> Result<Response<GrpcBody>, Status> + Send>);

/// A call to a `Services` method that has not been polled yet.
type ServiceFuture<'a> = BoxFuture<'a, Result<UnencodedResponse, Status>>;

/// Decodes a request, and calls its `Services` method.
type StartCallFn =
    for<'a> fn(&'a Dispatcher, Method, &'a Caller, Bytes) -> Result<ServiceFuture<'a>, Status>;

/// Reads and decodes a unary request, waits until the connection is below its limit on unsent
/// bytes, and calls the service. `$is_range` tests whether the request reads several keys, and
/// `$frame` builds the HTTP response. The request's memory stays reserved until then.
macro_rules! unary {
    (
        $dispatcher:ident, $method:ident, $caller:ident, $request:ident, $stats:ident,
        $service:ident, $call:ident, $is_range:expr, $response:ident => $frame:expr
    ) => {{
        let (message, _grant) = $dispatcher.read_request($caller, $request).await?;
        $stats.request = message.clone();
        let request = $dispatcher.decode($method, $caller, message)?;
        $stats.is_range = $is_range(&request);
        $caller.connection.budget.to_send($stats.payload_kind()).await;
        let $response = $dispatcher.services.$service.$call($caller, request).await?;
        $stats.count = $response.count();
        $frame
    }};
}

/// Serves a unary method on the hot path, without boxing.
macro_rules! unary_hot {
    (
        $dispatcher:ident, $method:ident, $caller:ident, $request:ident, $stats:ident,
        $service:ident, $call:ident
    ) => {
        unary!(
            $dispatcher, $method, $caller, $request, $stats, $service, $call, never,
            response => {
                let (bytes, connection) = (response.encoded_len(), &$caller.connection);
                encode_response(bytes, move || unary::response(&response), connection).await
            }
        )
    };
}

/// Serves `Range`, a unary method on the hot path whose records are sent without copying.
macro_rules! range {
    (
        $dispatcher:ident, $method:ident, $caller:ident, $request:ident, $stats:ident,
        $service:ident, $call:ident
    ) => {
        unary!(
            $dispatcher, $method, $caller, $request, $stats, $service, $call, has_end,
            response => unary::spliced_range(response)
        )
    };
}

/// Serves a unary method that is rarely called. These methods share one async function, at the cost
/// of a few allocations.
macro_rules! unary_cold {
    (
        $dispatcher:ident, $method:ident, $caller:ident, $request:ident, $stats:ident,
        $service:ident, $call:ident
    ) => {
        $dispatcher
            .serve_cold($method, $caller, $request, |dispatcher, method, caller, message| {
                let request = dispatcher.decode(method, caller, message)?;
                Ok(Box::pin(dispatcher.services.$service.$call(caller, request).map_ok(unencoded)))
            })
            .await
    };
}

/// Serves a server-streaming method.
macro_rules! server_stream {
    (
        $dispatcher:ident, $method:ident, $caller:ident, $request:ident, $stats:ident,
        $service:ident, $call:ident
    ) => {{
        let (service, caller) = (Arc::clone(&$dispatcher.services.$service), $caller.clone());
        let call = move |request| async move { service.$call(&caller, request).await };
        $dispatcher.serve_server_stream($method, $caller, $request, call).await
    }};
}

/// Serves a bidirectional streaming method.
macro_rules! bidi_stream {
    (
        $dispatcher:ident, $method:ident, $caller:ident, $request:ident, $stats:ident,
        $service:ident, $call:ident
    ) => {{
        let (service, caller) = (Arc::clone(&$dispatcher.services.$service), $caller.clone());
        let call = move |requests| async move { service.$call(&caller, requests).await };
        $dispatcher.serve_bidi_stream($method, $caller, $request, call).await
    }};
}

/// Serves `Watch`, a bidirectional streaming method whose large responses are sent in chunks.
macro_rules! watch_stream {
    (
        $dispatcher:ident, $method:ident, $caller:ident, $request:ident, $stats:ident,
        $service:ident, $call:ident
    ) => {{
        let requests = $dispatcher.watch_requests($method, $caller, $request)?;
        let chunks = $dispatcher.services.$service.$call($caller, requests).await?;
        Ok($dispatcher.watch_response($method, $caller, chunks))
    }};
}

/// Defines `Dispatcher::serve` from the method table.
macro_rules! define_serve {
    ($($method:ident $serve_macro:ident $service:ident $call:ident;)*) => {
        impl Dispatcher {
            /// Serves a call with the macro that the method table assigns to it.
            pub(crate) async fn serve(
                &self,
                method: Method,
                caller: &Caller,
                request: IncomingRequest,
                stats: &mut RequestStats,
            ) -> Result<Response<GrpcBody>, Status> {
                match method {
                    $(Method::$method => {
                        $serve_macro!(self, method, caller, request, stats, $service, $call)
                    })*
                }
            }
        }
    };
}

with_methods!(define_serve);

impl Dispatcher {
    /// Serves a call to one of etcdd's extension services. [`OwnMethod`] lists their methods, which
    /// are not in the method table. Their responses are at most about 1 MiB.
    pub(crate) async fn serve_own(
        &self,
        method: OwnMethod,
        caller: &Caller,
        request: IncomingRequest,
    ) -> Result<Response<GrpcBody>, Status> {
        let (message, _grant) = self.read_request(caller, request).await?;
        macro_rules! call {
            ($service:ident.$function:ident) => {{
                let response = self.services.$service.$function(caller, unary::decode(message)?);
                unary::response(&response.await?)
            }};
        }
        match method {
            OwnMethod::AutopilotBackupFacts => call!(autopilot.backup_facts),
            OwnMethod::AutopilotCertIssue => call!(autopilot.cert_issue),
            OwnMethod::AutopilotCertRevoke => call!(autopilot.cert_revoke),
            OwnMethod::AutopilotConfigure => call!(autopilot.autopilot_configure),
            OwnMethod::AutopilotDrain => call!(autopilot.member_drain),
            OwnMethod::AutopilotEvents => call!(autopilot.events),
            OwnMethod::AutopilotStatus => call!(autopilot.autopilot_status),
            OwnMethod::AutopilotTokenCreate => call!(autopilot.token_create),
            OwnMethod::AutopilotTokenRevoke => call!(autopilot.token_revoke),
            OwnMethod::CaStatus => call!(autopilot.ca_status),
            OwnMethod::CaRotate => call!(autopilot.ca_rotate),
            OwnMethod::ConfigGet => call!(autopilot.config_get),
            OwnMethod::ConfigPreviewGet => call!(autopilot.config_preview),
            OwnMethod::ConfigSet => call!(autopilot.config_set),
            OwnMethod::LimitsChange => call!(limits.limits_change),
            OwnMethod::HistoryCachedHash => call!(history.cached_hash),
            OwnMethod::HistoryTimes => call!(history.revision_times),
            OwnMethod::LimitsList => call!(limits.limits_list),
            OwnMethod::MigrateFinish => call!(migrate.migrate_finish),
            OwnMethod::MigrateHash => call!(migrate.migrate_hash),
            OwnMethod::MigrateReopen => call!(migrate.migrate_reopen),
            OwnMethod::MigrateStatus => call!(migrate.migrate_status),
            OwnMethod::RevocationRevoke => call!(autopilot.revoke_with_report),
            OwnMethod::UpgradeFinish => call!(upgrade.upgrade_finish),
            OwnMethod::UpgradeFormerHash => call!(upgrade.former_hash),
            OwnMethod::UpgradeStatus => call!(upgrade.upgrade_status),
        }
    }

    /// Serves a rarely called unary method. The future is boxed so that it does not enlarge the
    /// future of calls on the hot path.
    fn serve_cold<'a>(
        &'a self,
        method: Method,
        caller: &'a Caller,
        request: IncomingRequest,
        call: StartCallFn,
    ) -> BoxFuture<'a, Result<Response<GrpcBody>, Status>> {
        Box::pin(async move {
            let (message, _grant) = self.read_request(caller, request).await?;
            let future = call(self, method, caller, message)?;
            caller.connection.budget.to_send(PayloadKind::Answer).await;
            let (bytes, encode) = future.await?;
            encode_response(bytes, encode, &caller.connection).await
        })
    }
}

fn has_end(request: &RangeRequest) -> bool {
    !request.range_end.is_empty()
}

/// The `$is_range` test for requests other than `Range`.
fn never<T>(_: &T) -> bool {
    false
}

fn unencoded(response: impl Message + 'static) -> UnencodedResponse {
    (response.encoded_len(), Box::new(move || unary::response(&response)))
}
