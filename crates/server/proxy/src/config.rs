//! The settings of a proxy, and why it can fail to start.

use std::net::SocketAddr;
use std::time::Duration;

use listen::{BindError, Keepalive};
use urls::Urls;

/// The settings of a proxy.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// `--listen-addr`, with the scheme `https` if clients use TLS.
    pub listen: Urls,
    /// `--metrics-addr`: further URLs for the pages about health and metrics.
    pub listen_metrics: Option<Urls>,
    /// The TLS settings for all of these URLs that have the scheme `https`.
    pub listen_tls: tls::Settings,
    /// `--max-concurrent-streams`: the most calls of one connection.
    pub streams_max: u32,
    /// `--grpc-keepalive-interval` and `--grpc-keepalive-timeout`.
    pub keepalive: Keepalive,
    /// How the cluster is reached. `send_bytes_max` limits the requests of clients, before the
    /// namespace lengthens them. `timeout` applies only to the proxy's own requests.
    pub cluster: client::Options,
    /// `--endpoints-auto-sync-interval`: how often the members' client URLs replace the endpoints.
    pub sync_interval: Option<Duration>,
    /// `--namespace`: the prefix of all keys. It may be empty.
    pub namespace: String,
    /// `--experimental-leasing-prefix`: the prefix of leasing keys, inside the namespace. If it is
    /// empty, the proxy owns no keys and waits for no owner.
    pub leasing_prefix: String,
    /// `--advertise-client-url`. With it, the list of members shows proxies instead of members.
    pub advertised: Option<String>,
    /// Where the advertised address is stored in the cluster.
    pub registration: Option<ProxyRegistration>,
    /// `--experimental-serializable-ordering`: whether a range is never older than a former answer.
    pub orders_reads: bool,
    /// `--experimental-enable-grpc-logging`: whether each call is logged.
    pub logs_calls: bool,
    /// `--enable-pprof`: whether `/debug/pprof/` is served.
    pub profiles: bool,
}

impl Config {
    /// A proxy without TLS for its clients, a namespace, a limit of streams and any other option.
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
            advertised: None,
            registration: None,
            orders_reads: false,
            logs_calls: false,
            profiles: false,
        }
    }
}

/// The keys by which proxies find each other.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ProxyRegistration {
    /// `--resolver-prefix`. The key of a proxy is this prefix, a slash and its address.
    pub prefix: String,
    /// `--resolver-ttl`: how long the key outlasts a proxy that has crashed, in seconds.
    pub ttl_s: i64,
}

impl ProxyRegistration {
    /// A registration with these values.
    #[must_use]
    pub fn new(prefix: String, ttl_s: i64) -> Self {
        Self { prefix, ttl_s }
    }
}

/// Why a proxy cannot start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An address cannot be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// An endpoint is invalid, or the TLS files for the cluster cannot be used, for example because
    /// the certificate has a common name.
    #[error(transparent)]
    Cluster(#[from] client::Error),
    /// The proxy would forward calls to itself.
    #[error("the endpoint {endpoint} is the proxy's own address ({own})")]
    Loop {
        /// The endpoint, as it was given.
        endpoint: String,
        /// The address of the proxy.
        own: SocketAddr,
    },
    /// Profiles are configured, but the program does not contain them.
    #[error("--enable-pprof is not compiled in: build with the feature profile")]
    NoProfiles,
    /// A certificate or a key cannot be used.
    #[error(transparent)]
    Tls(#[from] tls::Error),
}
