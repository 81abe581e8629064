//! The v2 client's transport: sends each request over HTTP, and fails over between endpoints.

use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::{Method, StatusCode, Uri, header};
use tls::Connector;
use tls::http1::Connection;
use tokio::time::timeout;
use tower_service::Service;
use urls::EndpointTarget;

use crate::error::{Attempt, Error};
use crate::message::{RawRequest, RawResponse};

/// The connect timeout, unless another timeout is shorter. etcd's client uses the same value.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// The default limit on a response's size. It is large because a recursive listing can contain the
/// whole store, which a member holds in memory.
const RESPONSE_BYTES_MAX: usize = 1 << 30;

/// The settings of a [`Client`].
#[derive(Clone)]
#[non_exhaustive]
pub struct Options {
    /// The TLS settings. An `https` endpoint uses TLS even without them.
    pub tls: Option<tls::Settings>,
    /// The user name and password for Basic authentication.
    pub user: Option<(String, String)>,
    /// How long one endpoint may take to accept a connection, and then to send the response
    /// headers.
    pub header_timeout: Option<Duration>,
    /// How long a call may take across all endpoints. It does not apply to watches.
    pub total_timeout: Option<Duration>,
    /// The maximum size of a response body. The default is 1 GiB.
    pub response_bytes_max: usize,
    /// Called with each request as a `curl` command line, before it is sent.
    pub trace: Option<fn(&str)>,
}

impl Default for Options {
    /// Uses the same timeouts as `etcdctl`: 2 s for headers, and 5 s in total.
    fn default() -> Self {
        Self {
            tls: None,
            user: None,
            header_timeout: Some(Duration::from_secs(2)),
            total_timeout: Some(Duration::from_secs(5)),
            response_bytes_max: RESPONSE_BYTES_MAX,
            trace: None,
        }
    }
}

/// A v2 API client: a cluster's endpoints, and the settings for requests to them.
pub struct Client {
    endpoints: Vec<V2Endpoint>,
    /// The index of the endpoint that the next request tries first. It advances when an endpoint
    /// fails.
    preferred: AtomicUsize,
    connector: Connector,
    options: Options,
}

impl Client {
    /// Creates a client for `endpoints`, without connecting.
    ///
    /// # Errors
    ///
    /// Fails if `endpoints` is empty, if one of them is invalid, or if the TLS files cannot be
    /// used.
    pub fn new(endpoints: &[String], options: Options) -> Result<Self, Error> {
        let connector = Connector::new(&options.tls.clone().unwrap_or_default(), &[]);
        if options.tls.is_some() {
            connector.config().map_err(|error| Error::Invalid(error.to_string()))?;
        }
        let limits = [options.header_timeout, options.total_timeout].into_iter().flatten();
        let connector = connector.with_connect_timeout(limits.fold(CONNECT_TIMEOUT, Duration::min));
        let mut client =
            Self { endpoints: Vec::new(), preferred: AtomicUsize::new(0), connector, options };
        client.set_endpoints(endpoints)?;
        Ok(client)
    }

    /// Returns the endpoints as they were configured.
    #[must_use]
    pub fn endpoints(&self) -> Vec<&str> {
        self.endpoints.iter().map(|endpoint| endpoint.text.as_str()).collect()
    }

    /// Replaces the endpoints. The currently preferred endpoint stays preferred if it is in the new
    /// list.
    ///
    /// # Errors
    ///
    /// Fails if `endpoints` is empty or one of them is invalid. The client then keeps its current
    /// endpoints.
    pub fn set_endpoints(&mut self, endpoints: &[String]) -> Result<(), Error> {
        if endpoints.is_empty() {
            return Err(Error::NoEndpoints);
        }
        let parsed = endpoints.iter().map(|text| V2Endpoint::parse(text, &self.options));
        let parsed = parsed.collect::<Result<Vec<_>, _>>()?;
        let previous = self.endpoints.get(self.preferred.load(Ordering::Relaxed));
        let previous_position =
            previous.and_then(|previous| endpoints.iter().position(|text| *text == previous.text));
        self.preferred.store(previous_position.unwrap_or(0), Ordering::Relaxed);
        self.endpoints = parsed;
        Ok(())
    }

    /// Sends a request to the cluster. The returned response has a status below 500.
    pub(crate) async fn send(&self, request: &RawRequest) -> Result<RawResponse, Error> {
        if request.is_long_poll {
            self.send_with_failover(request).await
        } else {
            self.with_total_timeout(self.send_with_failover(request)).await
        }
    }

    /// Sends an unauthenticated GET to the member at `url`, which need not be one of this client's
    /// endpoints.
    pub(crate) async fn get_from_member(
        &self,
        url: &str,
        path: &str,
    ) -> Result<RawResponse, Error> {
        let endpoint = V2Endpoint::parse(url, &self.options)?;
        let request = RawRequest::new(Method::GET, path);
        let exchange = self.exchange(&endpoint, &request, None);
        self.with_total_timeout(async { exchange.await.map_err(Error::Unreachable) }).await
    }

    async fn with_total_timeout(
        &self,
        call: impl Future<Output = Result<RawResponse, Error>>,
    ) -> Result<RawResponse, Error> {
        with_optional_timeout(self.options.total_timeout, call)
            .await
            .ok_or(Error::DeadlineExceeded)?
    }

    async fn send_with_failover(&self, request: &RawRequest) -> Result<RawResponse, Error> {
        let first = self.preferred.load(Ordering::Relaxed);
        let count = self.endpoints.len();
        let mut attempts = Vec::new();
        for position in (first..count).chain(0..first) {
            let endpoint = &self.endpoints[position];
            if let Some(trace) = self.options.trace {
                trace(&request.as_curl(&endpoint.text));
            }
            let attempt = match self.exchange(endpoint, request, self.options.user.as_ref()).await {
                Ok(response) if response.status < 500 => {
                    self.preferred.store(position, Ordering::Relaxed);
                    return Ok(response);
                }
                Ok(response) => server_error(&endpoint.text, response.status),
                Err(attempt) => attempt,
            };
            self.preferred.store((position + 1) % count, Ordering::Relaxed);
            // Never retry a write that was sent. Even a 500 may only mean that the proposal timed
            // out, and it can still commit.
            if attempt.was_sent && request.method != Method::GET {
                return Err(Error::OutcomeUnknown(attempt));
            }
            attempts.push(attempt);
        }
        Err(Error::Unavailable(attempts))
    }

    /// Sends a request on a new connection, and reads the whole response.
    async fn exchange(
        &self,
        endpoint: &V2Endpoint,
        request: &RawRequest,
        user: Option<&(String, String)>,
    ) -> Result<RawResponse, Attempt> {
        let unsent_attempt =
            |message: String| Attempt { message, was_sent: false, is_unreachable: false };
        let sent_attempt =
            |message: String| Attempt { message, was_sent: true, is_unreachable: false };
        let connection_lost =
            |reason: String| sent_attempt(format!("client: endpoint {}: {reason}", endpoint.text));

        let message = endpoint
            .build_request(request, user)
            .map_err(|error| unsent_attempt(error.to_string()))?;
        let mut connector = self.connector.clone();
        if let Some(path) = &endpoint.socket {
            connector = connector.with_unix_socket(path);
        }
        let stream = connector.call(endpoint.uri.clone()).await;
        let stream = stream.map_err(|error| Attempt {
            is_unreachable: matches!(
                tls::ConnectError::of(&error).kind,
                tls::ConnectErrorKind::Dial(_)
            ),
            ..unsent_attempt(dial_error_message(&error))
        })?;
        let connection = Connection::over(stream).await;
        let mut connection = connection.map_err(|error| unsent_attempt(tls::innermost(&error)))?;
        let limit = self.options.header_timeout.filter(|_| !request.is_long_poll);
        let Some(response) = with_optional_timeout(limit, connection.send(message)).await else {
            return Err(sent_attempt(format!(
                "client: endpoint {} exceeded header timeout",
                endpoint.text
            )));
        };
        let (head, body) =
            response.map_err(|error| connection_lost(tls::innermost(&error)))?.into_parts();
        let bytes_max = self.options.response_bytes_max;
        let body = Limited::new(body, bytes_max).collect().await.map_err(|error| {
            if error.is::<LengthLimitError>() {
                connection_lost(format!("the answer is longer than {bytes_max} bytes"))
            } else {
                connection_lost(tls::innermost(&*error))
            }
        })?;
        let index = head.headers.get("x-etcd-index");
        let index = index.and_then(|value| value.to_str().ok()?.parse::<u64>().ok()).unwrap_or(0);
        Ok(RawResponse { status: head.status.as_u16(), index, body: body.to_bytes() })
    }
}

/// A parsed client URL of a member.
struct V2Endpoint {
    text: String,
    uri: Uri,
    socket: Option<String>,
    /// The path prefix under which a reverse proxy serves the member, without a trailing slash.
    prefix: String,
}

impl V2Endpoint {
    fn parse(text: &str, options: &Options) -> Result<Self, Error> {
        let invalid = |reason: &str| Error::Invalid(format!("invalid endpoint {text:?}: {reason}"));
        let target = EndpointTarget::parse(text, options.tls.is_some()).map_err(invalid)?;
        let uri = target.uri.parse::<Uri>().map_err(|error| invalid(&error.to_string()))?;
        // Reject a non-numeric port, because the connection would silently use the default port
        // instead.
        let address = uri.authority().map_or("", |authority| authority.as_str());
        if address.contains('@') || (uri.port().is_none() && Some(address) != uri.host()) {
            return Err(invalid("the address is not a host with a port"));
        }
        let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
        let path =
            rest.find('/').filter(|_| target.socket.is_none()).map_or("", |slash| &rest[slash..]);
        let prefix = path.trim_end_matches('/').to_owned();
        Ok(Self { text: text.to_owned(), uri, socket: target.socket, prefix })
    }

    fn build_request(
        &self,
        request: &RawRequest,
        user: Option<&(String, String)>,
    ) -> hyper::http::Result<hyper::Request<String>> {
        let mut http_request = hyper::Request::builder()
            .method(request.method.clone())
            .uri(format!("{}{}", self.prefix, request.path))
            .header(header::HOST, self.uri.authority().map_or("", |authority| authority.as_str()));
        if let Some((name, password)) = user {
            let encoded = STANDARD.encode(format!("{name}:{password}"));
            http_request = http_request.header(header::AUTHORIZATION, format!("Basic {encoded}"));
        }
        match &request.body {
            Some((content_type, content)) => {
                http_request.header(header::CONTENT_TYPE, *content_type).body(content.clone())
            }
            None => http_request.body(String::new()),
        }
    }
}

/// Runs `future`, and returns `None` if `limit` elapses first. With a limit of zero, the future is
/// never polled.
async fn with_optional_timeout<F: Future>(limit: Option<Duration>, future: F) -> Option<F::Output> {
    match limit {
        None => Some(future.await),
        Some(limit) if limit.is_zero() => None,
        Some(limit) => timeout(limit, future).await.ok(),
    }
}

/// Formats a connect error as Go does. If the connection is refused, Go's message includes the name
/// of the system call.
fn dial_error_message(error: &io::Error) -> String {
    let message = error.to_string();
    match message.rsplit_once(": ") {
        Some((dial, reason)) if error.kind() == ErrorKind::ConnectionRefused => {
            format!("{dial}: connect: {reason}")
        }
        _ => message,
    }
}

fn server_error(endpoint: &str, status: u16) -> Attempt {
    let message = if matches!(status, 500 | 503) {
        format!("client: etcd member {endpoint} has no leader")
    } else {
        let reason = StatusCode::from_u16(status).ok().and_then(|code| code.canonical_reason());
        let reason = reason.unwrap_or_default();
        format!("client: etcd member {endpoint} returns server error [{reason}]")
    };
    Attempt { message, was_sent: true, is_unreachable: false }
}
