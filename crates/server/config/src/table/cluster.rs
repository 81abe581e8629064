//! Flags for bootstrap, membership and Raft.

use super::row::{FlagDefinition, flag};
use crate::value::SettingType;

/// The default of `--name`.
pub(crate) const NAME_DEFAULT: &str = "default";

pub(super) const COMMON: &[FlagDefinition] = &[
    flag("name", SettingType::Text, "default", "member name, as it appears in --initial-cluster"),
    flag("data-dir", SettingType::Text, "", "data directory; if empty, <name>.etcd"),
    flag(
        "listen-client-urls",
        SettingType::Urls,
        "http://localhost:2379",
        "URLs on which to listen for clients",
    ),
    flag(
        "advertise-client-urls",
        SettingType::Urls,
        "http://localhost:2379",
        "client URLs to publish in the member list",
    ),
    flag(
        "listen-peer-urls",
        SettingType::Urls,
        "http://localhost:2380",
        "URLs on which to listen for other members",
    ),
    flag(
        "initial-advertise-peer-urls",
        SettingType::Urls,
        "http://localhost:2380",
        "peer URLs of this member, as they appear in --initial-cluster",
    ),
    flag(
        "initial-cluster",
        SettingType::Text,
        "default=http://localhost:2380",
        "all members at bootstrap, as in m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380",
    ),
    flag(
        "initial-cluster-state",
        SettingType::OneOf(&["new", "existing"]),
        "new",
        "new to bootstrap a cluster, or existing to join one",
    ),
    flag(
        "initial-cluster-token",
        SettingType::Text,
        "etcd-cluster",
        "name that makes the cluster ID and the member IDs unique at bootstrap",
    ),
    flag(
        "config-file",
        SettingType::Text,
        "",
        "YAML or JSON configuration file; all other flags and variables are then ignored",
    ),
    flag("version", SettingType::Bool, "false", "print the version and exit"),
];

pub(super) const RAFT: &[FlagDefinition] = &[
    flag("heartbeat-interval", SettingType::Uint, "100", "Raft heartbeat interval in milliseconds"),
    flag("election-timeout", SettingType::Uint, "1000", "Raft election timeout in milliseconds"),
    flag(
        "leader-priority",
        SettingType::Int,
        "0",
        "the healthy voter with the highest priority becomes the leader",
    ),
    flag(
        "max-learners",
        SettingType::Int,
        "1",
        "maximum number of learners, including read replicas",
    ),
    flag(
        "learner-serves",
        SettingType::Bool,
        "false",
        "as a learner, be a read replica that serves all calls",
    ),
    flag(
        "standby",
        SettingType::Bool,
        "false",
        "be a read replica that the autopilot never promotes or removes, and report the lag",
    ),
    flag(
        "auto-promote-learners",
        SettingType::Bool,
        "false",
        "as the leader, promote each learner that has caught up",
    ),
    flag(
        "strict-reconfig-check",
        SettingType::Bool,
        "true",
        "reject membership changes that would cost the quorum",
    ),
    flag(
        "pre-vote",
        SettingType::Bool,
        "true",
        "use Raft pre-vote, which prevents disruptive elections",
    ),
    flag(
        "initial-election-tick-advance",
        SettingType::Bool,
        "true",
        "shorten the first election timeout at startup",
    ),
    flag(
        "snapshot-count",
        SettingType::Uint,
        "10000",
        "applied entries after which the Raft log is trimmed",
    ),
    flag(
        "snapshot-rate-limit",
        SettingType::Text,
        "",
        "bytes per second for each snapshot sent to a peer, such as 50MB; unlimited by default",
    ),
    flag(
        "snapshot-catchup-entries",
        SettingType::Uint,
        "5000",
        "log entries kept for slow followers; if unset, a leader keeps up to the store's size",
    ),
    flag(
        "downgrade-check-time",
        SettingType::Duration,
        "5s",
        "interval of downgrade status checks",
    ),
];

pub(super) const AUTOPILOT: &[FlagDefinition] = &[
    flag(
        "autopilot",
        SettingType::Bool,
        "false",
        "bootstrap, join and repair automatically, and replace dead voters",
    ),
    flag(
        "autopilot-founders",
        SettingType::Urls,
        "",
        "peer URLs of the bootstrap members, which form a cluster if all of them are empty",
    ),
    flag(
        "autopilot-peers",
        SettingType::Urls,
        "",
        "more peer URLs at which to look for the cluster; a DNS name means all its addresses",
    ),
    flag(
        "autopilot-replace-after",
        SettingType::Period,
        "1h0m0s",
        "how long a voter may be down before a read replica replaces it",
    ),
    flag(
        "autopilot-restore",
        SettingType::Bool,
        "false",
        "if all bootstrap members are empty, restore the newest backup instead of waiting",
    ),
    flag(
        "autopilot-restore-from",
        SettingType::Text,
        "",
        "read-only directory or bucket to restore from, if not --backup-target",
    ),
    flag(
        "autopilot-restore-time",
        SettingType::Text,
        "",
        "point-in-time restore: the state at this time, such as 2026-01-31T15:04:05Z",
    ),
    flag("autopilot-restore-rev", SettingType::Int, "0", "restore exactly this revision"),
    flag(
        "autopilot-restore-number",
        SettingType::Text,
        "0",
        "restore the backup with this number or name",
    ),
    flag(
        "autopilot-restore-skip-hash-check",
        SettingType::Bool,
        "false",
        "restore even if the data does not match the recorded hash",
    ),
    flag(
        "backup-identity-file",
        SettingType::Text,
        "",
        "file with the age private key; it is read only for --autopilot-restore",
    ),
    flag(
        "machine-dir",
        SettingType::Text,
        "",
        "directory from `etcdd init` or `etcdd join`, whose certificates the member renews",
    ),
    flag(
        "certificate-life",
        SettingType::Period,
        "2160h0m0s",
        "lifetime of the certificates that this member signs for itself and other machines",
    ),
    flag(
        "tls-san",
        SettingType::Text,
        "",
        "comma-separated extra SANs for the server certificate in --machine-dir",
    ),
];

pub(super) const DISCOVERY: &[FlagDefinition] = &[
    flag(
        "discovery-srv",
        SettingType::Text,
        "",
        "domain whose DNS SRV records list the bootstrap members",
    ),
    flag("discovery-srv-name", SettingType::Text, "", "suffix added to the SRV service name"),
    flag(
        "discovery-endpoints",
        SettingType::Text,
        "",
        "endpoints of the discovery service, which is another cluster",
    ),
    flag("discovery-token", SettingType::Text, "", "name of this cluster in the discovery service"),
    flag(
        "discovery-user",
        SettingType::Text,
        "",
        "user, or user:password, for the discovery service",
    ),
    flag("discovery-password", SettingType::Text, "", "password for --discovery-user"),
    flag(
        "discovery-cacert",
        SettingType::Text,
        "",
        "CA bundle that verifies the discovery service",
    ),
    flag("discovery-cert", SettingType::Text, "", "client certificate for the discovery service"),
    flag("discovery-key", SettingType::Text, "", "key for --discovery-cert"),
    flag(
        "discovery-insecure-transport",
        SettingType::Bool,
        "true",
        "connect to the discovery service without TLS",
    ),
    flag(
        "discovery-insecure-skip-tls-verify",
        SettingType::Bool,
        "false",
        "accept any certificate from the discovery service",
    ),
    flag(
        "discovery-dial-timeout",
        SettingType::Duration,
        "2s",
        "connect timeout for the discovery service",
    ),
    flag(
        "discovery-request-timeout",
        SettingType::Duration,
        "5s",
        "request timeout for the discovery service",
    ),
    flag(
        "discovery-keepalive-time",
        SettingType::Duration,
        "2s",
        "interval of pings to the discovery service",
    ),
    flag(
        "discovery-keepalive-timeout",
        SettingType::Duration,
        "6s",
        "ping timeout for the discovery service",
    ),
    flag(
        "discovery-fallback",
        SettingType::OneOf(&["exit", "proxy"]),
        "exit",
        "only exit is supported",
    ),
];
