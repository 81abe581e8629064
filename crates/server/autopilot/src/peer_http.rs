//! The HTTP client and server helpers that the autopilot uses on the peer port. Requests and
//! responses are JSON, and an error is encoded as a gRPC status code and a message.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::{Method, Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tls::http1::Connection;
use tls::{ConnectError, Connector};
use tokio::time::timeout;
use tonic::Status;
use urls::Url;

/// The ALPN protocol of an enrolment connection. A host that has no valid certificate opens such a
/// connection to request a certificate. It carries HTTP/1.1.
pub const ENROLMENT_ALPN: &[u8] = b"etcdd-join";

/// The endpoint that serves the peer CA's certificate and other public cluster information.
pub(crate) const CLUSTER_INFO_PATH: &str = "/authority";

/// The connect timeout for an enrolment connection. It allows for one lost packet.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for an enrolment request. It is long enough for a Raft proposal that has to wait for
/// an election.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The size limit for a response, which is enough for thousands of members.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The size limit for a request. It is small because unauthenticated clients can send requests. A
/// valid request contains little more than public keys, SANs and the ID of the cluster's history.
const REQUEST_BYTES_MAX: usize = 10 << 10;

/// The timeout for reading a request body, which fits into a few packets.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// An HTTP client for the peer port of one machine.
pub(crate) struct PeerHttpClient<'a> {
    pub(crate) connector: &'a Connector,
    pub(crate) url: &'a Url,
    /// The IP address to connect to, instead of resolving the URL's host.
    pub(crate) address: Option<IpAddr>,
    pub(crate) time_limit: Duration,
}

impl PeerHttpClient<'_> {
    /// Sends a GET request, or a PUT if there is a `body`. The outer error means that no response
    /// arrived, and the inner error is the peer's.
    ///
    /// Requests that change state use PUT, which a web page in a browser cannot send across
    /// origins.
    pub(crate) async fn send<T: DeserializeOwned>(
        &self,
        path: &str,
        body: Option<String>,
    ) -> Result<Result<T, Status>, ConnectError> {
        let Self { connector, url, address, time_limit } = *self;
        let exchange = async {
            let method = if body.is_some() { Method::PUT } else { Method::GET };
            let request = Request::builder().method(method).uri(path);
            let request =
                request.header(header::HOST, url.address()).body(body.unwrap_or_default())?;
            let stream = connector.connect_url(url, address).await?;
            let connection = Connection::over(TokioIo::new(stream)).await?;
            connection.exchange(request, RESPONSE_BYTES_MAX).await
        };
        let response = timeout(time_limit, exchange).await.map_err(|_| "timed out".to_owned())?;
        let response = response.map_err(|error| ConnectError::of(&*error))?;
        Ok(match serde_json::from_slice::<Result<T, (i32, String)>>(response.body()) {
            Ok(result) => result.map_err(|(code, message)| Status::new(code.into(), message)),
            Err(_) if response.status().is_success() => Err(Status::unimplemented(format!(
                "answers {path} in an unknown format; does it run an etcdd release before 0.1.5?"
            ))),
            Err(_) => {
                // The response is not in the expected format, so the peer does not serve this
                // endpoint.
                Err(Status::unimplemented(format!("answers {path} with {}", response.status())))
            }
        })
    }
}

pub(crate) fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("peer messages always serialize to JSON")
}

/// Reads a request body, and parses it as JSON.
pub(crate) async fn read_request<T: DeserializeOwned>(body: Body) -> Result<T, Status> {
    let bytes = timeout(BODY_TIMEOUT, to_bytes(body, REQUEST_BYTES_MAX)).await;
    let parsed = bytes.ok().and_then(|bytes| serde_json::from_slice(&bytes.ok()?).ok());
    parsed.ok_or_else(|| Status::invalid_argument("the request is malformed"))
}

pub(crate) fn json_response(result: Result<impl Serialize, Status>) -> (StatusCode, String) {
    let result = result.map_err(|status| (i32::from(status.code()), status.message().to_owned()));
    (if result.is_ok() { StatusCode::OK } else { StatusCode::CONFLICT }, to_json(&result))
}

/// Returns a connector for enrolment connections, which trusts the CAs in the `trusted` file.
/// Without a file, it accepts any server.
pub(crate) fn enrolment_connector(trusted: Option<&Path>) -> Connector {
    let trusts_any_server = trusted.is_none();
    let trusted = trusted.map(Path::to_owned);
    let settings = tls::Settings { trusted, trusts_any_server, ..tls::Settings::default() };
    Connector::new(&settings, &[ENROLMENT_ALPN])
        .with_connect_timeout(CONNECT_TIMEOUT)
        .with_peer_proxy()
}

pub(crate) fn enrolment_client<'a>(connector: &'a Connector, url: &'a Url) -> PeerHttpClient<'a> {
    PeerHttpClient { connector, url, address: None, time_limit: RESPONSE_TIMEOUT }
}
