//! The gRPC proxy's configuration and startup errors.

use std::net::SocketAddr;
use std::time::Duration;

use listen::{BindError, Keepalive};
use urls::Urls;

/// The configuration of a gRPC proxy.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// `--listen-addr`, with the `https` scheme if clients use TLS.
    pub listen: Urls,
    /// `--metrics-addr`: additional URLs for the health and metrics endpoints.
    pub listen_metrics: Option<Urls>,
    /// The TLS settings for the `https` URLs in `listen` and `listen_metrics`.
    pub listen_tls: tls::Settings,
    /// `--max-concurrent-streams`: the maximum number of concurrent calls per connection.
    pub streams_max: u32,
    /// `--grpc-keepalive-interval` and `--grpc-keepalive-timeout`.
    pub keepalive: Keepalive,
    /// The options for connecting to the cluster. `send_bytes_max` limits client requests before
    /// the namespace prefix is added. `timeout` applies only to the proxy's own requests.
    pub cluster: client::Options,
    /// `--endpoints-auto-sync-interval`: how often the endpoints are refreshed from the members'
    /// client URLs.
    pub sync_interval: Option<Duration>,
    /// `--namespace`: the prefix added to all keys. It may be empty.
    pub namespace: String,
    /// `--experimental-leasing-prefix`: the prefix of leasing keys, inside the namespace. A leasing
    /// key records that a proxy owns a key, and may serve reads of that key from memory. An empty
    /// prefix disables leasing.
    pub leasing_prefix: String,
    /// `--advertise-client-url`. If it is set, `MemberList` returns proxies instead of members.
    pub advertised_url: Option<String>,
    /// Where the proxy registers its advertised address in the cluster.
    pub registration: Option<ProxyRegistration>,
    /// `--experimental-serializable-ordering`: whether to ensure that a read is never older than an
    /// earlier response.
    pub monotonic_reads: bool,
    /// `--experimental-enable-grpc-logging`: whether each call is logged.
    pub logs_calls: bool,
    /// `--enable-pprof`: whether `/debug/pprof/` is served.
    pub profiles: bool,
}

impl Config {
    /// Creates a configuration with no client TLS, no namespace, no stream limit, and all optional
    /// features disabled.
    #[must_use]
    pub fn new(listen: Urls, keepalive: Keepalive, cluster: client::Options) -> Self {
        Self {
            listen,
            listen_metrics: None,
            listen_tls: tls::Settings::default(),
            streams_max: u32::MAX,
            keepalive,
            cluster,
            sync_interval: None,
            namespace: String::new(),
            leasing_prefix: String::new(),
            advertised_url: None,
            registration: None,
            monotonic_reads: false,
            logs_calls: false,
            profiles: false,
        }
    }
}

/// The settings for the keys through which proxies discover each other.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ProxyRegistration {
    /// `--resolver-prefix`. Each proxy registers under the key `<prefix>/<address>`.
    pub prefix: String,
    /// `--resolver-ttl`: the TTL in seconds after which a crashed proxy's key expires.
    pub ttl_s: i64,
}

impl ProxyRegistration {
    /// Creates registration settings with a key prefix and a TTL in seconds.
    #[must_use]
    pub fn new(prefix: String, ttl_s: i64) -> Self {
        Self { prefix, ttl_s }
    }
}

/// An error that prevents a proxy from starting.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An address cannot be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// An endpoint is invalid, or the TLS files for the cluster cannot be used. For example, a
    /// client certificate with a common name is rejected, because the cluster would treat it as a
    /// user.
    #[error(transparent)]
    Cluster(#[from] client::Error),
    /// The proxy would forward calls to itself.
    #[error("the endpoint {endpoint} is the proxy's own address ({own_address})")]
    Loop {
        /// The endpoint, as it was configured.
        endpoint: String,
        /// The proxy's listen address.
        own_address: SocketAddr,
    },
    /// Profiling is enabled, but the binary was built without the `profile` feature.
    #[error("--enable-pprof is not compiled in: build with the feature profile")]
    NoProfiles,
    /// A certificate or a key cannot be used.
    #[error(transparent)]
    Tls(#[from] tls::Error),
}
