//! The settings for serving clients and peers, for logins and for monitoring.

use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

use listen::Keepalive;
use urls::Urls;

use crate::http::HttpConfig;
use crate::value::{saturating_u32, saturating_usize};
use crate::{BadConfig, RawSettings, security};

/// How long a simple token is valid after its last use, if the flag is 0.
const AUTH_TOKEN_TTL_DEFAULT: Duration = Duration::from_secs(300);

/// Requests that take longer than this are logged by default.
const SLOW_REQUEST_DEFAULT: Duration = Duration::from_millis(300);

/// grpc-go's defaults for keepalive pings on idle connections.
const KEEPALIVE_INTERVAL_DEFAULT: Duration = Duration::from_secs(7_200);
const KEEPALIVE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(20);

/// grpc-go's minimum keepalive interval. Shorter settings are raised to it.
const KEEPALIVE_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The upper bound for `--max-request-bytes`. It leaves room for the rest of the message that
/// carries a request, whose length must fit in 32 bits.
const REQUEST_BYTES_MAX: usize = 1 << 30;

/// The flags that set peer URLs.
const PEER_URL_FLAGS: [&str; 3] =
    ["listen-peer-urls", "initial-advertise-peer-urls", "initial-cluster"];

/// How a member serves its clients.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClientsConfig {
    /// `--listen-client-urls`
    pub listen_urls: Urls,
    /// `--advertise-client-urls`
    pub advertise_urls: Urls,
    /// `--cert-file` and the related flags: the TLS settings for client connections.
    pub tls: tls::Settings,
    /// `--auto-tls`: whether the member generates a self-signed server certificate if none is
    /// configured.
    pub auto_tls: bool,
    /// `--client-cert-optional`: whether password logins need no client certificate while
    /// authentication is enabled.
    pub cert_optional: bool,
    /// The flags for clients that send HTTP requests instead of gRPC calls.
    pub http: HttpConfig,
    /// `--max-concurrent-streams`
    pub concurrent_streams_max: u32,
    /// `--grpc-keepalive-interval` and `--grpc-keepalive-timeout`.
    pub keepalive: Keepalive,
    /// `--max-request-bytes`
    pub request_bytes_max: usize,
    /// `--divert-clients`: whether clients are made to fail over while this member is partitioned,
    /// lagging, stalled or out of disk space.
    pub diverts: bool,
    /// `--enable-console`: whether the web console is served.
    pub enable_console: bool,
    /// `--enable-v2`: whether this member serves the v2 API. All members store its data.
    pub enable_v2: bool,
}

/// How a member connects to its peers.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PeersConfig {
    /// `--listen-peer-urls`
    pub listen_urls: Urls,
    /// `--initial-advertise-peer-urls`
    pub advertise_urls: Urls,
    /// Whether all peer URL flags are unset. A transport that does not support `http` then uses the
    /// default URLs with its own scheme.
    pub are_urls_default: bool,
    /// `--peer-cert-file` and the related flags: the TLS settings for peer connections.
    pub tls: tls::Settings,
    /// `--peer-auto-tls`: whether the member generates a self-signed peer certificate if none is
    /// configured.
    pub auto_tls: bool,
    /// The `SetMemberLocalAddr` feature gate: whether outgoing peer connections bind to this
    /// member's advertised address; see [`local_address`](crate::Config::local_address).
    pub set_member_local_addr: bool,
    /// `--snapshot-rate-limit`, in bytes per second.
    pub snapshot_rate_limit: Option<NonZeroU64>,
}

/// How users log in.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct AuthConfig {
    /// `--auth-token`: the token type (`simple` or `jwt`) and its options.
    pub token: String,
    /// `--auth-token-ttl`: how long a simple token is valid after its last use.
    pub token_ttl: Duration,
    /// `--bcrypt-cost`: the bcrypt cost factor for password hashes.
    pub bcrypt_cost: u64,
    /// `--root-password-file`: the file with the root password, for enabling authentication at
    /// startup.
    pub root_password_file: Option<PathBuf>,
}

/// The metrics, and the thresholds for warnings in the log.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct MonitoringConfig {
    /// `--listen-metrics-urls`, if any.
    pub listen_urls: Option<Urls>,
    /// `--metrics=extensive`: whether `/metrics` includes gRPC latency histograms.
    pub extensive_metrics: bool,
    /// `--hide-tenant-metrics`: whether `/metrics` omits the metrics that contain user names and
    /// key prefixes.
    pub hide_tenant_metrics: bool,
    /// `--warning-apply-duration`
    pub warning_apply_duration: Duration,
    /// `--warning-unary-request-duration`
    pub warning_request_duration: Duration,
}

impl ClientsConfig {
    pub(crate) fn from_settings(
        settings: &RawSettings,
        protocol: &tls::Protocol,
    ) -> Result<Self, BadConfig> {
        Ok(Self {
            listen_urls: settings.urls("listen-client-urls"),
            advertise_urls: settings.urls("advertise-client-urls"),
            tls: security::client_tls(settings, protocol)?,
            auto_tls: settings.bool("auto-tls"),
            cert_optional: settings.bool("client-cert-optional"),
            http: HttpConfig::from_settings(settings),
            concurrent_streams_max: saturating_u32(settings.uint("max-concurrent-streams")),
            keepalive: keepalive(settings),
            request_bytes_max: saturating_usize(settings.uint("max-request-bytes"))
                .min(REQUEST_BYTES_MAX),
            diverts: settings.bool("divert-clients"),
            enable_console: settings.bool("enable-console"),
            enable_v2: settings.bool("enable-v2"),
        })
    }
}

impl PeersConfig {
    pub(crate) fn from_settings(
        settings: &RawSettings,
        protocol: &tls::Protocol,
    ) -> Result<Self, BadConfig> {
        Ok(Self {
            listen_urls: settings.urls("listen-peer-urls"),
            advertise_urls: settings.urls("initial-advertise-peer-urls"),
            are_urls_default: !PEER_URL_FLAGS
                .into_iter()
                .any(|flag| settings.is_set_explicitly(flag)),
            tls: security::peer_tls(settings, protocol)?,
            auto_tls: settings.bool("peer-auto-tls"),
            set_member_local_addr: settings.gates().is_on("SetMemberLocalAddr"),
            snapshot_rate_limit: snapshot_rate_limit(settings.text("snapshot-rate-limit"))?,
        })
    }
}

impl AuthConfig {
    pub(crate) fn from_settings(settings: &RawSettings) -> Self {
        Self {
            token: settings.text("auth-token").to_owned(),
            token_ttl: token_ttl(settings.uint("auth-token-ttl")),
            bcrypt_cost: settings.uint("bcrypt-cost"),
            root_password_file: Some(settings.text("root-password-file"))
                .filter(|it| !it.is_empty())
                .map(PathBuf::from),
        }
    }
}

impl MonitoringConfig {
    pub(crate) fn from_settings(settings: &RawSettings) -> Self {
        Self {
            listen_urls: settings.urls_if_any("listen-metrics-urls"),
            extensive_metrics: settings.text("metrics") == "extensive",
            hide_tenant_metrics: settings.bool("hide-tenant-metrics"),
            warning_apply_duration: settings
                .value("warning-apply-duration")
                .positive_duration()
                .unwrap_or_default(),
            warning_request_duration: settings
                .value("warning-unary-request-duration")
                .positive_duration()
                .unwrap_or(SLOW_REQUEST_DEFAULT),
        }
    }
}

/// Reads the gRPC keepalive flags. If either is 0, etcd passes neither to grpc-go, which then uses
/// its own defaults. grpc-go also enforces a minimum interval.
fn keepalive(settings: &RawSettings) -> Keepalive {
    let interval = settings.value("grpc-keepalive-interval").positive_duration();
    let timeout = settings.value("grpc-keepalive-timeout").positive_duration();
    let defaults = (KEEPALIVE_INTERVAL_DEFAULT, KEEPALIVE_TIMEOUT_DEFAULT);
    let (interval, timeout) = interval.zip(timeout).unwrap_or(defaults);
    Keepalive { interval: interval.max(KEEPALIVE_INTERVAL_MIN), timeout }
}

fn token_ttl(seconds: u64) -> Duration {
    if seconds == 0 { AUTH_TOKEN_TTL_DEFAULT } else { Duration::from_secs(seconds) }
}

/// Parses `--snapshot-rate-limit`. Very low rates are rejected: a number without a unit may have
/// been meant as megabytes, and as bytes it would never let a snapshot finish.
fn snapshot_rate_limit(text: &str) -> Result<Option<NonZeroU64>, BadConfig> {
    const BYTES_MIN: u64 = 10_000;
    match if text.is_empty() { Some(0) } else { go::parse_size(text.trim_end_matches("/s")) } {
        Some(bytes @ (0 | BYTES_MIN..)) => Ok(NonZeroU64::new(bytes)),
        _ => Err(BadConfig::Cluster(format!(
            "--snapshot-rate-limit={text}: expected a size of at least 10kB, such as 50MB, or 0"
        ))),
    }
}
