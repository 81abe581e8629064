//! The web console's front end: routes each request under `/console/` to a static asset or an API
//! call.

use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::http::{Method, Request, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use gateway::{Gateway, error_response};
use grpc::Grpc;
use port::{FrontEnd, JSON, not_found, redirect, text_response};
use serde::de::DeserializeOwned;
use services::{Caller, Connection, PayloadKind, Status, Unsent, async_trait};

use crate::guard::{RequestGuard, SECURITY_HEADERS};
use crate::json::ConsoleError;
use crate::source::{ConsoleSource, RequestLogin};
use crate::{cluster, health, info, keys, times};

/// The path of the console's page, and the prefix of all its other paths.
pub(crate) const ROOT: &str = "/console/";

/// The static assets: the path relative to [`ROOT`], the content type and the content.
const ASSETS: [(&str, &str, &[u8]); 3] = [
    ("", "text/html; charset=utf-8", include_bytes!("../assets/index.html")),
    ("console.css", "text/css; charset=utf-8", include_bytes!("../assets/console.css")),
    ("console.js", "text/javascript; charset=utf-8", include_bytes!("../assets/console.js")),
];

/// The maximum request size for the console's own API. A request contains up to a hundred keys, and
/// no values.
const REQUEST_BYTES_MAX: usize = 256 << 10;

/// The front end for the web console, which serves the paths under `/console/`.
pub struct Console {
    gateway: Gateway,
    source: Arc<ConsoleSource>,
    guard: RequestGuard,
}

#[async_trait]
impl FrontEnd for Console {
    fn serves_path(&self, path: &str) -> bool {
        path.starts_with(ROOT) || path == ROOT.trim_end_matches('/')
    }

    fn allows_other_origins(&self) -> bool {
        false
    }

    fn checks_origins(&self) -> bool {
        true
    }

    async fn serve(&self, connection: &Arc<Connection>, request: Request<Body>) -> Response {
        let mut response = self.route(connection, request).await;
        response.headers_mut().extend(SECURITY_HEADERS);
        response
    }
}

impl Console {
    /// Creates a member's console. `grpc` and `source` must refer to the same member. `hosts` lists
    /// the URLs or host names by which a browser may reach it without TLS, in addition to IP
    /// addresses.
    #[must_use]
    pub fn new(grpc: Grpc, source: ConsoleSource, hosts: &[String]) -> Self {
        Self::with_guard(grpc, source, RequestGuard::member(hosts))
    }

    pub(crate) fn with_guard(grpc: Grpc, source: ConsoleSource, guard: RequestGuard) -> Self {
        Self { gateway: Gateway::new(grpc), source: Arc::new(source), guard }
    }

    async fn route(&self, connection: &Arc<Connection>, request: Request<Body>) -> Response {
        let path = request.uri().path().strip_prefix(ROOT).map(str::to_owned);
        let call_name = path.as_deref().and_then(|path| path.strip_prefix("api/"));
        let mut guard_result = self.guard.check_host(&request, connection.is_secure);
        if guard_result.is_ok() && call_name.is_some() {
            guard_result = self.guard.check_call(&request);
        }
        if let Err(status) = guard_result {
            return error_response(&status);
        }
        let outcome = match (path.as_deref(), call_name) {
            (None, _) => return redirect(request, ROOT).await,
            (Some(path), None) => return serve_asset(path, request).await,
            (_, Some(name)) if name.starts_with("v3/") => {
                self.serve_etcd_call(name, connection, request).await
            }
            (_, Some(name)) => self.serve_console_call(name, connection, request).await,
        };
        outcome.unwrap_or_else(|ConsoleError(status)| error_response(&status))
    }

    /// Forwards a `v3/...` call to etcd's JSON gateway.
    async fn serve_etcd_call(
        &self,
        name: &str,
        connection: &Arc<Connection>,
        mut request: Request<Body>,
    ) -> Result<Response, ConsoleError> {
        *request.uri_mut() = format!("/{name}").parse::<Uri>().map_err(|_| unknown_call(name))?;
        Ok(self.gateway.call(connection, request).await)
    }

    async fn serve_console_call(
        &self,
        name: &str,
        connection: &Arc<Connection>,
        request: Request<Body>,
    ) -> Result<Response, ConsoleError> {
        let token = Caller::new(connection, request.headers()).token;
        // Reserve memory for the request from the connection's budget. The body's size is not known
        // yet, so reserve the maximum.
        let permit = connection.budget.for_a_message(REQUEST_BYTES_MAX).await?;
        let json = to_bytes(request.into_body(), REQUEST_BYTES_MAX).await.map_err(|error| {
            Status::invalid_argument(format!("console: cannot read the request: {error}"))
        })?;
        drop(permit);
        // Wait until the connection is below its limit on unsent response bytes.
        connection.budget.to_send(PayloadKind::Answer).await;
        let login = RequestLogin::new(&self.source, connection, token)?;
        let result = match name {
            "doctor" => health::doctor(&login).await?,
            "events" => cluster::events(&login).await?,
            "info" => info::info(&login, parse(&json)?).await?,
            "move-leader" => cluster::move_leader(&login, parse(&json)?).await?,
            "object" => keys::object(&login.client, parse(&json)?).await?,
            "ping" => info::ping(&login).await?,
            "quotas" => cluster::quotas(&login).await?,
            "sizes" => keys::sizes(&login.client, parse(&json)?).await?,
            "snapshot" => return cluster::snapshot(&login).await,
            "survey" => health::cluster_report(&login).await?,
            "times" => times::times(&login.client, parse(&json)?).await?,
            "top" => cluster::top(&login, parse(&json)?).await?,
            "tree" => keys::tree(&login.client, parse(&json)?).await?,
            "usage" => keys::usage(&login.client, parse(&json)?).await?,
            _ => return Err(unknown_call(name).into()),
        };
        let json = result.to_string();
        let unsent = Unsent::new(connection, PayloadKind::Answer, json.len());
        let body = Bytes::from_owner(BudgetedJson { text: json, _unsent: unsent });
        Ok(([(header::CONTENT_TYPE, JSON)], body).into_response())
    }
}

/// A response body that counts against its connection's memory budget until it is sent.
struct BudgetedJson {
    text: String,
    _unsent: Option<Unsent>,
}

impl AsRef<[u8]> for BudgetedJson {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

async fn serve_asset(path: &str, request: Request<Body>) -> Response {
    let Some((_, content_type, content)) = ASSETS.into_iter().find(|asset| asset.0 == path) else {
        return not_found(request).await;
    };
    if request.method() != Method::GET && request.method() != Method::HEAD {
        return text_response(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n".to_owned());
    }
    ([(header::CONTENT_TYPE, content_type)], content).into_response()
}

fn parse<T: DeserializeOwned>(text: &[u8]) -> Result<T, Status> {
    serde_json::from_slice(text)
        .map_err(|error| Status::invalid_argument(format!("console: invalid request: {error}")))
}

fn unknown_call(name: &str) -> Status {
    Status::not_found(format!("console: unknown call {name}"))
}
