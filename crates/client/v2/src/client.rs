//! Sends a request to one endpoint after another.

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
use urls::Target;

use crate::error::{Attempt, Error};
use crate::message::{Answer, Request};

/// The limit for connecting if no other timeout is shorter. etcd's client has the same.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// A recursive listing contains the whole store, which a member keeps in its memory.
const ANSWER_BYTES_MAX: usize = 1 << 30;

/// The settings of a [`Client`].
#[derive(Clone)]
#[non_exhaustive]
pub struct Options {
    /// The TLS files. An endpoint with the scheme `https` also uses TLS without them.
    pub tls: Option<tls::Settings>,
    /// The name and the password for Basic authentication.
    pub user: Option<(String, String)>,
    /// How long one endpoint may take to accept a connection, and then to start its answer.
    pub header_timeout: Option<Duration>,
    /// How long a call may take with all endpoints together. It does not limit a watch.
    pub total_timeout: Option<Duration>,
    /// The length from which an answer is an error. The default is 1 GiB.
    pub answer_bytes_max: usize,
    /// Receives each request as a command line of `curl`, before it is sent.
    pub trace: Option<fn(&str)>,
}

impl Default for Options {
    /// The timeouts are those of `etcdctl`: 2 s and 5 s.
    fn default() -> Self {
        Self {
            tls: None,
            user: None,
            header_timeout: Some(Duration::from_secs(2)),
            total_timeout: Some(Duration::from_secs(5)),
            answer_bytes_max: ANSWER_BYTES_MAX,
            trace: None,
        }
    }
}

/// The endpoints of a cluster, and the settings for requests to them.
pub struct Client {
    endpoints: Vec<Endpoint>,
    /// The position of the endpoint that the next request tries first.
    preferred: AtomicUsize,
    connector: Connector,
    options: Options,
}

impl Client {
    /// A client of these endpoints. It does not connect yet.
    ///
    /// # Errors
    ///
    /// If there is no endpoint, if one is invalid, or if the TLS files cannot be used.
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

    /// The endpoints, as they were given.
    #[must_use]
    pub fn endpoints(&self) -> Vec<&str> {
        self.endpoints.iter().map(|endpoint| endpoint.text.as_str()).collect()
    }

    /// Replaces the endpoints. The one that answered last stays the first choice if it is listed.
    ///
    /// # Errors
    ///
    /// If there is no endpoint, or if one is invalid. The client then keeps its endpoints.
    pub fn set_endpoints(&mut self, endpoints: &[String]) -> Result<(), Error> {
        if endpoints.is_empty() {
            return Err(Error::NoEndpoints);
        }
        let parsed = endpoints.iter().map(|text| Endpoint::parse(text, &self.options));
        let parsed = parsed.collect::<Result<Vec<_>, _>>()?;
        let last = self.endpoints.get(self.preferred.load(Ordering::Relaxed));
        let kept = last.and_then(|last| endpoints.iter().position(|text| *text == last.text));
        self.preferred.store(kept.unwrap_or(0), Ordering::Relaxed);
        self.endpoints = parsed;
        Ok(())
    }

    /// Sends a request to the cluster. The answer's status is below 500.
    pub(crate) async fn send(&self, request: &Request) -> Result<Answer, Error> {
        if request.is_long_poll {
            self.fail_over(request).await
        } else {
            self.in_time(self.fail_over(request)).await
        }
    }

    /// Reads a public page of one member, which need not be an endpoint of this client.
    pub(crate) async fn page(&self, url: &str, path: &str) -> Result<Answer, Error> {
        let endpoint = Endpoint::parse(url, &self.options)?;
        let request = Request::new(Method::GET, path);
        let exchange = self.exchange(&endpoint, &request, None);
        self.in_time(async { exchange.await.map_err(Error::Unreachable) }).await
    }

    async fn in_time(
        &self,
        call: impl Future<Output = Result<Answer, Error>>,
    ) -> Result<Answer, Error> {
        within(self.options.total_timeout, call).await.ok_or(Error::DeadlineExceeded)?
    }

    async fn fail_over(&self, request: &Request) -> Result<Answer, Error> {
        let (first, count) = (self.preferred.load(Ordering::Relaxed), self.endpoints.len());
        let mut attempts = Vec::new();
        for position in (first..count).chain(0..first) {
            let endpoint = &self.endpoints[position];
            if let Some(trace) = self.options.trace {
                trace(&request.as_curl(&endpoint.text));
            }
            let attempt = match self.exchange(endpoint, request, self.options.user.as_ref()).await {
                Ok(answer) if answer.status < 500 => {
                    self.preferred.store(position, Ordering::Relaxed);
                    return Ok(answer);
                }
                Ok(answer) => server_error(&endpoint.text, answer.status),
                Err(attempt) => attempt,
            };
            self.preferred.store((position + 1) % count, Ordering::Relaxed);
            // A member also answers with 500 if a proposal times out, which can still be committed.
            if attempt.was_sent && request.method != Method::GET {
                return Err(Error::OutcomeUnknown(attempt));
            }
            attempts.push(attempt);
        }
        Err(Error::Unavailable(attempts))
    }

    /// Sends a request on a new connection, and reads the whole answer.
    async fn exchange(
        &self,
        endpoint: &Endpoint,
        request: &Request,
        user: Option<&(String, String)>,
    ) -> Result<Answer, Attempt> {
        let unsent = |message: String| Attempt { message, was_sent: false, is_unreachable: false };
        let sent = |message: String| Attempt { message, was_sent: true, is_unreachable: false };
        let lost = |why: String| sent(format!("client: endpoint {}: {why}", endpoint.text));

        let message = endpoint.message(request, user).map_err(|error| unsent(error.to_string()))?;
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
            ..unsent(dial_words(&error))
        })?;
        let connection = Connection::over(stream).await;
        let mut connection = connection.map_err(|error| unsent(tls::innermost(&error)))?;
        let limit = self.options.header_timeout.filter(|_| !request.is_long_poll);
        let Some(response) = within(limit, connection.send(message)).await else {
            return Err(sent(format!(
                "client: endpoint {} exceeded header timeout",
                endpoint.text
            )));
        };
        let (head, body) = response.map_err(|error| lost(tls::innermost(&error)))?.into_parts();
        let bytes_max = self.options.answer_bytes_max;
        let body = Limited::new(body, bytes_max).collect().await.map_err(|error| {
            if error.is::<LengthLimitError>() {
                lost(format!("the answer is longer than {bytes_max} bytes"))
            } else {
                lost(tls::innermost(&*error))
            }
        })?;
        let index = head.headers.get("x-etcd-index");
        let index = index.and_then(|value| value.to_str().ok()?.parse::<u64>().ok()).unwrap_or(0);
        Ok(Answer { status: head.status.as_u16(), index, body: body.to_bytes() })
    }
}

/// Where a member serves clients.
struct Endpoint {
    text: String,
    uri: Uri,
    socket: Option<String>,
    /// The path below which a reverse proxy serves the member, without a slash at the end.
    prefix: String,
}

impl Endpoint {
    fn parse(text: &str, options: &Options) -> Result<Self, Error> {
        let invalid = |why: &str| Error::Invalid(format!("invalid endpoint {text:?}: {why}"));
        let target = Target::parse(text, options.tls.is_some()).map_err(invalid)?;
        let uri = target.uri.parse::<Uri>().map_err(|error| invalid(&error.to_string()))?;
        // A connection would go to the default port instead of one that is not a number.
        let address = uri.authority().map_or("", |authority| authority.as_str());
        if address.contains('@') || (uri.port().is_none() && Some(address) != uri.host()) {
            return Err(invalid("the address is not a host with a port"));
        }
        let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
        let path = rest.find('/').filter(|_| target.socket.is_none()).map_or("", |at| &rest[at..]);
        let prefix = path.trim_end_matches('/').to_owned();
        Ok(Self { text: text.to_owned(), uri, socket: target.socket, prefix })
    }

    fn message(
        &self,
        request: &Request,
        user: Option<&(String, String)>,
    ) -> hyper::http::Result<hyper::Request<String>> {
        let mut message = hyper::Request::builder()
            .method(request.method.clone())
            .uri(format!("{}{}", self.prefix, request.path))
            .header(header::HOST, self.uri.authority().map_or("", |authority| authority.as_str()));
        if let Some((name, password)) = user {
            let encoded = STANDARD.encode(format!("{name}:{password}"));
            message = message.header(header::AUTHORIZATION, format!("Basic {encoded}"));
        }
        match &request.body {
            Some((kind, content)) => {
                message.header(header::CONTENT_TYPE, *kind).body(content.clone())
            }
            None => message.body(String::new()),
        }
    }
}

/// The output of a future, or `None` if the limit is over first. With a limit of zero, the future
/// does not start.
async fn within<F: Future>(limit: Option<Duration>, future: F) -> Option<F::Output> {
    match limit {
        None => Some(future.await),
        Some(limit) if limit.is_zero() => None,
        Some(limit) => timeout(limit, future).await.ok(),
    }
}

/// Why a connection could not be opened. Go names the system call if the port is closed.
fn dial_words(error: &io::Error) -> String {
    let words = error.to_string();
    match words.rsplit_once(": ") {
        Some((dial, why)) if error.kind() == ErrorKind::ConnectionRefused => {
            format!("{dial}: connect: {why}")
        }
        _ => words,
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
