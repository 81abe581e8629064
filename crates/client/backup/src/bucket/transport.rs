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
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http::uri::Scheme;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use md5::{Digest, Md5};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use tls::http1::Connection;
use tls::{Connector, Stream};
use tokio::time::timeout;
use tower_service::Service;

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
    /// Whether uploads get a `Content-MD5` header. A bucket with Object Lock requires a checksum,
    /// and not all S3-compatible servers accept the newer algorithms.
    pub(super) adds_checksums: bool,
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
        self.add_headers(&mut request).map_err(|error| failure(FATAL, error.to_string()))?;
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
    /// Adds the headers that do not have to be signed, and reduces the URI to its path and query.
    fn add_headers(&self, request: &mut Request<Bytes>) -> http::Result<()> {
        let url = request.uri().clone();
        *request.uri_mut() = url.path_and_query().map_or("/", |it| it.as_str()).parse()?;
        let mut extra_headers = vec![
            (header::HOST, url.authority().map_or("", |it| it.as_str()).to_owned()),
            (header::USER_AGENT, "etcdctl".to_owned()),
        ];
        if matches!(*request.method(), Method::POST | Method::PUT) {
            extra_headers.push((header::CONTENT_LENGTH, request.body().len().to_string()));
        }
        if self.transport.adds_checksums && request.method() == Method::PUT {
            let checksum = BASE64_STANDARD.encode(Md5::digest(request.body()));
            extra_headers.push((header::HeaderName::from_static("content-md5"), checksum));
        }
        for (name, value) in extra_headers {
            request.headers_mut().entry(name).or_insert(HeaderValue::try_from(value)?);
        }
        Ok(())
    }

    /// Connects to the URL's host, through a proxy tunnel if one is configured for the URL.
    async fn open_stream(&self, url: &Uri) -> io::Result<TokioIo<Box<dyn Stream>>> {
        let BucketTransport { connector, proxies, .. } = &self.transport;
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

async fn send_request(
    stream: TokioIo<Box<dyn Stream>>,
    request: Request<Bytes>,
) -> Result<Response<Bytes>, Box<dyn StdError + Send + Sync>> {
    // No valid response is larger than the largest manifest.
    Connection::over(stream).await?.exchange(request.map(Full::new), MANIFEST_BYTES_MAX).await
}

/// Converts an error response or an incomplete listing to an error.
fn check_response(url: &Uri, response: &Response<Bytes>) -> Result<(), HttpError> {
    let status = response.status();
    let is_listing = url.query().is_some_and(|query| query.contains("list-type=2"));
    if status.is_success() && !is_listing {
        return Ok(());
    }
    let xml = String::from_utf8_lossy(response.body());
    if status.is_success() {
        // `object_store` accepts any document as a listing, and treats a missing continuation token
        // as its end. Without this check, backups could be overlooked.
        let is_truncated = xml_element(&xml, "IsTruncated") == "true"
            && xml_element(&xml, "NextContinuationToken").is_empty();
        if is_truncated || !xml.contains("ListBucket") {
            return Err(failure(FATAL, "the answer is not a complete listing".to_owned()));
        }
        return Ok(());
    }
    let [code, message] = ["Code", "Message"].map(|name| xml_element(&xml, name));
    let is_retryable = RETRYABLE_CODES.contains(&code)
        || matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS)
        || (status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED);
    let texts = [code, message].into_iter().filter(|text| !text.is_empty());
    let description = texts.fold(status.to_string(), |description, text| {
        format!("{description}: {}", go::escape(text))
    });
    let failure = HttpFailure { status: Some(status), code: code.to_owned(), message: description };
    Err(HttpError::new(if is_retryable { RETRYABLE } else { FATAL }, failure))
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
    //! Covers responses that the mock server of the black-box tests never sends.

    use super::*;

    #[test]
    fn only_a_complete_listing_is_accepted() {
        let url = Uri::from_static("/bucket?list-type=2");
        let accepts = |xml: &'static str| check_response(&url, &Response::new(xml.into())).is_ok();
        assert!(accepts("<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>"));
        assert!(!accepts("<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>"));
        assert!(!accepts("<html><body>Sign in</body></html>"));
    }
}
