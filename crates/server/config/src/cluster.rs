//! The flags for cluster discovery, consistency checks and disaster recovery, and most of the flags
//! that only etcdd has.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

use budget::Memory;
use client::Credentials;
use datadir::JournalLocation;
use srv::Domain;
use upkeep::Checks;
use urls::Urls;

use crate::audit::AuditConfig;
use crate::autopilot::AutopilotConfig;
use crate::resources::{default_memory, memory_limit};
use crate::table::NAME_DEFAULT;
use crate::value::SettingValue;
use crate::{BadConfig, RawSettings};

/// How often the leader checks for learners to promote. When a learner is promoted, it lags behind
/// the leader by at most this interval.
const LEARNER_PROMOTION_INTERVAL: Duration = Duration::from_secs(1);

/// grpc-go's limit for a connection attempt and for a ping, which applies if the flag is 0.
const GRPC_TIMEOUT_DEFAULT: Duration = Duration::from_secs(20);

/// A ping interval that no discovery reaches. It stands for 0, which disables pings in etcd.
const NO_PINGS: Duration = Duration::from_secs(365 * 24 * 3_600);

/// The settings for cluster discovery, consistency checks, disaster recovery and etcdd's
/// extensions.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClusterConfig {
    /// `--unsafe-allow-outdated-etcd`: whether to serve alongside an etcd version that lacks some
    /// RBAC checks, although the members' data can then diverge.
    pub allow_outdated_etcd: bool,
    /// The audit log settings.
    pub audit: AuditConfig,
    /// `--auto-promote-learners`: whether the leader promotes learners that have caught up.
    pub auto_promote_learners: bool,
    /// `--auto-repair`: whether damaged, missing or diverged data is replaced with a copy from the
    /// peers.
    pub auto_repair: bool,
    /// The settings for the autopilot (automatic cluster management).
    pub autopilot: AutopilotConfig,
    /// `--backend-batch-interval`: how often a single-member cluster syncs its storage engine.
    pub backend_batch_interval: Option<Duration>,
    /// `--client-cert-optional`: whether password logins need no client certificate while
    /// authentication is enabled.
    pub client_cert_optional: bool,
    /// `--root-password-file`: the file with the root password, for enabling authentication at
    /// startup.
    pub root_password_file: Option<PathBuf>,
    /// `--divert-clients`: whether clients are made to fail over while this member is partitioned,
    /// lagging, stalled or out of disk space.
    pub divert_clients: bool,
    /// `--enable-console`: whether the web console is served.
    pub enable_console: bool,
    /// `--enable-v2`: whether this member serves the v2 API. All members store its data.
    pub enable_v2: bool,
    /// Whether `--force-new-cluster` is set, or `--force-new-cluster-on` selects this member.
    pub force_new: bool,
    /// `--force-new-cluster-again`: the token from the log that confirms a repeated
    /// `--force-new-cluster`.
    pub force_again: String,
    /// The `ID` in `--force-new-cluster-on=NAME@ID`. Each ID takes effect only once per data
    /// directory.
    pub force_id: Option<String>,
    /// Whether `--force-new-cluster-on` is set.
    has_force_target: bool,
    /// Whether this start is one step of `etcdd join --force-new-cluster`. The forced recovery then
    /// counts as interrupted until that command has finished its remaining steps.
    pub force_has_more_steps: bool,
    /// `--corrupt-check-time`; `None` disables the check.
    pub corrupt_check_interval: Option<Duration>,
    /// The `CompactHashCheck` feature gate.
    pub compact_hash_check: bool,
    /// `--compact-hash-check-time`
    pub compact_hash_check_interval: Duration,
    /// `--downgrade-check-time`; `None` disables the check.
    pub downgrade_check_interval: Option<Duration>,
    /// `--discovery-srv` and `--discovery-srv-name`.
    pub discovery_srv: Option<Domain>,
    /// `--discovery-token`; empty if the member uses no discovery service.
    pub discovery_token: String,
    /// `--discovery-endpoints`, and the other client options for the discovery service.
    pub discovery_client: client::Options,
    /// `--hide-tenant-metrics`: whether `/metrics` omits the metrics that contain user names and
    /// key prefixes.
    pub hide_tenant_metrics: bool,
    /// The `--journal*` settings, or `None` if the member does not store its log in PostgreSQL.
    pub journal: Option<JournalConfig>,
    /// `--learner-serves`: whether this member serves all client calls while it is a learner.
    pub learner_serves: bool,
    /// `--memory-limit`, in bytes. `None` selects a fraction of the memory that is available to the
    /// process.
    pub memory_limit: Option<u64>,
    /// `--upkeep-slowdown`: the factor by which background work may slow down requests.
    pub upkeep_slowdown: u32,
    /// Whether `--snapshot-catchup-entries` is set explicitly, even to its default.
    pub sets_catchup_entries: bool,
    /// `--snapshot-rate-limit`, in bytes per second.
    pub snapshot_rate_limit: Option<NonZeroU64>,
    /// `--discovery-insecure-transport`, which is retained for the startup log line.
    pub(crate) discovery_insecure_transport: bool,
}

/// The settings for the journal: the PostgreSQL database that stores and orders the log with
/// `--consensus=journal`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct JournalConfig {
    /// `--journal`, `--journal-cluster` and `--journal-password-file`.
    pub location: JournalLocation,
    /// `--journal-checkpoint-bytes`: the minimum total size of the journal's entries before a
    /// checkpoint (a snapshot of the state) is stored.
    pub checkpoint_bytes_min: u64,
}

impl ClusterConfig {
    /// Returns whether `--force-new-cluster` takes effect only once, and is ignored on later
    /// starts. This applies with `--autopilot` and `--force-new-cluster-on`, where members often
    /// share their flags.
    #[must_use]
    pub fn is_force_one_shot(&self) -> bool {
        self.autopilot.is_on || self.has_force_target
    }

    /// Returns whether a forced start raises the revision. It does with `etcdd join` and with
    /// `--force-new-cluster-on`. etcd's own flag keeps etcd's revisions.
    #[must_use]
    pub fn force_raises_revision(&self) -> bool {
        self.force_has_more_steps || self.has_force_target
    }

    pub(crate) fn from_settings(settings: &RawSettings) -> Result<Self, BadConfig> {
        check_discovery(settings).map_err(|error| BadConfig::Cluster(error.to_owned()))?;
        let duration = |flag| settings.value(flag).positive_duration();
        let [name, suffix, discovery_token] =
            ["discovery-srv", "discovery-srv-name", "discovery-token"]
                .map(|flag| settings.text(flag).to_owned());
        Ok(Self {
            allow_outdated_etcd: settings.bool("unsafe-allow-outdated-etcd"),
            audit: AuditConfig::from_settings(settings)?,
            auto_promote_learners: settings.bool("auto-promote-learners"),
            auto_repair: settings.bool("auto-repair"),
            autopilot: AutopilotConfig::from_settings(settings)?,
            backend_batch_interval: duration("backend-batch-interval"),
            client_cert_optional: settings.bool("client-cert-optional"),
            root_password_file: Some(settings.text("root-password-file"))
                .filter(|it| !it.is_empty())
                .map(PathBuf::from),
            divert_clients: settings.bool("divert-clients"),
            enable_console: settings.bool("enable-console"),
            enable_v2: settings.bool("enable-v2"),
            force_new: match settings.text("force-new-cluster-on") {
                "" => settings.bool("force-new-cluster"),
                name => name.split('@').next() == Some(settings.text("name")),
            },
            force_id: settings.text("force-new-cluster-on").split_once('@').map(|it| it.1.into()),
            has_force_target: !settings.text("force-new-cluster-on").is_empty(),
            force_has_more_steps: false,
            force_again: settings.text("force-new-cluster-again").to_owned(),
            corrupt_check_interval: parse_check_interval(settings, "corrupt-check-time")?,
            compact_hash_check: settings.gates().is_on("CompactHashCheck"),
            compact_hash_check_interval: parse_check_interval(settings, "compact-hash-check-time")?
                .ok_or_else(|| not_positive("compact-hash-check-time", "0s"))?,
            downgrade_check_interval: duration("downgrade-check-time"),
            discovery_srv: (!name.is_empty()).then_some(Domain { name, suffix }),
            discovery_token,
            discovery_client: discovery_client(settings)?,
            hide_tenant_metrics: settings.bool("hide-tenant-metrics"),
            journal: journal(settings),
            learner_serves: settings.bool("learner-serves"),
            memory_limit: memory_limit(settings.text("memory-limit"))
                .map_err(|error| BadConfig::Cluster(error.to_string()))?,
            upkeep_slowdown: u32::try_from(settings.uint("upkeep-slowdown")).unwrap_or(u32::MAX),
            sets_catchup_entries: settings.is_set_explicitly("snapshot-catchup-entries"),
            snapshot_rate_limit: snapshot_rate_limit(settings.text("snapshot-rate-limit"))?,
            discovery_insecure_transport: settings.bool("discovery-insecure-transport"),
        })
    }

    /// Returns whether the member serves all client calls while it is a learner.
    #[must_use]
    pub fn serves_as_learner(&self) -> bool {
        self.learner_serves || self.autopilot.is_on
    }

    /// Creates the member's memory budget.
    pub fn memory_budget(&self) -> Memory {
        self.memory_limit.map_or_else(default_memory, Memory::new)
    }

    /// Returns the intervals of the leader's periodic checks.
    pub fn checks(&self) -> Checks {
        Checks {
            keyspace: self.corrupt_check_interval,
            compactions: self.compact_hash_check.then_some(self.compact_hash_check_interval),
            downgrade: self.downgrade_check_interval,
            learners: self.auto_promote_learners.then_some(LEARNER_PROMOTION_INTERVAL),
        }
    }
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

/// Returns the members in `--initial-cluster`, or only this member if that flag does not apply.
/// With discovery, the other members are looked up at startup.
pub(crate) fn initial_cluster(settings: &RawSettings) -> Result<BTreeMap<String, Urls>, BadConfig> {
    let name = settings.text("name");
    // As in etcd, the default list applies only with the default `--name`. A member that uses a
    // journal needs no list.
    let has_default = name == NAME_DEFAULT && settings.text("journal").is_empty();
    if discovery_method_count(settings) == 0
        && (settings.is_set_explicitly("initial-cluster") || has_default)
    {
        return urls::parse_cluster(settings.text("initial-cluster"))
            .map_err(BadConfig::InitialCluster);
    }
    // A member without a name is rejected later, when its name is looked up in this list.
    let name = if name.is_empty() { NAME_DEFAULT } else { name };
    Ok(BTreeMap::from([(name.to_owned(), settings.urls("initial-advertise-peer-urls"))]))
}

fn journal(settings: &RawSettings) -> Option<JournalConfig> {
    let flags = ["journal", "journal-cluster", "journal-password-file"];
    let texts = flags.map(|flag| settings.text(flag));
    let [url, cluster, password_file] = texts;
    texts.iter().any(|text| !text.is_empty()).then(|| JournalConfig {
        location: JournalLocation::new(url, cluster, password_file),
        checkpoint_bytes_min: settings.uint("journal-checkpoint-bytes"),
    })
}

/// Returns how many discovery methods are configured.
fn discovery_method_count(settings: &RawSettings) -> usize {
    let flags = ["discovery-srv", "discovery-endpoints"];
    flags.iter().filter(|flag| !settings.text(flag).is_empty()).count()
}

fn check_discovery(settings: &RawSettings) -> Result<(), &'static str> {
    if settings.text("discovery-fallback") == "proxy" {
        return Err(
            "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\"",
        );
    }
    let member_list = settings.text("initial-cluster");
    let has_initial_cluster =
        !member_list.is_empty() && member_list != RawSettings::defaults().text("initial-cluster");
    if discovery_method_count(settings) + usize::from(has_initial_cluster) > 1 {
        return Err("multiple discovery or bootstrap flags are set. Choose one of \
                    \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\"");
    }
    let endpoints = settings.text("discovery-endpoints");
    if endpoints.is_empty() != settings.text("discovery-token").is_empty() {
        return Err("both --discovery-token and --discovery-endpoints must be set");
    }
    if !endpoints.is_empty() && endpoints.split(',').any(|endpoint| endpoint.trim().is_empty()) {
        return Err("--discovery-endpoints must not contain empty endpoints");
    }
    // Without `--discovery-srv`, the flag would be ignored, and each member would bootstrap a
    // separate cluster.
    if discovery_method_count(settings) == 0
        && !has_initial_cluster
        && !settings.text("discovery-srv-name").is_empty()
    {
        return Err("--discovery-srv-name needs --discovery-srv");
    }
    Ok(())
}

/// Reads the interval of a periodic check. Returns `None` for 0, and an error for a negative value.
fn parse_check_interval(settings: &RawSettings, flag: &str) -> Result<Option<Duration>, BadConfig> {
    match settings.value(flag) {
        SettingValue::Duration { nanoseconds } if *nanoseconds < 0 => {
            let magnitude = go::format_duration(Duration::from_nanos(nanoseconds.unsigned_abs()));
            Err(not_positive(flag, &format!("-{magnitude}")))
        }
        value => Ok(value.positive_duration()),
    }
}

fn not_positive(flag: &str, value: &str) -> BadConfig {
    BadConfig::Cluster(format!("--{flag} must be >0 (set to {value})"))
}

fn discovery_client(settings: &RawSettings) -> Result<client::Options, BadConfig> {
    let text = |flag: &str| settings.text(&format!("discovery-{flag}"));
    let duration = |flag: &str| settings.value(&format!("discovery-{flag}")).positive_duration();
    let tls = tls::Settings {
        own: tls::Pair::of(text("cert"), text("key")).map_err(BadConfig::Tls)?,
        trusted: Some(text("cacert")).filter(|file| !file.is_empty()).map(Into::into),
        trusts_any_server: settings.bool("discovery-insecure-skip-tls-verify"),
        ..tls::Settings::default()
    };
    let is_secure =
        tls != tls::Settings::default() || !settings.bool("discovery-insecure-transport");
    let (name, password) = match text("user").split_once(':') {
        Some(name_and_password) if text("password").is_empty() => name_and_password,
        _ => (text("user"), text("password")),
    };
    let user = Credentials::User { name: name.to_owned(), password: password.to_owned() };
    let endpoints: BTreeSet<&str> =
        text("endpoints").split_terminator(',').map(str::trim).collect();
    let defaults = client::Options::new(endpoints);
    Ok(client::Options {
        tls: is_secure.then_some(tls),
        credentials: (!name.is_empty() && !password.is_empty()).then_some(user),
        connect_timeout: duration("dial-timeout").unwrap_or(GRPC_TIMEOUT_DEFAULT),
        // With 0, each of etcd's requests would expire at once, and the member would never start.
        timeout: duration("request-timeout").or(defaults.timeout),
        keep_alive_every: duration("keepalive-time").unwrap_or(NO_PINGS),
        keep_alive_timeout: duration("keepalive-timeout").unwrap_or(GRPC_TIMEOUT_DEFAULT),
        ..defaults
    })
}

/// Formats member names and peer URLs as an `--initial-cluster` value, sorted as in etcd.
pub fn format_initial_cluster<'a>(
    members: impl IntoIterator<Item = (&'a String, &'a Urls)>,
) -> String {
    let urls = |(name, urls): (&String, &Urls)| {
        urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>()
    };
    let mut entries: Vec<String> = members.into_iter().flat_map(urls).collect();
    entries.sort_unstable();
    entries.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    #[test]
    fn a_zero_discovery_duration_lifts_the_limit_as_in_etcd() {
        let flags = ["dial-timeout", "keepalive-time", "keepalive-timeout"]
            .map(|name| format!("--discovery-{name}=0"));
        let config = Config::from_flags(flags.iter().map(String::as_str)).unwrap();
        let options = config.cluster.discovery_client;
        assert_eq!(
            [options.connect_timeout, options.keep_alive_every, options.keep_alive_timeout],
            [GRPC_TIMEOUT_DEFAULT, NO_PINGS, GRPC_TIMEOUT_DEFAULT]
        );
    }
}
