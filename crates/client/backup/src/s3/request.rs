//! One request to an S3 server: its signature (AWS Signature Version 4), retries and answer.

use std::collections::BTreeMap;
use std::time::Duration;

use aws_lc_rs::hmac;
use bytes::Bytes;
use http::{Method, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use jiff::Timestamp;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tls::Connector;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tower_service::Service;

use super::S3Options;
use crate::error::Error;
use crate::manifest::{hex, sha256};
use crate::store::MANIFEST_BYTES_MAX;

/// The pauses before retries. They outlast single errors, and a wrong address still fails quickly.
const PAUSES_MS: [u64; 3] = [100, 400, 1600];
/// Allows for three lost packets.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of one attempt. It is enough for a piece at 70 kB/s.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The characters that a signature requires to be escaped in a query, and in a path.
const IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const IN_PATH: &AsciiSet = &IN_QUERY.remove(b'/');

/// A request that can be sent repeatedly. The maps have the order that the signature requires.
pub(super) struct Request {
    method: Method,
    path: String,
    query: BTreeMap<&'static str, String>,
    headers: BTreeMap<&'static str, String>,
    body: Bytes,
}

impl Request {
    pub(super) fn new(method: Method, path: String) -> Self {
        let path = utf8_percent_encode(&path, IN_PATH).to_string();
        Self { method, path, query: BTreeMap::new(), headers: BTreeMap::new(), body: Bytes::new() }
    }

    pub(super) fn query(mut self, name: &'static str, value: &str) -> Self {
        self.query.insert(name, utf8_percent_encode(value, IN_QUERY).to_string());
        self
    }

    pub(super) fn header(mut self, name: &'static str, value: String) -> Self {
        self.headers.insert(name, value);
        self
    }

    pub(super) fn body(self, body: Bytes) -> Self {
        Self { body, ..self }
    }
}

pub(super) struct Failure {
    /// The status, if the server has answered.
    pub(super) status: Option<StatusCode>,
    pub(super) why: String,
}

pub(super) struct Endpoint {
    url: Uri,
    host: String,
    connector: Connector,
    options: S3Options,
}

impl Endpoint {
    pub(super) fn new(options: S3Options) -> Result<Self, Error> {
        // The message omits the URL, because an invalid one may contain a password.
        let invalid = || Error("the S3 endpoint must have the form http[s]://host[:port]".into());
        let url: Uri = options.endpoint.parse().map_err(|_| invalid())?;
        let host = url.authority().ok_or_else(invalid)?.to_string();
        let is_http = matches!(url.scheme_str(), Some("http" | "https"));
        // `Uri` treats an invalid port like a missing one.
        let has_bad_port = url.port().is_none() && url.host() != Some(&host);
        let has_path = url.path() != "/" || url.query().is_some();
        if !is_http || has_bad_port || has_path || host.contains('@') {
            return Err(invalid());
        }
        let settings = tls::Settings { trusted: options.trusted.clone(), ..Default::default() };
        let connector = Connector::new(&settings, &[]).with_connect_timeout(CONNECT_TIMEOUT);
        Ok(Self { url, host, connector, options })
    }

    /// Sends a request until it succeeds, is rejected, or has failed too often.
    pub(super) async fn send(&self, request: &Request) -> Result<Response<Bytes>, Failure> {
        let mut pauses = PAUSES_MS.into_iter();
        loop {
            let (status, why) = match timeout(TIMEOUT, self.attempt(request)).await {
                Ok(Ok(answer)) if answer.status().is_success() => return Ok(answer),
                Ok(Ok(answer)) => {
                    (Some(answer.status()), format!("{}{}", answer.status(), reason(answer.body())))
                }
                Ok(Err(error)) => (None, tls::innermost(&*error)),
                Err(_) => (None, format!("no answer within {TIMEOUT:?}")),
            };
            let is_transient = status.is_none_or(|status| {
                status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS
            });
            match pauses.next().filter(|_| is_transient) {
                Some(pause_ms) => sleep(Duration::from_millis(pause_ms)).await,
                None => return Err(Failure { status, why }),
            }
        }
    }

    async fn attempt(
        &self,
        request: &Request,
    ) -> Result<Response<Bytes>, Box<dyn std::error::Error + Send + Sync>> {
        let request = self.sign(request, Timestamp::now())?;
        let stream = self.connector.clone().call(self.url.clone()).await?;
        let (mut sender, connection) = http1::handshake(stream).await?;
        // Dropping the set closes the connection. Its errors also reach the sender.
        let mut tasks = JoinSet::new();
        tasks.spawn(connection);
        let (head, body) = sender.send_request(request).await?.into_parts();
        // No valid answer is longer than the longest manifest.
        let body = Limited::new(body, MANIFEST_BYTES_MAX).collect().await?;
        Ok(Response::from_parts(head, body.to_bytes()))
    }

    fn sign(&self, request: &Request, now: Timestamp) -> http::Result<http::Request<Full<Bytes>>> {
        let S3Options { region, key_id, secret, session_token, .. } = &self.options;
        let Request { method, path, query, body, .. } = request;
        let [day, time] = ["%Y%m%d", "%Y%m%dT%H%M%SZ"].map(|form| now.strftime(form).to_string());
        let content = sha256(body);
        let mut headers = request.headers.clone();
        headers.insert("host", self.host.clone());
        headers.insert("x-amz-content-sha256", content.clone());
        headers.insert("x-amz-date", time.clone());
        headers.extend(session_token.clone().map(|token| ("x-amz-security-token", token)));

        let query = Vec::from_iter(query.iter().map(|(name, it)| format!("{name}={it}"))).join("&");
        let lines = String::from_iter(headers.iter().map(|(name, it)| format!("{name}:{it}\n")));
        let names = Vec::from_iter(headers.keys().copied()).join(";");
        let canonical = format!("{method}\n{path}\n{query}\n{lines}\n{names}\n{content}");
        let scope = [day.as_str(), region, "s3", "aws4_request"];
        let key = scope.into_iter().fold(format!("AWS4{secret}").into_bytes(), mac);
        let scope = scope.join("/");
        let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", sha256(canonical));
        let authorization = format!(
            "AWS4-HMAC-SHA256 Credential={key_id}/{scope}, SignedHeaders={names}, Signature={}",
            hex(&mac(key, &text))
        );

        let target = if query.is_empty() { path.clone() } else { format!("{path}?{query}") };
        let mut signed = http::Request::builder().method(method).uri(target);
        for (name, value) in headers {
            signed = signed.header(name, value);
        }
        if matches!(*method, Method::POST | Method::PUT) {
            signed = signed.header(header::CONTENT_LENGTH, body.len());
        }
        signed.header(header::AUTHORIZATION, authorization).body(Full::new(body.clone()))
    }
}

/// For each tag, the texts of its elements in an XML document. The name of its root must begin
/// with `root`, because not all servers append `Result` to the name of the operation.
pub(super) fn texts<const N: usize>(
    xml: &[u8],
    root: &str,
    tags: [&str; N],
) -> Result<[Vec<String>; N], String> {
    parse(xml, root, tags).ok_or_else(|| format!("unexpected answer to {root}{}", reason(xml)))
}

fn parse<const N: usize>(xml: &[u8], root: &str, tags: [&str; N]) -> Option<[Vec<String>; N]> {
    let document = roxmltree::Document::parse(str::from_utf8(xml).ok()?.trim_start()).ok()?;
    let of = |tag: &str| {
        let elements = document.descendants().filter(|node| node.tag_name().name() == tag);
        elements.filter_map(|node| node.text()).map(str::to_owned).collect()
    };
    document.root_element().tag_name().name().starts_with(root).then(|| tags.map(of))
}

/// The code and the message of an error document, each after a colon. Empty for other bodies.
fn reason(body: &[u8]) -> String {
    let texts = parse(body, "Error", ["Code", "Message"]).unwrap_or_default();
    texts.iter().flatten().map(|text| format!(": {}", text.escape_debug())).collect()
}

fn mac(key: Vec<u8>, text: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
}
