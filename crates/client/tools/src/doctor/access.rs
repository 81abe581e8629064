//! How `etcdctl doctor` connects to individual members, and reads their status and metrics.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{fmt, future};

use client::{Client, Error};
use futures_util::future::{BoxFuture, try_join};
use hyper::{StatusCode, header};
use jiff::fmt::rfc2822::DateTimeParser;
use proto::etcdserverpb::StatusResponse;
use tokio::time::{Instant, sleep, timeout};
use urls::EndpointTarget;

use super::metrics::ScrapedMetrics;
use crate::QueryError;
use crate::http_client;
use crate::query_error::{describe_error, last_attempt_error};

/// The start of the error message for a member that is running but not yet serving clients. The
/// full message reads "it runs, but is waiting for ...", and is shown next to the member's name.
pub(super) const STARTING_PREFIX: &str = "it runs, but is";

/// The default timeout for requests.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The default timeout for a status request, which is very cheap for a member to serve.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// Substrings that identify a TLS error. Such an error shows that a process is listening, but not
/// whether the member is healthy.
const TLS_ERROR_MARKERS: [&str; 3] = ["authentication handshake failed", "tls: ", "x509: "];

type ConnectFn = dyn Fn(&str) -> Result<Client, QueryError> + Send + Sync;
type LocalMetricsFn = dyn Fn() -> BoxFuture<'static, String> + Send + Sync;

/// The connection settings and credentials for reaching the members of a cluster.
#[derive(Clone)]
pub struct ClusterAccess {
    client: Client,
    connect: Option<Arc<ConnectFn>>,
    local_metrics: Option<Arc<LocalMetricsFn>>,
    pub(super) tls: Option<tls::Settings>,
    pub(super) timeout: Duration,
    status_timeout: Duration,
}

/// A client that talks to a single member.
#[derive(Clone, Debug)]
pub(super) struct MemberClient {
    /// The member's endpoint, or `None` for an in-process client.
    pub(super) endpoint: Option<String>,
    pub(super) client: Client,
}

/// The status and metrics that were read from one endpoint at one point in time.
#[derive(Clone)]
pub(super) struct EndpointSample {
    pub(super) member_client: MemberClient,
    pub(super) status: StatusResponse,
    pub(super) latency: Duration,
    pub(super) metrics: Result<ScrapedMetrics, QueryError>,
    /// Lower and upper bounds on how far the member's clock is ahead of the local clock.
    pub(super) clock_offset_ms: Option<RangeInclusive<i64>>,
}

/// The reason why an endpoint returned no status.
#[derive(Clone)]
pub(super) enum SampleError {
    /// The connection failed, or the request timed out.
    Down(String),
    /// The member cannot be queried from here, or it rejected this user. It may be healthy.
    Inconclusive(String),
}

impl ClusterAccess {
    /// Uses `client` to list the members. Each member is then queried at its client URLs, with the
    /// options and credentials of `client`. `tls` is used for HTTP requests and certificate checks.
    pub fn new(client: Client, tls: Option<tls::Settings>) -> Self {
        Self {
            client,
            connect: None,
            local_metrics: None,
            tls,
            timeout: TIMEOUT,
            status_timeout: STATUS_TIMEOUT,
        }
    }

    /// Uses `connect` to create the client for each URL. If `connect` returns an error, that
    /// member's state is reported as unknown. An in-process client from [`Client::over`] needs this
    /// to reach other members.
    #[must_use]
    pub fn with_connect(
        self,
        connect: impl Fn(&str) -> Result<Client, QueryError> + Send + Sync + 'static,
    ) -> Self {
        Self { connect: Some(Arc::new(connect)), ..self }
    }

    /// Uses `render_metrics` to read the metrics of the local member, which a client from
    /// [`Client::over`] calls in-process.
    #[must_use]
    pub fn with_local_metrics(
        self,
        render_metrics: impl Fn() -> BoxFuture<'static, String> + Send + Sync + 'static,
    ) -> Self {
        Self { local_metrics: Some(Arc::new(render_metrics)), ..self }
    }

    /// Sets the timeout for each RPC and HTTP request. The default is five seconds, or three
    /// seconds for a status request.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, status_timeout: timeout, ..self }
    }

    /// Returns the client for the whole cluster.
    pub(super) fn client(&self) -> Client {
        self.client.with_timeout(Some(self.timeout))
    }

    pub(super) fn is_encrypted(&self, endpoint: &str) -> bool {
        let target = EndpointTarget::parse(endpoint, self.tls.is_some());
        target.is_ok_and(|target| target.uri.starts_with("https://"))
    }

    /// Returns whether the client's credentials may be sent to `url`. If all of the client's
    /// endpoints use TLS, the credentials are never sent in plaintext.
    pub(super) fn can_send_credentials(&self, url: &str) -> bool {
        let endpoints = self.client.endpoints();
        endpoints.is_empty()
            || self.is_encrypted(url)
            || !endpoints.iter().all(|endpoint| self.is_encrypted(endpoint))
    }

    /// Samples the member at `endpoint`, or the in-process member if `endpoint` is `None`.
    pub(super) async fn sample_at(
        &self,
        endpoint: Option<String>,
    ) -> Result<EndpointSample, SampleError> {
        let client = match (&endpoint, &self.connect) {
            (None, _) => Ok(self.client.clone()),
            (Some(url), Some(connect)) => connect(url),
            (Some(_), None) if self.client.endpoints().is_empty() => Err(QueryError::NoSocket),
            (Some(url), None) => self.client.separate(vec![url.clone()]).map_err(QueryError::other),
        };
        let client = client
            .map_err(|error| SampleError::Inconclusive(error.to_string()))?
            .with_timeout(Some(self.timeout));
        self.sample(MemberClient { endpoint, client }).await
    }

    /// Requests a member's status and metrics concurrently.
    pub(super) async fn sample(
        &self,
        member_client: MemberClient,
    ) -> Result<EndpointSample, SampleError> {
        let status = async {
            let start = Instant::now();
            let client = member_client.client.with_timeout(Some(self.status_timeout));
            let status = client.status().await.map_err(|error| SampleError::classify(&error))?;
            Ok::<_, SampleError>((status, start.elapsed()))
        };
        // The gRPC client retries a refused connection until its timeout. The HTTP request fails
        // immediately, which ends that wait early.
        let scrape = async {
            match &member_client.endpoint {
                None => Ok(self.read_local_metrics().await.map(|metrics| (metrics, Some(0..=0)))),
                Some(endpoint) => match self.scrape_metrics(endpoint).await {
                    Err(connect_error) if connect_error.is_refused() => {
                        Err(SampleError::Down(connect_error.message))
                    }
                    scrape => {
                        Ok(scrape.map_err(|connect_error| QueryError::Http(connect_error.message)))
                    }
                },
            }
        };
        // If the status is slow to arrive, check whether the member is still starting. This future
        // never completes: it only records the reason for the error message.
        let mut wait_reason = None;
        let startup_probe = async {
            if let Some(endpoint) = &member_client.endpoint {
                sleep(self.status_timeout / 2).await;
                wait_reason = self.startup_wait_reason(endpoint).await;
            }
            future::pending().await
        };
        let sampled = tokio::select! {
            sampled = try_join(status, scrape) => sampled,
            never = startup_probe => never,
        };
        let ((status, latency), scrape) =
            sampled.map_err(|sample_error| match (sample_error, wait_reason) {
                (SampleError::Down(_), Some(wait_reason)) => {
                    SampleError::Down(format!("{STARTING_PREFIX} {wait_reason}"))
                }
                (sample_error, _) => sample_error,
            })?;
        // The metrics come over a separate connection, which a load balancer may have routed to a
        // different member.
        let id = status.header.unwrap_or_default().member_id;
        let scrape = scrape.and_then(|(metrics, clock_offset_ms)| match metrics.can_be_from(id) {
            true => Ok((metrics, clock_offset_ms)),
            false => Err(QueryError::SharedEndpoint),
        });
        let clock_offset_ms =
            scrape.as_ref().ok().and_then(|(_, clock_offset_ms)| clock_offset_ms.clone());
        let metrics = scrape.map(|(metrics, _)| metrics);
        Ok(EndpointSample { member_client, status, latency, metrics, clock_offset_ms })
    }

    /// Returns what the member at `endpoint` is waiting for, if it is still starting. A starting
    /// member responds only on `/health`.
    pub(super) async fn startup_wait_reason(&self, endpoint: &str) -> Option<String> {
        let (_, text) =
            http_client::get(endpoint, "/health", self.tls.as_ref(), self.timeout).await.ok()?;
        let health: serde_json::Value = serde_json::from_str(&text).ok()?;
        health["reason"]
            .as_str()
            .filter(|reason| reason.starts_with("waiting for "))
            .map(String::from)
    }

    async fn read_local_metrics(&self) -> Result<ScrapedMetrics, QueryError> {
        let render_metrics = self.local_metrics.as_ref().ok_or(QueryError::NoClientUrl)?;
        let text = timeout(self.timeout, render_metrics()).await;
        Ok(ScrapedMetrics::parse(&text.map_err(|_| QueryError::Timeout)?))
    }

    /// Reads the metrics at `endpoint`, and bounds its clock offset using the `Date` header.
    pub(super) async fn scrape_metrics(
        &self,
        endpoint: &str,
    ) -> Result<(ScrapedMetrics, Option<RangeInclusive<i64>>), tls::ConnectError> {
        let sent_ms = now_ms();
        let (head, text) =
            http_client::get_with_head(endpoint, "/metrics", self.tls.as_ref(), self.timeout)
                .await?;
        if head.status != StatusCode::OK {
            return Err(format!("/metrics answers {}", head.status).into());
        }
        let date = head.headers.get(header::DATE);
        let date = date.and_then(|date| DateTimeParser::new().parse_timestamp(date).ok());
        // The header is truncated to whole seconds.
        let date_ms = date.map(jiff::Timestamp::as_millisecond);
        let clock_offset_ms = date_ms.map(|date_ms| date_ms - now_ms()..=date_ms + 1_000 - sent_ms);
        Ok((ScrapedMetrics::parse(&text), clock_offset_ms))
    }
}

impl fmt::Debug for ClusterAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").field("timeout", &self.timeout).finish_non_exhaustive()
    }
}

impl SampleError {
    fn classify(error: &Error) -> Self {
        let message = describe_error(error);
        if TLS_ERROR_MARKERS.iter().any(|marker| message.contains(marker)) {
            return Self::Inconclusive(message);
        }
        match last_attempt_error(error) {
            Error::Connect { .. } | Error::Deadline { .. } | Error::Transport { .. } => {
                Self::Down(message)
            }
            _ => Self::Inconclusive(message),
        }
    }
}

/// Returns the current time in milliseconds since the Unix epoch.
pub(super) fn now_ms() -> i64 {
    unix_ms(SystemTime::now())
}

pub(super) fn unix_ms(time: SystemTime) -> i64 {
    let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    since_epoch.as_millis().try_into().unwrap_or(i64::MAX)
}
