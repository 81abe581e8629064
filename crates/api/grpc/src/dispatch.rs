//! Passes each call to its function of the contract, and frames the answer.

use std::sync::Arc;

use axum::body::HttpBody;
use axum::http::{Request, Response};
use bytes::Bytes;
use proto::Method;
use services::Caller;
use tonic::Status;

use crate::calls::{Routes, encoded};
use crate::table::with_methods;
use crate::unary::{self, Body};

/// One message in each direction, for methods that are called often.
macro_rules! often {
    ($routes:ident, $method:ident, $caller:ident, $request:ident, $service:ident, $call:ident) => {{
        let (request, _grant) = $routes.message($method, $caller, $request).await?;
        let answer = $routes.services.$service.$call($caller, request).await?;
        encoded(answer, &$caller.connection).await
    }};
}

/// The same for a range, whose records are not copied.
macro_rules! range {
    ($routes:ident, $method:ident, $caller:ident, $request:ident, $service:ident, $call:ident) => {{
        let (request, _grant) = $routes.message($method, $caller, $request).await?;
        unary::spliced_range($routes.services.$service.$call($caller, request).await?)
    }};
}

/// One message in each direction, for methods that are called seldom. The future is boxed, so that
/// it does not enlarge the future of frequent calls.
macro_rules! seldom {
    ($routes:ident, $method:ident, $caller:ident, $request:ident, $service:ident, $call:ident) => {
        Box::pin(async { often!($routes, $method, $caller, $request, $service, $call) }).await
    };
}

/// One message from the client, and a stream of messages to it.
macro_rules! stream {
    ($routes:ident, $method:ident, $caller:ident, $request:ident, $service:ident, $call:ident) => {{
        let (service, caller) = (Arc::clone(&$routes.services.$service), $caller.clone());
        let answer = move |request| async move { service.$call(&caller, request).await };
        $routes.stream($method, $caller, *$request, answer).await
    }};
}

/// A stream of messages in each direction.
macro_rules! talk {
    ($routes:ident, $method:ident, $caller:ident, $request:ident, $service:ident, $call:ident) => {{
        let (service, caller) = (Arc::clone(&$routes.services.$service), $caller.clone());
        let answer = move |requests| async move { service.$call(&caller, requests).await };
        $routes.talk($method, $caller, *$request, answer).await
    }};
}

/// The same for a stream of watchers, whose long responses are sent in pieces.
macro_rules! framed {
    ($routes:ident, $method:ident, $caller:ident, $request:ident, $service:ident, $call:ident) => {{
        let requests = $routes.watch_requests($method, $caller, *$request)?;
        let pieces = $routes.services.$service.$call($caller, requests).await?;
        Ok($routes.watch_response($method, $caller, pieces))
    }};
}

macro_rules! define_serve {
    ($($method:ident $how:ident $service:ident $call:ident;)*) => {
        impl Routes {
            /// Answers a call, in the way that the table names.
            pub(crate) async fn serve<B>(
                &self,
                method: Method,
                caller: &Caller,
                request: Box<Request<B>>,
            ) -> Result<Response<Body>, Status>
            where
                B: HttpBody<Data = Bytes> + Send + 'static,
                B::Error: Into<axum::BoxError>,
            {
                match method {
                    $(Method::$method => $how!(self, method, caller, request, $service, $call),)*
                }
            }
        }
    };
}

with_methods!(define_serve);
