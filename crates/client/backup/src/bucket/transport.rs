//! The HTTP transport with which `object_store` reaches a backup bucket. It uses the same TLS stack
//! as all other connections, and decides which failures are retried.
//!
//! Using `reqwest` would add a second HTTP client, with different rules for certificates.

use std::error::Error as StdError;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use std::{io, iter};

use async_trait::async_trait;
use bytes::Bytes;
use http::uri::Scheme;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use tls::http1::Connection;
use tls::{Connector, Stream};
use tokio::time::timeout;
use tower_service::Service;
use url::{Position, Url};

use crate::store::MANIFEST_BYTES_MAX;

/// The connect timeout, which is long enough for three retransmissions.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for one attempt. It is enough to transfer an 8 MiB chunk at 70 kB/s.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(120);
/// The limit on connection attempts to a server that has never been reached, so that a wrong
/// address fails quickly.
const INITIAL_CONNECTS_MAX: usize = 3;
/// The S3 error codes that are transient, although their HTTP status suggests otherwise.
const RETRYABLE_CODES: [&str; 3] =
    ["ConditionalRequestConflict", "OperationAborted", "RequestTimeout"];

/// Creates the HTTP clients for a bucket and for its credential provider. They do not follow
/// redirects.
#[derive(Clone, Debug)]
pub(super) struct BucketTransport {
    pub(super) connector: Connector,
    pub(super) proxies: Arc<Matcher>,
}

impl HttpConnector for BucketTransport {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        // `object_store` sets a shorter timeout for a cloud metadata service, because most hosts do
        // not have one.
        let connect_timeout = options.get_config_value(&ClientConfigKey::ConnectTimeout);
        let connect_timeout = connect_timeout.and_then(|text| go::parse_duration(&text).ok());
        let connector =
            self.connector.clone().with_connect_timeout(connect_timeout.unwrap_or(CONNECT_TIMEOUT));
        let allows_http = options.get_config_value(&ClientConfigKey::AllowHttp);
        Ok(HttpClient::new(BucketHttpClient {
            transport: Self { connector, ..self.clone() },
            allows_http: allows_http.is_some_and(|text| text == "true"),
            has_connected: AtomicBool::new(false),
            failed_connections: AtomicUsize::new(0),
        }))
    }
}

/// A failed HTTP request. It contains neither the URL nor the full response, because both can
/// contain credentials.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(super) struct HttpFailure {
    /// The HTTP status, if the server responded.
    pub(super) status: Option<StatusCode>,
    /// The code in the server's error document, or an empty string.
    pub(super) code: String,
    message: String,
}

impl HttpFailure {
    pub(super) fn find_in<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a Self> {
        iter::successors(Some(error), |&error| error.source()).find_map(|it| it.downcast_ref())
    }
}

/// The error kind that makes `object_store` retry. All requests of this crate are safe to retry.
const RETRYABLE: HttpErrorKind = HttpErrorKind::Request;
/// An error kind that `object_store` does not retry.
const FATAL: HttpErrorKind = HttpErrorKind::Unknown;

fn failure(kind: HttpErrorKind, message: String) -> HttpError {
    HttpError::new(kind, HttpFailure { status: None, code: String::new(), message })
}

/// The HTTP client for one service: the bucket, or its credential provider.
#[derive(Debug)]
struct BucketHttpClient {
    transport: BucketTransport,
    allows_http: bool,
    has_connected: AtomicBool,
    failed_connections: AtomicUsize,
}

#[async_trait]
impl HttpService for BucketHttpClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let url = head.uri.clone();
        let mut request = Request::from_parts(head, body.collect().await?.to_bytes());
        if url.scheme() != Some(&Scheme::HTTPS) && !self.allows_http && !is_loopback(&url) {
            return Err(failure(FATAL, format!("the URL of {} must use https", host(&url))));
        }
        add_http1_headers(&mut request).map_err(|error| failure(FATAL, error.to_string()))?;
        let response = timeout(ATTEMPT_TIMEOUT, async {
            let stream =
                self.open_stream(&url).await.map_err(|error| self.connect_error(&error))?;
            self.has_connected.store(true, Ordering::Relaxed);
            send_request(stream, request)
                .await
                .map_err(|it| failure(RETRYABLE, tls::innermost(&*it)))
        });
        let timed_out = |_| failure(RETRYABLE, format!("no answer within {ATTEMPT_TIMEOUT:?}"));
        let response = response.await.map_err(timed_out)??;
        check_response(&url, &response)?;
        Ok(response.map(Into::into))
    }
}

impl BucketHttpClient {
    /// Connects to the URL's host, through a proxy tunnel if one is configured for the URL.
    async fn open_stream(&self, url: &Uri) -> io::Result<TokioIo<Box<dyn Stream>>> {
        let BucketTransport { connector, proxies } = &self.transport;
        let Some(proxy) = proxies.intercept(url) else {
            return connector.clone().call(url.clone()).await;
        };
        let mut tunnel = Tunnel::new(proxy.uri().clone(), connector.clone());
        if let Some(credentials) = proxy.basic_auth() {
            tunnel = tunnel.with_auth(credentials.clone());
        }
        let stream = tunnel.call(url.clone()).await.map_err(|error| {
            io::Error::other(format!("proxy {}: {}", proxy.uri(), tls::innermost(&error)))
        })?;
        Ok(TokioIo::new(Box::new(connector.over(stream.into_inner(), host(url)).await?)))
    }

    fn connect_error(&self, error: &io::Error) -> HttpError {
        let attempts = self.failed_connections.fetch_add(1, Ordering::Relaxed) + 1;
        let is_retryable =
            self.has_connected.load(Ordering::Relaxed) || attempts < INITIAL_CONNECTS_MAX;
        failure(if is_retryable { RETRYABLE } else { FATAL }, tls::innermost(error))
    }
}

/// Adds the headers that `object_store` leaves to its HTTP client, and reduces the URI to its path
/// and query. The request is already signed, so any other header could invalidate it.
fn add_http1_headers(request: &mut Request<Bytes>) -> Result<(), Box<dyn StdError>> {
    // The signature covers the host as the `url` crate writes it: in lower case, and without a
    // default port.
    let url = Url::parse(&request.uri().to_string())?;
    *request.uri_mut() = request.uri().path_and_query().map_or("/", |it| it.as_str()).parse()?;
    let mut extra_headers = vec![
        (header::HOST, url[Position::BeforeHost..Position::AfterPort].to_owned()),
        (header::USER_AGENT, "etcdctl".to_owned()),
    ];
    if matches!(*request.method(), Method::POST | Method::PUT) {
        extra_headers.push((header::CONTENT_LENGTH, request.body().len().to_string()));
    }
    for (name, value) in extra_headers {
        request.headers_mut().entry(name).or_insert(HeaderValue::try_from(value)?);
    }
    Ok(())
}

async fn send_request(
    stream: TokioIo<Box<dyn Stream>>,
    request: Request<Bytes>,
) -> Result<Response<Bytes>, Box<dyn StdError + Send + Sync>> {
    // No valid response is larger than the largest manifest.
    Connection::over(stream).await?.exchange(request.map(Full::new), MANIFEST_BYTES_MAX).await
}

/// Converts an error response or an incomplete listing to an error.
fn check_response(url: &Uri, response: &Response<Bytes>) -> Result<(), HttpError> {
    let has_parameter = |text| url.query().unwrap_or_default().split('&').any(|it| it == text);
    let body = || String::from_utf8_lossy(response.body());
    if !response.status().is_success() {
        return Err(status_error(response.status(), &body()));
    }
    if has_parameter("comp=batch") {
        return check_batch(&body());
    }
    // `object_store` accepts any document as a listing, and treats a missing continuation token as
    // its end. Without this check, backups could be overlooked.
    let is_complete = if has_parameter("list-type=2") {
        let xml = body();
        let is_truncated = xml_element(&xml, "IsTruncated") == "true"
            && xml_element(&xml, "NextContinuationToken").is_empty();
        !is_truncated && xml.contains("ListBucket")
    } else {
        !has_parameter("comp=list") || body().contains("EnumerationResults")
    };
    if is_complete {
        Ok(())
    } else {
        Err(failure(FATAL, "the answer is not a complete listing".to_owned()))
    }
}

/// Checks the response inside one of Azure's batch responses, which `object_store` never retries.
/// Each batch of this crate deletes a single object.
fn check_batch(body: &str) -> Result<(), HttpError> {
    let status = body.lines().find_map(|line| line.strip_prefix("HTTP/1.1 ")?.get(..3));
    match status.and_then(|digits| digits.parse::<StatusCode>().ok()) {
        Some(status) if status.is_success() => Ok(()),
        Some(status) => Err(status_error(status, body)),
        None => Err(failure(FATAL, "the batch response contains no status".to_owned())),
    }
}

/// Builds the error for a failure status. `xml` is the server's error document.
fn status_error(status: StatusCode, xml: &str) -> HttpError {
    let [code, message] = ["Code", "Message"].map(|name| xml_element(xml, name));
    let is_retryable = RETRYABLE_CODES.contains(&code)
        || matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS)
        || (status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED);
    let texts = [code, message].into_iter().filter(|text| !text.is_empty());
    let description = texts.fold(status.to_string(), |description, text| {
        format!("{description}: {}", go::escape(text))
    });
    let failure = HttpFailure { status: Some(status), code: code.to_owned(), message: description };
    HttpError::new(if is_retryable { RETRYABLE } else { FATAL }, failure)
}

/// Returns the text of the first XML element with this name, or an empty string.
fn xml_element<'a>(xml: &'a str, name: &str) -> &'a str {
    let rest = xml.split_once(&format!("<{name}>")).map_or("", |(_, rest)| rest);
    rest.split_once('<').map_or("", |(text, _)| text.trim())
}

/// Returns the host of a URL, without the brackets of an IPv6 address.
fn host(url: &Uri) -> &str {
    url.host().unwrap_or_default().trim_matches(['[', ']'])
}

fn is_loopback(url: &Uri) -> bool {
    host(url).parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_listing_is_accepted() {
        let url = Uri::from_static("/bucket?list-type=2");
        let accepts = |xml: &'static str| check_response(&url, &Response::new(xml.into())).is_ok();
        assert!(accepts("<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>"));
        assert!(!accepts("<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>"));
        assert!(!accepts("<html><body>Sign in</body></html>"));
    }

    #[test]
    fn a_web_page_is_not_accepted_as_a_response_from_azure() {
        for url in ["/container?restype=container&comp=list", "/container?comp=batch"] {
            let page = Response::new("<html><body>Sign in</body></html>".into());
            assert!(check_response(&Uri::from_static(url), &page).is_err(), "{url}");
        }
    }

    #[test]
    fn the_status_inside_a_batch_response_decides_whether_it_is_retried() {
        for (status, expected) in
            [("202 Accepted", None), ("503 Busy", Some(RETRYABLE)), ("403 Forbidden", Some(FATAL))]
        {
            let body = format!("--b\r\nContent-ID: 0\r\n\r\nHTTP/1.1 {status}\r\n\r\n--b--\r\n");
            let url = Uri::from_static("/container?restype=container&comp=batch");
            let error = check_response(&url, &Response::new(body.into())).err();
            assert_eq!(error.map(|error| error.kind()), expected, "{status}");
        }
    }

    #[test]
    fn the_host_header_is_the_one_that_was_signed() {
        for (url, signed) in [
            ("https://127.0.0.1:443/bucket", "127.0.0.1"),
            ("http://LocalHost:9000/bucket", "localhost:9000"),
            ("http://[0::1]:80/bucket", "[::1]"),
        ] {
            let mut request = Request::get(url).body(Bytes::new()).unwrap();
            add_http1_headers(&mut request).unwrap();
            assert_eq!(request.headers()[header::HOST], signed);
        }
    }
}
