//! The flags with which a member finds its cluster, and the rules for membership changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use budget::Memory;
use client::Credentials;
use srv::Domain;
use urls::Urls;

use crate::resources::{default_memory, memory_limit};
use crate::table::NAME_DEFAULT;
use crate::{BadConfig, RawSettings};

/// grpc-go's limit for a connection attempt and for a ping, which applies if the flag is 0.
const GRPC_TIMEOUT_DEFAULT: Duration = Duration::from_secs(20);

/// A ping interval that no discovery reaches. It stands for 0, which disables pings in etcd.
const NO_PINGS: Duration = Duration::from_secs(365 * 24 * 3_600);

/// How a member finds its cluster, and the rules for membership changes.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClusterConfig {
    /// `--initial-cluster`: names and peer URLs.
    pub initial_members: BTreeMap<String, Urls>,
    /// `--initial-cluster-state`
    pub initial_state: ClusterState,
    /// `--initial-cluster-token`
    pub initial_token: String,
    /// `--discovery-srv` and `--discovery-srv-name`.
    pub discovery_srv: Option<Domain>,
    /// `--discovery-token`; empty if the member uses no discovery service.
    pub discovery_token: String,
    /// `--discovery-endpoints`, and the other client options for the discovery service.
    pub discovery_client: client::Options,
    /// `--discovery-insecure-transport`, which is retained for the startup log line.
    pub(crate) discovery_insecure_transport: bool,
    /// `--max-learners`
    pub learners_max: usize,
    /// `--learner-serves`: whether this member serves all client calls while it is a learner.
    pub learner_serves: bool,
    /// `--standby`: whether this member is a read replica for the loss of the voters' site. It
    /// implies `--learner-serves`.
    pub is_standby: bool,
    /// `--auto-promote-learners`: whether the leader promotes learners that have caught up.
    pub auto_promote_learners: bool,
    /// `--strict-reconfig-check`
    pub strict_reconfig_check: bool,
    /// `--unsafe-allow-outdated-etcd`: whether to serve alongside an etcd version that lacks some
    /// RBAC checks, although the members' data can then diverge.
    pub allow_outdated_etcd: bool,
    /// `--downgrade-check-time`; `None` disables the check.
    pub downgrade_check_interval: Option<Duration>,
    /// `--memory-limit`, in bytes. `None` selects a fraction of the memory that is available to the
    /// process.
    pub memory_limit: Option<u64>,
}

/// The value of `--initial-cluster-state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    /// This member bootstraps the cluster, alone or with others.
    New,
    /// This member joins an existing cluster, to which it was added.
    Existing,
}

impl ClusterConfig {
    pub(crate) fn from_settings(settings: &RawSettings) -> Result<Self, BadConfig> {
        let name = settings.text("discovery-srv").to_owned();
        let suffix = settings.text("discovery-srv-name").to_owned();
        Ok(Self {
            initial_members: initial_members(settings)?,
            initial_state: cluster_state(settings.text("initial-cluster-state")),
            initial_token: settings.text("initial-cluster-token").to_owned(),
            discovery_srv: (!name.is_empty()).then_some(Domain { name, suffix }),
            discovery_token: settings.text("discovery-token").to_owned(),
            discovery_client: discovery_client(settings)?,
            discovery_insecure_transport: settings.bool("discovery-insecure-transport"),
            learners_max: learners_max(settings.int("max-learners"))?,
            learner_serves: settings.bool("learner-serves") || settings.bool("standby"),
            is_standby: settings.bool("standby"),
            auto_promote_learners: settings.bool("auto-promote-learners"),
            strict_reconfig_check: settings.bool("strict-reconfig-check"),
            allow_outdated_etcd: settings.bool("unsafe-allow-outdated-etcd"),
            downgrade_check_interval: settings.value("downgrade-check-time").positive_duration(),
            memory_limit: memory_limit(settings.text("memory-limit"))
                .map_err(|error| BadConfig::Cluster(error.to_string()))?,
        })
    }

    /// Creates the member's memory budget.
    pub fn memory_budget(&self) -> Memory {
        self.memory_limit.map_or_else(default_memory, Memory::new)
    }
}

fn learners_max(number: i64) -> Result<usize, BadConfig> {
    usize::try_from(number).map_err(|_| BadConfig::TooManyLearners)
}

fn cluster_state(text: &str) -> ClusterState {
    if text == "existing" { ClusterState::Existing } else { ClusterState::New }
}

/// Returns the members in `--initial-cluster`, or only this member if that flag does not apply.
/// With discovery, the other members are looked up at startup.
fn initial_members(settings: &RawSettings) -> Result<BTreeMap<String, Urls>, BadConfig> {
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

/// Returns how many discovery methods are configured.
fn discovery_method_count(settings: &RawSettings) -> usize {
    let flags = ["discovery-srv", "discovery-endpoints"];
    flags.iter().filter(|flag| !settings.text(flag).is_empty()).count()
}

pub(crate) fn check_discovery(settings: &RawSettings) -> Result<(), &'static str> {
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
