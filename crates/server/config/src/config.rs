//! [`Config`], a member's validated configuration, which is built from the parsed flags.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use listen::Keepalive;
use urls::{Scheme, Url, Urls};

use crate::cluster::{self, ClusterConfig};
use crate::compaction::{AutoCompaction, CompactionSteps};
use crate::diagnostics::DiagnosticsConfig;
use crate::error::Error;
use crate::flags::{Invocation, RawSettings, parse};
use crate::gates::FeatureGates;
use crate::help::usage;
use crate::http::HttpConfig;
use crate::invalid::BadConfig;
use crate::invalid::ELECTION_MS_MAX;
use crate::security;

/// The configuration of a member. Its fields correspond to etcd's flags.
#[derive(Clone, Debug)]
pub struct Config {
    /// `--name`
    pub name: String,
    /// `--data-dir`
    pub data_dir: PathBuf,
    /// `--wal-dir`, if it is not inside the data directory.
    pub wal_dir: Option<PathBuf>,
    /// `--listen-client-urls`
    pub listen_client_urls: Urls,
    /// `--listen-peer-urls`
    pub listen_peer_urls: Urls,
    /// `--socket-reuse-port`: whether other processes may listen on the same ports.
    pub socket_reuse_port: bool,
    /// `--listen-metrics-urls`, if any.
    pub listen_metrics_urls: Option<Urls>,
    /// `--metrics=extensive`: whether `/metrics` includes gRPC latency histograms.
    pub extensive_metrics: bool,
    /// The profiling and tracing settings.
    pub diagnostics: DiagnosticsConfig,
    /// `--advertise-client-urls`
    pub advertise_client_urls: Urls,
    /// `--initial-advertise-peer-urls`
    pub advertise_peer_urls: Urls,
    /// `--initial-cluster`: names and peer URLs.
    pub initial_cluster: BTreeMap<String, Urls>,
    /// `--initial-cluster-state`
    pub initial_cluster_state: ClusterState,
    /// `--initial-cluster-token`
    pub initial_cluster_token: String,
    /// The settings for discovery, consistency checks, disaster recovery and etcdd's extensions.
    pub cluster: ClusterConfig,
    /// `--heartbeat-interval`
    pub heartbeat: Duration,
    /// `--election-timeout`
    pub election_timeout: Duration,
    /// `--initial-election-tick-advance`
    pub initial_election_tick_advance: bool,
    /// `--pre-vote`
    pub pre_vote: bool,
    /// `--strict-reconfig-check`
    pub strict_reconfig_check: bool,
    /// `--max-learners`
    pub learners_max: usize,
    /// `--snapshot-count`
    pub snapshot_count: u64,
    /// `--max-snapshots`. It has no effect, and only appears in the startup log line.
    pub snapshots_max: u64,
    /// `--max-wals`. It has no effect, and only appears in the startup log line.
    pub wals_max: u64,
    /// `--snapshot-catchup-entries`
    pub snapshot_catchup_entries: u64,
    /// `--auto-compaction-mode` and `--auto-compaction-retention`.
    pub auto_compaction: AutoCompaction,
    /// `--compaction-batch-limit` and `--compaction-sleep-interval`.
    pub compaction_steps: CompactionSteps,
    /// The `InitialCorruptCheck` feature gate: whether the member compares its data with that of
    /// the other members before it serves clients.
    pub initial_corrupt_check: bool,
    /// The `LeaseCheckpoint` and `LeaseCheckpointPersist` feature gates.
    pub lease_checkpoints: LeaseCheckpoints,
    /// The `FastLeaseKeepAlive` feature gate: whether the leader renews a lease without waiting
    /// until it has applied every committed entry.
    pub fast_lease_keep_alive: bool,
    /// The `PriorityRequest` feature gate: whether clients can revoke leases while other writes are
    /// rejected because too many committed entries are unapplied.
    pub priority_request: bool,
    /// The `SetMemberLocalAddr` feature gate: whether outgoing peer connections bind to this
    /// member's advertised address; see [`local_address`](Self::local_address).
    pub set_member_local_addr: bool,
    /// `--quota-backend-bytes`; `None` for no limit.
    pub quota_bytes: Option<u64>,
    /// `--bootstrap-defrag-threshold-megabytes`, in bytes: the engine is defragmented at startup if
    /// that frees at least this much disk space. 0 means never.
    pub bootstrap_defrag_bytes: u64,
    /// `--max-txn-ops`
    pub txn_ops_max: usize,
    /// `--max-request-bytes`
    pub request_bytes_max: usize,
    /// `--max-concurrent-streams`
    pub concurrent_streams_max: u32,
    /// `--grpc-keepalive-interval` and `--grpc-keepalive-timeout`.
    pub keepalive: Keepalive,
    /// `--watch-progress-notify-interval`
    pub watch_progress_interval: Duration,
    /// `--warning-apply-duration`
    pub warning_apply_duration: Duration,
    /// `--warning-unary-request-duration`
    pub warning_request_duration: Duration,
    /// `--cert-file` and the related flags: the TLS settings for client connections.
    pub client_tls: tls::Settings,
    /// `--auto-tls`: whether the member generates a self-signed server certificate if none is
    /// configured.
    pub client_auto_tls: bool,
    /// `--peer-cert-file` and the related flags: the TLS settings for peer connections.
    pub peer_tls: tls::Settings,
    /// `--peer-auto-tls`: whether the member generates a self-signed peer certificate if none is
    /// configured.
    pub peer_auto_tls: bool,
    /// `--self-signed-cert-validity`: the lifetime of self-signed certificates, in years.
    pub self_signed_cert_validity: u32,
    /// The flags for clients that send HTTP requests instead of gRPC calls.
    pub http: HttpConfig,
    /// `--auth-token`: the token type (`simple` or `jwt`) and its options.
    pub auth_token: String,
    /// `--auth-token-ttl`: how long a simple token is valid after its last use.
    pub auth_token_ttl: Duration,
    /// `--bcrypt-cost`: the bcrypt cost factor for password hashes.
    pub bcrypt_cost: u64,
    /// `--unsafe-no-fsync`
    pub unsafe_no_fsync: bool,
    /// `--raft-log`: the name of the Raft log implementation, or `None` for the default.
    pub raft_log: Option<String>,
    /// `--backend`: the name of the storage engine, or `None` for the default.
    pub backend: Option<String>,
    /// `--peer-transport`: the name of the peer transport, or `None` for the default.
    pub peer_transport: Option<String>,
    /// `--consensus`: the name of the consensus implementation, or `None` for the default.
    pub consensus: Option<String>,
    /// Whether all peer URL flags are unset. A transport that does not support `http` then uses the
    /// default URLs with its own scheme.
    pub are_peer_urls_default: bool,
}

/// The value of `--initial-cluster-state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    /// This member bootstraps the cluster, alone or with others.
    New,
    /// This member joins an existing cluster, to which it was added.
    Existing,
}

/// Whether the remaining TTL of long leases is checkpointed periodically. Without checkpoints, a
/// new leader resets these leases to their full TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseCheckpoints {
    /// No checkpoints are taken. This is etcd's default.
    Never,
    /// Every member keeps the checkpoints in memory, and persists them once all members run version
    /// 3.6 or later.
    Noted,
    /// Checkpoints are always persisted.
    Stored,
}

/// The default storage quota.
const QUOTA_BYTES_DEFAULT: u64 = 2 << 30;

/// The default interval of watch progress notifications.
const WATCH_PROGRESS_DEFAULT: Duration = Duration::from_secs(600);

/// The minimum interval of watch progress notifications. As in etcd, shorter settings are raised to
/// it.
pub(crate) const WATCH_PROGRESS_MIN: Duration = Duration::from_millis(100);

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

const PEER_URL_DEFAULT: &str = "http://localhost:2380";

/// The flags that set peer URLs.
const PEER_URL_FLAGS: [&str; 3] =
    ["listen-peer-urls", "initial-advertise-peer-urls", "initial-cluster"];

impl Config {
    /// Reads a configuration from flags, without environment variables.
    ///
    /// # Errors
    ///
    /// Returns an error if a flag is invalid, or if `--help` or `--version` is passed.
    pub fn from_flags<'a>(flags: impl IntoIterator<Item = &'a str>) -> Result<Self, Error> {
        match parse(flags.into_iter().map(str::to_owned), []) {
            Ok(Invocation::Run(settings)) => Ok(Self::from_settings(&settings)?),
            Ok(Invocation::Help | Invocation::Version) => Err(Error::Usage(usage(&[]))),
            Err(error) => Err(Error::Usage(error.to_string())),
        }
    }

    /// Builds and validates a configuration from parsed settings.
    ///
    /// # Errors
    ///
    /// Returns an error for the first invalid setting, in the order in which etcd checks them.
    pub fn from_settings(settings: &RawSettings) -> Result<Self, BadConfig> {
        let duration = |flag| settings.value(flag).positive_duration();
        let protocol = security::protocol(settings)?;
        let component = |flag| Some(settings.text(flag).to_owned()).filter(|name| !name.is_empty());
        let size = |flag| saturating_usize(settings.uint(flag));
        let defrag_megabytes = settings.uint("bootstrap-defrag-threshold-megabytes");
        let is_set = |flag| settings.is_set_explicitly(flag);
        let config = Self {
            data_dir: data_dir(settings.text("data-dir"), settings.text("name")),
            wal_dir: Some(settings.text("wal-dir")).filter(|dir| !dir.is_empty()).map(Into::into),
            listen_client_urls: settings.urls("listen-client-urls"),
            listen_peer_urls: settings.urls("listen-peer-urls"),
            socket_reuse_port: settings.bool("socket-reuse-port"),
            listen_metrics_urls: settings.urls_if_any("listen-metrics-urls"),
            extensive_metrics: settings.text("metrics") == "extensive",
            diagnostics: DiagnosticsConfig::from_settings(settings)?,
            advertise_client_urls: settings.urls("advertise-client-urls"),
            advertise_peer_urls: settings.urls("initial-advertise-peer-urls"),
            cluster: ClusterConfig::from_settings(settings)?,
            initial_cluster: cluster::initial_cluster(settings)?,
            initial_cluster_state: cluster_state(settings.text("initial-cluster-state")),
            initial_cluster_token: settings.text("initial-cluster-token").to_owned(),
            heartbeat: Duration::from_millis(settings.uint("heartbeat-interval")),
            election_timeout: Duration::from_millis(settings.uint("election-timeout")),
            initial_election_tick_advance: settings.bool("initial-election-tick-advance"),
            pre_vote: settings.bool("pre-vote"),
            strict_reconfig_check: settings.bool("strict-reconfig-check"),
            learners_max: learners_max(settings.int("max-learners"))?,
            snapshot_count: settings.uint("snapshot-count"),
            snapshots_max: settings.uint("max-snapshots"),
            wals_max: settings.uint("max-wals"),
            snapshot_catchup_entries: settings.uint("snapshot-catchup-entries"),
            initial_corrupt_check: settings.gates().is_on("InitialCorruptCheck"),
            lease_checkpoints: lease_checkpoints(settings.gates())?,
            fast_lease_keep_alive: settings.gates().is_on("FastLeaseKeepAlive"),
            priority_request: settings.gates().is_on("PriorityRequest"),
            set_member_local_addr: settings.gates().is_on("SetMemberLocalAddr"),
            auto_compaction: AutoCompaction::from_settings(settings)?,
            quota_bytes: quota(settings.int("quota-backend-bytes")),
            bootstrap_defrag_bytes: megabytes_to_bytes(defrag_megabytes),
            txn_ops_max: size("max-txn-ops"),
            request_bytes_max: size("max-request-bytes").min(REQUEST_BYTES_MAX),
            concurrent_streams_max: saturating_u32(settings.uint("max-concurrent-streams")),
            keepalive: keepalive(settings),
            watch_progress_interval: watch_progress(duration("watch-progress-notify-interval")),
            compaction_steps: CompactionSteps::from_settings(settings),
            warning_apply_duration: duration("warning-apply-duration").unwrap_or_default(),
            warning_request_duration: duration("warning-unary-request-duration")
                .unwrap_or(SLOW_REQUEST_DEFAULT),
            client_tls: security::client_tls(settings, &protocol)?,
            client_auto_tls: settings.bool("auto-tls"),
            peer_tls: security::peer_tls(settings, &protocol)?,
            peer_auto_tls: settings.bool("peer-auto-tls"),
            self_signed_cert_validity: saturating_u32(settings.uint("self-signed-cert-validity")),
            http: HttpConfig::from_settings(settings),
            auth_token: settings.text("auth-token").to_owned(),
            auth_token_ttl: token_ttl(settings.uint("auth-token-ttl")),
            bcrypt_cost: settings.uint("bcrypt-cost"),
            unsafe_no_fsync: settings.bool("unsafe-no-fsync"),
            raft_log: component("raft-log"),
            backend: component("backend"),
            peer_transport: component("peer-transport"),
            consensus: component("consensus"),
            are_peer_urls_default: !PEER_URL_FLAGS.into_iter().any(is_set),
            name: settings.text("name").to_owned(),
        };
        config.check()?;
        // etcd checks this last, so every other error takes precedence.
        let has_advertise_urls = !is_set("listen-client-urls") || is_set("advertise-client-urls");
        if has_advertise_urls { Ok(config) } else { Err(BadConfig::AdvertiseClientUrls) }
    }

    /// Replaces the peer URLs by the default ones with this scheme, for a transport that does not
    /// support `http`.
    pub fn with_default_peer_urls(mut self, scheme: Scheme) -> Result<Self, BadConfig> {
        let urls = Urls::parse(&[format!("{scheme}://localhost:2380")]).expect("the URL is valid");
        for member in self.initial_cluster.values_mut() {
            member.clone_from(&urls);
        }
        self.advertise_peer_urls.clone_from(&urls);
        self.listen_peer_urls = urls;
        self.check()?;
        Ok(self)
    }

    /// Validates the URLs, the Raft timeouts and the TLS settings.
    fn check(&self) -> Result<(), BadConfig> {
        let grpc_and_peer_urls = [&self.listen_peer_urls, &self.listen_client_urls];
        let other_urls = self.http.listen_urls.iter().chain(&self.listen_metrics_urls);
        for urls in grpc_and_peer_urls.into_iter().chain(other_urls) {
            if let Some(url) = urls.iter().find(|url| !url.is_bindable()) {
                return Err(BadConfig::Listen(url.to_string()));
            }
        }
        let form = "\"host:port\"";
        check_hosts("--initial-advertise-peer-urls", form, &self.advertise_peer_urls)?;
        let form = "in the format \"host:port\", \"unix:/path/to/socket\" or \
                    \"unixs:/path/to/socket\"";
        check_hosts("--advertise-client-urls", form, &self.advertise_client_urls)?;
        let (heartbeat_ms, election_ms) = (millis(self.heartbeat), millis(self.election_timeout));
        if heartbeat_ms == 0 {
            return Err(BadConfig::NotPositive("--heartbeat-interval"));
        }
        if election_ms == 0 {
            return Err(BadConfig::NotPositive("--election-timeout"));
        }
        if heartbeat_ms.saturating_mul(5) > election_ms {
            return Err(BadConfig::ElectionTooShort { election_ms, heartbeat_ms });
        }
        if election_ms > ELECTION_MS_MAX {
            return Err(BadConfig::ElectionTooLong(election_ms));
        }
        self.check_security()?;
        let mut other_urls = self.http.listen_urls.iter().flat_map(Urls::iter);
        match other_urls.find(|url| self.listen_client_urls.iter().any(|other| other == *url)) {
            Some(url) => Err(BadConfig::SameClientUrl(url.to_string())),
            None => Ok(()),
        }
    }

    /// Checks that a certificate is configured where a URL needs one, and that the schemes are
    /// supported.
    fn check_security(&self) -> Result<(), BadConfig> {
        let uses_auto_tls = self.client_auto_tls || self.peer_auto_tls;
        if uses_auto_tls && self.self_signed_cert_validity == 0 {
            return Err(BadConfig::SelfSignedCertValidity);
        }
        let mut peers = self.listen_peer_urls.iter();
        if self.peer_tls.own.is_none()
            && !self.peer_auto_tls
            && let Some(url) = peers.find(|url| url.is_secure())
        {
            return Err(BadConfig::NoPeerCertificate(url.address()));
        }
        let metrics = || self.listen_metrics_urls.iter().flat_map(Urls::iter);
        let client_listen_urls = || {
            let http_urls = self.http.listen_urls.iter().flat_map(Urls::iter);
            self.listen_client_urls.iter().chain(http_urls)
        };
        let mut urls =
            client_listen_urls().chain(self.advertise_client_urls.iter()).chain(metrics());
        if let Some(url) = urls.find(|url| !url.scheme().is_for_clients()) {
            return Err(BadConfig::Scheme(url.to_string()));
        }
        let lacks_certificate = self.client_tls.own.is_none() && !self.client_auto_tls;
        if lacks_certificate && let Some(url) = client_listen_urls().find(|url| url.is_secure()) {
            return Err(BadConfig::NoCertificate(url.to_string()));
        }
        if lacks_certificate && metrics().any(Url::is_secure) {
            return Err(BadConfig::NoCertificateForMetrics);
        }
        Ok(())
    }

    /// Checks the settings for a peer transport that always uses TLS. A member without a configured
    /// certificate generates a self-signed one, which peers cannot verify against a CA.
    pub fn check_encrypted_peers(&self) -> Result<(), BadConfig> {
        let peer = &self.peer_tls;
        if peer.own.is_some() {
            return Ok(());
        }
        if self.self_signed_cert_validity == 0 {
            return Err(BadConfig::SelfSignedCertValidity);
        }
        if peer.trusted.is_some() || peer.asks_clients {
            let scheme = self.listen_peer_urls.iter().next().map_or(Scheme::Https, Url::scheme);
            return Err(BadConfig::Part(format!(
                "--peer-trusted-ca-file and --peer-client-cert-auth need --peer-cert-file: without \
                 it, members with {scheme}:// URLs use self-signed certificates"
            )));
        }
        Ok(())
    }

    /// Returns the location of the member's data.
    pub fn data_location(&self) -> datadir::DataLocation<'_> {
        datadir::DataLocation {
            root: &self.data_dir,
            wal_dir: self.wal_dir.as_deref(),
            skips_syncs: self.unsafe_no_fsync,
        }
    }

    /// Returns the peer URLs of all members, including this one.
    pub fn peer_urls(&self) -> impl Iterator<Item = &Url> {
        let initial_cluster_urls = self.initial_cluster.values().flat_map(Urls::iter);
        self.listen_peer_urls
            .iter()
            .chain(self.advertise_peer_urls.iter())
            .chain(initial_cluster_urls)
    }

    /// Returns whether the peer URLs are etcd's defaults, and no flag sets them.
    pub fn has_default_peer_urls(&self) -> bool {
        self.are_peer_urls_default && self.peer_urls().all(|url| url.as_str() == PEER_URL_DEFAULT)
    }

    /// Returns the source address for outgoing peer connections, if the `SetMemberLocalAddr`
    /// feature gate is enabled. `None` leaves the choice to the operating system.
    #[must_use]
    pub fn local_address(&self) -> Option<IpAddr> {
        self.set_member_local_addr.then(|| infer_local_address(&self.advertise_peer_urls)).flatten()
    }

    /// Returns the timeout for connecting to a peer, and for small peer requests. It is the same as
    /// in etcd.
    #[must_use]
    pub fn connect_timeout(&self) -> Duration {
        Duration::from_secs(1) + self.election_timeout
    }

    /// Returns the server-side request timeout.
    #[must_use]
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + self.election_timeout * 2
    }
}

/// Returns the first IP address among the advertised peer URLs that other machines can reach, as
/// etcd does. Host names, loopback addresses and unspecified addresses are skipped.
fn infer_local_address(advertised: &Urls) -> Option<IpAddr> {
    let mut addresses = advertised.iter().filter_map(|url| url.host().parse::<IpAddr>().ok());
    addresses.find(|address| !address.to_canonical().is_loopback() && !address.is_unspecified())
}

/// Rejects advertised URLs that have no host. `form` describes the expected format in the error.
fn check_hosts(flag: &'static str, form: &'static str, urls: &Urls) -> Result<(), BadConfig> {
    match urls.iter().find(|url| !url.is_unix() && url.host().is_empty()) {
        Some(url) => {
            let (urls, url) = (urls.to_string(), url.to_string());
            Err(BadConfig::AdvertiseHost { flag, form, urls, url })
        }
        None => Ok(()),
    }
}

/// Returns `dir`, or `<name>.etcd` if it is empty.
fn data_dir(dir: &str, name: &str) -> PathBuf {
    if dir.is_empty() { format!("{name}.etcd").into() } else { dir.into() }
}

/// Converts `--quota-backend-bytes` to a limit. A negative number means no limit, and 0 means the
/// default.
pub(crate) fn quota(bytes: i64) -> Option<u64> {
    if bytes == 0 { Some(QUOTA_BYTES_DEFAULT) } else { u64::try_from(bytes).ok() }
}

fn learners_max(number: i64) -> Result<usize, BadConfig> {
    usize::try_from(number).map_err(|_| BadConfig::TooManyLearners)
}

fn megabytes_to_bytes(megabytes: u64) -> u64 {
    megabytes.saturating_mul(1 << 20)
}

fn cluster_state(text: &str) -> ClusterState {
    if text == "existing" { ClusterState::Existing } else { ClusterState::New }
}

fn token_ttl(seconds: u64) -> Duration {
    if seconds == 0 { AUTH_TOKEN_TTL_DEFAULT } else { Duration::from_secs(seconds) }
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

fn watch_progress(interval: Option<Duration>) -> Duration {
    interval.map_or(WATCH_PROGRESS_DEFAULT, |interval| interval.max(WATCH_PROGRESS_MIN))
}

fn lease_checkpoints(gates: &FeatureGates) -> Result<LeaseCheckpoints, BadConfig> {
    match (gates.is_on("LeaseCheckpoint"), gates.is_on("LeaseCheckpointPersist")) {
        (false, false) => Ok(LeaseCheckpoints::Never),
        (true, false) => Ok(LeaseCheckpoints::Noted),
        (true, true) => Ok(LeaseCheckpoints::Stored),
        (false, true) => Err(BadConfig::LeaseCheckpointPersist),
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn saturating_usize(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

fn saturating_u32(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}
