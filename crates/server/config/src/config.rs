//! [`Config`], a member's validated configuration, which is built from the parsed flags.

use std::net::IpAddr;
use std::time::Duration;

use upkeep::Checks;
use urls::{Scheme, Url, Urls};

use crate::audit::AuditConfig;
use crate::autopilot::AutopilotConfig;
use crate::cluster::{ClusterConfig, check_discovery};
use crate::diagnostics::DiagnosticsConfig;
use crate::error::Error;
use crate::flags::{Invocation, RawSettings, parse};
use crate::help::usage;
use crate::invalid::{BadConfig, ELECTION_MS_MAX};
use crate::recovery::RecoveryConfig;
use crate::security;
use crate::serving::{AuthConfig, ClientsConfig, MonitoringConfig, PeersConfig};
use crate::storage::{ComponentsConfig, KeyspaceConfig, RaftConfig, StorageConfig};
use crate::value::saturating_u32;

/// The configuration of a member: its flags, grouped by topic.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// `--name`
    pub name: String,
    /// The settings of the keyspace: its quota, its history, its watches and its leases.
    pub keyspace: KeyspaceConfig,
    /// How users log in.
    pub auth: AuthConfig,
    /// How a member finds its cluster, and the rules for membership changes.
    pub cluster: ClusterConfig,
    /// The timing of elections, and how much log is retained.
    pub raft: RaftConfig,
    /// Where and how a member stores its log and its engine.
    pub storage: StorageConfig,
    /// The names of the chosen components.
    pub components: ComponentsConfig,
    /// The settings for detecting damage, for repairs and for forced starts.
    pub recovery: RecoveryConfig,
    /// The settings for the autopilot.
    pub autopilot: AutopilotConfig,
    /// How a member serves its clients.
    pub clients: ClientsConfig,
    /// How a member connects to its peers.
    pub peers: PeersConfig,
    /// `--socket-reuse-port`: whether other processes may listen on the same ports.
    pub socket_reuse_port: bool,
    /// `--self-signed-cert-validity`: the lifetime of self-signed certificates, in years.
    pub self_signed_cert_validity: u32,
    /// The metrics, and the thresholds for warnings in the log.
    pub monitoring: MonitoringConfig,
    /// The profiling and tracing settings.
    pub diagnostics: DiagnosticsConfig,
    /// The audit log settings.
    pub audit: AuditConfig,
}

/// How often the leader checks for learners to promote. When a learner is promoted, it lags behind
/// the leader by at most this interval.
const LEARNER_PROMOTION_INTERVAL: Duration = Duration::from_secs(1);

const PEER_URL_DEFAULT: &str = "http://localhost:2380";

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
        let protocol = security::protocol(settings)?;
        let diagnostics = DiagnosticsConfig::from_settings(settings)?;
        check_discovery(settings).map_err(|error| BadConfig::Cluster(error.to_owned()))?;
        let is_set = |flag| settings.is_set_explicitly(flag);
        let config = Self {
            name: settings.text("name").to_owned(),
            diagnostics,
            audit: AuditConfig::from_settings(settings)?,
            autopilot: AutopilotConfig::from_settings(settings)?,
            recovery: RecoveryConfig::from_settings(settings)?,
            cluster: ClusterConfig::from_settings(settings)?,
            keyspace: KeyspaceConfig::from_settings(settings)?,
            clients: ClientsConfig::from_settings(settings, &protocol)?,
            peers: PeersConfig::from_settings(settings, &protocol)?,
            auth: AuthConfig::from_settings(settings),
            raft: RaftConfig::from_settings(settings),
            storage: StorageConfig::from_settings(settings),
            components: ComponentsConfig::from_settings(settings),
            monitoring: MonitoringConfig::from_settings(settings),
            socket_reuse_port: settings.bool("socket-reuse-port"),
            self_signed_cert_validity: saturating_u32(settings.uint("self-signed-cert-validity")),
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
        for member in self.cluster.initial_members.values_mut() {
            member.clone_from(&urls);
        }
        self.peers.advertise_urls.clone_from(&urls);
        self.peers.listen_urls = urls;
        self.check()?;
        Ok(self)
    }

    /// Validates the URLs, the Raft timeouts and the TLS settings.
    fn check(&self) -> Result<(), BadConfig> {
        let grpc_and_peer_urls = [&self.peers.listen_urls, &self.clients.listen_urls];
        let other_urls = self.clients.http.listen_urls.iter().chain(&self.monitoring.listen_urls);
        for urls in grpc_and_peer_urls.into_iter().chain(other_urls) {
            if let Some(url) = urls.iter().find(|url| !url.is_bindable()) {
                return Err(BadConfig::Listen(url.to_string()));
            }
        }
        let form = "\"host:port\"";
        check_hosts("--initial-advertise-peer-urls", form, &self.peers.advertise_urls)?;
        let form = "in the format \"host:port\", \"unix:/path/to/socket\" or \
                    \"unixs:/path/to/socket\"";
        check_hosts("--advertise-client-urls", form, &self.clients.advertise_urls)?;
        let heartbeat_ms = millis(self.raft.heartbeat);
        let election_ms = millis(self.raft.election_timeout);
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
        let mut other_urls = self.clients.http.listen_urls.iter().flat_map(Urls::iter);
        match other_urls.find(|url| self.clients.listen_urls.iter().any(|other| other == *url)) {
            Some(url) => Err(BadConfig::SameClientUrl(url.to_string())),
            None => Ok(()),
        }
    }

    /// Checks that a certificate is configured where a URL needs one, and that the schemes are
    /// supported.
    fn check_security(&self) -> Result<(), BadConfig> {
        let uses_auto_tls = self.clients.auto_tls || self.peers.auto_tls;
        if uses_auto_tls && self.self_signed_cert_validity == 0 {
            return Err(BadConfig::SelfSignedCertValidity);
        }
        let mut peers = self.peers.listen_urls.iter();
        if self.peers.tls.own.is_none()
            && !self.peers.auto_tls
            && let Some(url) = peers.find(|url| url.is_secure())
        {
            return Err(BadConfig::NoPeerCertificate(url.address()));
        }
        let metrics = || self.monitoring.listen_urls.iter().flat_map(Urls::iter);
        let client_listen_urls = || {
            let http_urls = self.clients.http.listen_urls.iter().flat_map(Urls::iter);
            self.clients.listen_urls.iter().chain(http_urls)
        };
        let mut urls =
            client_listen_urls().chain(self.clients.advertise_urls.iter()).chain(metrics());
        if let Some(url) = urls.find(|url| !url.scheme().is_for_clients()) {
            return Err(BadConfig::Scheme(url.to_string()));
        }
        let lacks_certificate = self.clients.tls.own.is_none() && !self.clients.auto_tls;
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
        let peer = &self.peers.tls;
        if peer.own.is_some() {
            return Ok(());
        }
        if self.self_signed_cert_validity == 0 {
            return Err(BadConfig::SelfSignedCertValidity);
        }
        if peer.trusted.is_some() || peer.asks_clients {
            let scheme = self.peers.listen_urls.iter().next().map_or(Scheme::Https, Url::scheme);
            return Err(BadConfig::Part(format!(
                "--peer-trusted-ca-file and --peer-client-cert-auth need --peer-cert-file: without \
                 it, members with {scheme}:// URLs use self-signed certificates"
            )));
        }
        Ok(())
    }

    /// Returns whether `--force-new-cluster` takes effect only once, and is ignored on later
    /// starts. This applies with `--autopilot` and `--force-new-cluster-on`, where members often
    /// share their flags.
    #[must_use]
    pub fn is_force_one_shot(&self) -> bool {
        self.autopilot.is_on || self.recovery.has_force_target
    }

    /// Returns whether the member serves all client calls while it is a learner.
    #[must_use]
    pub fn serves_as_learner(&self) -> bool {
        self.cluster.learner_serves || self.autopilot.is_on
    }

    /// Returns the intervals of the leader's periodic checks.
    pub fn checks(&self) -> Checks {
        Checks {
            keyspace: self.recovery.corrupt_check_interval,
            compactions: self
                .recovery
                .compact_hash_check
                .then_some(self.recovery.compact_hash_check_interval),
            downgrade: self.cluster.downgrade_check_interval,
            learners: self.cluster.auto_promote_learners.then_some(LEARNER_PROMOTION_INTERVAL),
        }
    }

    /// Returns the peer URLs of all members, including this one.
    pub fn peer_urls(&self) -> impl Iterator<Item = &Url> {
        let initial_cluster_urls = self.cluster.initial_members.values().flat_map(Urls::iter);
        self.peers
            .listen_urls
            .iter()
            .chain(self.peers.advertise_urls.iter())
            .chain(initial_cluster_urls)
    }

    /// Returns whether the peer URLs are etcd's defaults, and no flag sets them.
    pub fn has_default_peer_urls(&self) -> bool {
        self.peers.are_urls_default && self.peer_urls().all(|url| url.as_str() == PEER_URL_DEFAULT)
    }

    /// Returns the source address for outgoing peer connections, if the `SetMemberLocalAddr`
    /// feature gate is enabled. `None` leaves the choice to the operating system.
    #[must_use]
    pub fn local_address(&self) -> Option<IpAddr> {
        self.peers
            .set_member_local_addr
            .then(|| infer_local_address(&self.peers.advertise_urls))
            .flatten()
    }

    /// Returns the timeout for connecting to a peer, and for small peer requests. It is the same as
    /// in etcd.
    #[must_use]
    pub fn connect_timeout(&self) -> Duration {
        Duration::from_secs(1) + self.raft.election_timeout
    }

    /// Returns the server-side request timeout.
    #[must_use]
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + self.raft.election_timeout * 2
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
            let urls = urls.to_string();
            let url = url.to_string();
            Err(BadConfig::AdvertiseHost { flag, form, urls, url })
        }
        None => Ok(()),
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
