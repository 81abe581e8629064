//! How the members of a cluster are reached.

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
use urls::Target;

use super::metrics::Metrics;
use crate::QueryError;
use crate::page;
use crate::query_error::{cause, in_words};

/// How the problem of a member begins that runs, but does not serve clients yet.
pub(super) const STARTING: &str = "it runs, but is";

/// The default timeout of a client.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The default timeout of a status, which costs a member almost nothing.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// Parts of the errors of TLS. Such an error shows that a process listens, and nothing else.
const TLS_WORDS: [&str; 3] = ["authentication handshake failed", "tls: ", "x509: "];

type Connect = dyn Fn(&str) -> Result<Client, QueryError> + Send + Sync;
type OwnMetrics = dyn Fn() -> BoxFuture<'static, String> + Send + Sync;

/// The way to the members of a cluster, with the login of one user.
#[derive(Clone)]
pub struct Access {
    client: Client,
    connect: Option<Arc<Connect>>,
    own_metrics: Option<Arc<OwnMetrics>>,
    pub(super) tls: Option<tls::Settings>,
    pub(super) timeout: Duration,
    status_timeout: Duration,
}

/// A client of one member.
#[derive(Clone, Debug)]
pub(super) struct Contact {
    /// `None` for a client without a socket.
    pub(super) endpoint: Option<String>,
    pub(super) client: Client,
}

/// What a member has answered at one time.
#[derive(Clone)]
pub(super) struct Sample {
    pub(super) contact: Contact,
    pub(super) status: StatusResponse,
    pub(super) took: Duration,
    pub(super) metrics: Result<Metrics, QueryError>,
    /// The bounds, in milliseconds, of the time by which the member's clock is ahead of this one.
    pub(super) clock_ms: Option<RangeInclusive<i64>>,
}

/// Why an endpoint has given no status.
#[derive(Clone)]
pub(super) enum Miss {
    /// The connection has failed, or no answer has arrived in time.
    Down(String),
    /// The member cannot be asked, or has rejected this user. It may be healthy.
    Unasked(String),
}

impl Access {
    /// `client` lists the members. Each member is then asked at its client URLs, with the options
    /// and the login of `client`. The settings `tls` are for pages and certificates.
    pub fn new(client: Client, tls: Option<tls::Settings>) -> Self {
        Self {
            client,
            connect: None,
            own_metrics: None,
            tls,
            timeout: TIMEOUT,
            status_timeout: STATUS_TIMEOUT,
        }
    }

    /// Lets `connect` supply the client of each URL. If it returns an error, the state of that
    /// member is unknown. A client from [`Client::over`] reaches other members only in this way.
    #[must_use]
    pub fn with_connect(
        self,
        connect: impl Fn(&str) -> Result<Client, QueryError> + Send + Sync + 'static,
    ) -> Self {
        Self { connect: Some(Arc::new(connect)), ..self }
    }

    /// Lets `page` supply the metrics of the member that a client from [`Client::over`] calls.
    #[must_use]
    pub fn with_own_metrics(
        self,
        page: impl Fn() -> BoxFuture<'static, String> + Send + Sync + 'static,
    ) -> Self {
        Self { own_metrics: Some(Arc::new(page)), ..self }
    }

    /// Limits the time of each call and of each page. The default is five seconds, and three for a
    /// status.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, status_timeout: timeout, ..self }
    }

    /// The client of the whole cluster.
    pub(super) fn client(&self) -> Client {
        self.client.with_timeout(Some(self.timeout))
    }

    pub(super) fn is_encrypted(&self, endpoint: &str) -> bool {
        let target = Target::parse(endpoint, self.tls.is_some());
        target.is_ok_and(|target| target.uri.starts_with("https://"))
    }

    /// Whether the login may be sent to a URL: not without TLS, if all endpoints of the client use
    /// TLS.
    pub(super) fn may_ask(&self, url: &str) -> bool {
        let own = self.client.endpoints();
        own.is_empty() || self.is_encrypted(url) || !own.iter().all(|one| self.is_encrypted(one))
    }

    /// Asks the member at an endpoint, or the member that the client reaches without a socket.
    pub(super) async fn sample_at(&self, endpoint: Option<String>) -> Result<Sample, Miss> {
        let client = match (&endpoint, &self.connect) {
            (None, _) => Ok(self.client.clone()),
            (Some(url), Some(connect)) => connect(url),
            (Some(_), None) if self.client.endpoints().is_empty() => Err(QueryError::NoSocket),
            (Some(url), None) => self.client.separate(vec![url.clone()]).map_err(QueryError::other),
        };
        let client =
            client.map_err(|why| Miss::Unasked(why.to_string()))?.with_timeout(Some(self.timeout));
        self.sample(Contact { endpoint, client }).await
    }

    /// Asks a member for its status and its metrics at once.
    pub(super) async fn sample(&self, contact: Contact) -> Result<Sample, Miss> {
        let status = async {
            let start = Instant::now();
            let client = contact.client.with_timeout(Some(self.status_timeout));
            let status = client.status().await.map_err(|error| Miss::of(&error))?;
            Ok::<_, Miss>((status, start.elapsed()))
        };
        // A client repeats a refused connection until its timeout. The page ends that wait.
        let page = async {
            match &contact.endpoint {
                None => Ok(self.read_own_metrics().await.map(|metrics| (metrics, Some(0..=0)))),
                Some(endpoint) => match self.metrics(endpoint).await {
                    Err(why) if why.is_refused() => Err(Miss::Down(why.message)),
                    page => Ok(page.map_err(|why| QueryError::Http(why.message))),
                },
            }
        };
        let mut wait = None;
        let asking = async {
            if let Some(endpoint) = &contact.endpoint {
                sleep(self.status_timeout / 2).await;
                wait = self.wait_at(endpoint).await;
            }
            future::pending().await
        };
        let sampled = tokio::select! {
            sampled = try_join(status, page) => sampled,
            never = asking => never,
        };
        let ((status, took), page) = sampled.map_err(|miss| match (miss, wait) {
            (Miss::Down(_), Some(wait)) => Miss::Down(format!("{STARTING} {wait}")),
            (miss, _) => miss,
        })?;
        // The page has a connection of its own, which a load balancer can give to another member.
        let id = status.header.unwrap_or_default().member_id;
        let page = page.and_then(|(metrics, clock_ms)| match metrics.may_be_of(id) {
            true => Ok((metrics, clock_ms)),
            false => Err(QueryError::SharedEndpoint),
        });
        let clock_ms = page.as_ref().ok().and_then(|(_, clock_ms)| clock_ms.clone());
        let metrics = page.map(|(metrics, _)| metrics);
        Ok(Sample { contact, status, took, metrics, clock_ms })
    }

    /// What the member at an endpoint waits for, if it is starting. It responds to nothing else.
    pub(super) async fn wait_at(&self, endpoint: &str) -> Option<String> {
        let (_, text) =
            page::get(endpoint, "/health", self.tls.as_ref(), self.timeout).await.ok()?;
        let health: serde_json::Value = serde_json::from_str(&text).ok()?;
        health["reason"]
            .as_str()
            .filter(|reason| reason.starts_with("waiting for "))
            .map(String::from)
    }

    async fn read_own_metrics(&self) -> Result<Metrics, QueryError> {
        let page = self.own_metrics.as_ref().ok_or(QueryError::NoClientUrl)?;
        let text = timeout(self.timeout, page()).await;
        Ok(Metrics::parse(&text.map_err(|_| QueryError::Timeout)?))
    }

    /// The metrics at an endpoint, and the bounds of the offset of its clock.
    pub(super) async fn metrics(
        &self,
        endpoint: &str,
    ) -> Result<(Metrics, Option<RangeInclusive<i64>>), tls::ConnectError> {
        let sent_ms = now_ms();
        let (head, text) =
            page::with_head(endpoint, "/metrics", self.tls.as_ref(), self.timeout).await?;
        if head.status != StatusCode::OK {
            return Err(format!("/metrics answers {}", head.status).into());
        }
        let date = head.headers.get(header::DATE);
        let date = date.and_then(|date| DateTimeParser::new().parse_timestamp(date).ok());
        // The header omits the fraction of the second.
        let date_ms = date.map(jiff::Timestamp::as_millisecond);
        let clock_ms = date_ms.map(|date_ms| date_ms - now_ms()..=date_ms + 1_000 - sent_ms);
        Ok((Metrics::parse(&text), clock_ms))
    }
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").field("timeout", &self.timeout).finish_non_exhaustive()
    }
}

impl Miss {
    fn of(error: &Error) -> Self {
        let why = in_words(error);
        if TLS_WORDS.iter().any(|words| why.contains(words)) {
            return Self::Unasked(why);
        }
        match cause(error) {
            Error::Connect { .. } | Error::Deadline { .. } | Error::Transport { .. } => {
                Self::Down(why)
            }
            _ => Self::Unasked(why),
        }
    }
}

/// The milliseconds since 1970.
pub(super) fn now_ms() -> i64 {
    unix_ms(SystemTime::now())
}

pub(super) fn unix_ms(time: SystemTime) -> i64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    since.as_millis().try_into().unwrap_or(i64::MAX)
}
