//! [`BadConfig`], the errors that configuration validation reports.

use urls::BadUrl;

/// The longest election timeout that etcd allows, in milliseconds.
pub(crate) const ELECTION_MS_MAX: u64 = 50_000;

/// A configuration validation error. The messages match etcd's where etcd has an equivalent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadConfig {
    /// `--listen-client-urls` is set, but `--advertise-client-urls` is not.
    #[error("--advertise-client-urls is required when --listen-client-urls is set explicitly")]
    AdvertiseClientUrls,
    /// An advertised URL has no host.
    #[error("{flag} {urls:?} must be {form} (unexpected empty host ({url}))")]
    AdvertiseHost {
        /// The flag.
        flag: &'static str,
        /// The format that each URL must have.
        form: &'static str,
        /// All URLs of the flag.
        urls: String,
        /// The URL without a host.
        url: String,
    },
    /// `--auto-compaction-mode` is empty or unknown.
    #[error("{}", describe_compaction_mode(.0))]
    AutoCompactionMode(String),
    /// `--auto-compaction-retention` is neither a number nor a duration. Contains the parse error.
    #[error("error parsing CompactionRetention: {0}")]
    AutoCompactionRetention(String),
    /// A flag of [`ClusterConfig`](crate::ClusterConfig), such as one for discovery or a
    /// consistency check, is invalid.
    #[error("{0}")]
    Cluster(String),
    /// A flag that must be positive is not.
    #[error("{0} must be >0 (set to 0ms)")]
    NotPositive(&'static str),
    /// The election timeout is longer than etcd allows.
    #[error(
        "--election-timeout[{0}ms] is too long, and should be set less than {ELECTION_MS_MAX}ms"
    )]
    ElectionTooLong(u64),
    /// The election timeout is shorter than five heartbeat intervals, so that a single lost
    /// heartbeat could start an election.
    #[error(
        "--election-timeout[{election_ms}ms] should be at least as 5 times as \
         --heartbeat-interval[{heartbeat_ms}ms]"
    )]
    ElectionTooShort {
        /// `--election-timeout`
        election_ms: u64,
        /// `--heartbeat-interval`
        heartbeat_ms: u64,
    },
    /// `--initial-cluster` is not a valid member list.
    #[error("error setting up initial cluster: {0}")]
    InitialCluster(BadUrl),
    /// A listen URL has no IP address.
    #[error("expected IP in URL for binding ({0})")]
    Listen(String),
    /// A logging setting is invalid.
    #[error("{0}")]
    Log(String),
    /// The log level does not exist. etcd panics in this case.
    #[error("unrecognized level: {0:?}")]
    LogLevel(String),
    /// `LeaseCheckpointPersist` is enabled without `LeaseCheckpoint`.
    #[error(
        "enabling feature gate LeaseCheckpointPersist requires enabling feature gate \
         LeaseCheckpoint"
    )]
    LeaseCheckpointPersist,
    /// A client URL needs TLS, but no certificate is configured.
    #[error(
        "TLS key/cert (--cert-file, --key-file) must be provided for client url {0} with HTTPS \
         scheme"
    )]
    NoCertificate(String),
    /// A metrics URL needs TLS, but no certificate is configured.
    #[error(
        "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url"
    )]
    NoCertificateForMetrics,
    /// The peer URL with this address needs TLS, but no certificate is configured.
    #[error("cannot listen on TLS for {0}: KeyFile and CertFile are not presented")]
    NoPeerCertificate(String),
    /// A pluggable component, such as a storage engine or a peer transport, is not compiled in, or
    /// does not support the other settings.
    #[error("{0}")]
    Part(String),
    /// This server does not support the scheme of a URL.
    #[error("URL {0}: its scheme is not supported by this version of etcdd")]
    Scheme(String),
    /// A URL is in both `--listen-client-urls` and `--listen-client-http-urls`.
    #[error(
        "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url \
         {0}"
    )]
    SameClientUrl(String),
    /// `--self-signed-cert-validity` is zero.
    #[error("selfSignedCertValidity is invalid,it should be greater than 0")]
    SelfSignedCertValidity,
    /// The flags for certificate files or allowed names contradict each other.
    #[error("{0}")]
    Tls(tls::BadSettings),
    /// The TLS versions or cipher suites are invalid.
    #[error("{0}")]
    TlsProtocol(tls::BadProtocol),
    /// `--max-learners` is negative, or the cluster has more learners than it allows.
    #[error("membership: too many learner members in cluster")]
    TooManyLearners,
    /// The distributed tracing settings are invalid. Contains the reason.
    // The typo is etcd's.
    #[error("distributed tracing configurition is not valid: ({0})")]
    Tracing(String),
}

fn describe_compaction_mode(mode: &str) -> String {
    match mode {
        "" => "undefined auto-compaction-mode".to_owned(),
        _ => format!("unknown auto-compaction-mode {mode:?}"),
    }
}

impl From<datadir::Unavailable> for BadConfig {
    fn from(datadir::Unavailable(reason): datadir::Unavailable) -> Self {
        Self::Part(reason)
    }
}
