//! Formats a member's settings for the `starting an etcd server` log line. The fields and their
//! order match etcd's, because tools parse them. This module also lists the feature gates for
//! metrics, and the settings that are compared between members.

use std::env::consts::OS;
use std::thread;
use std::time::Duration;

use client::Credentials;
use serde_json::{Value as Json, json};
use urls::Urls;

use crate::build_info::{GO_VERSION, architecture, git_sha};
use crate::cluster::format_initial_cluster;
use crate::gates::{GateState, gate_states};
use crate::{ClusterState, Config, LeaseCheckpoints};

type StartupLogField = (&'static str, Json);

impl Config {
    /// Returns the state of every feature gate, for metrics.
    pub fn feature_gate_states(&self) -> Vec<GateState> {
        gate_states(|gate| {
            Some(match gate {
                "CompactHashCheck" => self.recovery.compact_hash_check,
                "FastLeaseKeepAlive" => self.keyspace.fast_lease_keep_alive,
                "InitialCorruptCheck" => self.recovery.initial_corrupt_check,
                "LeaseCheckpoint" => self.keyspace.lease_checkpoints != LeaseCheckpoints::Never,
                "LeaseCheckpointPersist" => {
                    self.keyspace.lease_checkpoints == LeaseCheckpoints::Stored
                }
                "PriorityRequest" => self.keyspace.priority_request,
                "SetMemberLocalAddr" => self.peers.set_member_local_addr,
                _ => return None,
            })
        })
    }

    /// Returns the fields of the startup log line. `is_initialized` is whether the member already
    /// has a Raft log, and therefore belongs to a cluster.
    pub fn startup_log_fields(&self, is_initialized: bool, release: &str) -> Vec<StartupLogField> {
        let mut fields = build_fields(release);
        fields.push(("member-initialized", json!(is_initialized)));
        fields.extend(self.member_fields());
        fields.extend(self.address_fields(is_initialized));
        fields.extend(self.limit_fields());
        fields.extend(self.maintenance_fields());
        fields.extend(self.discovery_fields());
        fields.push(("downgrade-check-interval", duration(self.cluster.downgrade_check_interval)));
        fields.push(("max-learners", json!(self.cluster.learners_max)));
        fields.push(("v2-deprecation", json!("write-only")));
        fields
    }

    /// Returns the settings that should be equal on all members, as flag names and values. The
    /// [live settings](Self::live_settings) are not included.
    pub fn cross_checked_settings(&self) -> Vec<(&'static str, String)> {
        let mut settings = vec![
            (
                "audit-log-outputs",
                if self.audit.outputs.is_empty() { "off" } else { "on" }.to_owned(),
            ),
            ("election-timeout", self.raft.election_timeout.as_millis().to_string()),
            ("heartbeat-interval", self.raft.heartbeat.as_millis().to_string()),
            ("learner-serves", self.serves_as_learner().to_string()),
            ("max-learners", self.cluster.learners_max.to_string()),
            ("max-request-bytes", self.clients.request_bytes_max.to_string()),
            ("max-txn-ops", self.keyspace.txn_ops_max.to_string()),
            ("pre-vote", self.raft.pre_vote.to_string()),
        ];
        let autopilot = &self.autopilot;
        settings.extend(autopilot.is_on.then(|| ("autopilot", "true".to_owned())));
        if autopilot.machine_dir.is_some() {
            settings.push(("certificate-life", go::format_duration(autopilot.certificate_life)));
        }
        // `--consensus` is listed only for `journal`, because members with the other consensus
        // implementations can be mixed in one cluster.
        if let Some(journal) = &self.storage.journal {
            settings.push(("consensus", "journal".to_owned()));
            settings.push(("journal-checkpoint-bytes", journal.checkpoint_bytes_min.to_string()));
        }
        settings
    }

    fn member_fields(&self) -> [StartupLogField; 13] {
        let wal_dir = json!(self.storage.wal_dir.as_deref().unwrap_or("".as_ref()));
        [
            ("name", json!(self.name)),
            ("data-dir", json!(self.storage.data_dir)),
            ("wal-dir", wal_dir.clone()),
            ("wal-dir-dedicated", wal_dir),
            ("member-dir", json!(self.storage.data_dir.join("member"))),
            ("force-new-cluster", json!(self.recovery.force_new)),
            ("heartbeat-interval", json!(format!("{:?}", self.raft.heartbeat))),
            ("election-timeout", json!(format!("{:?}", self.raft.election_timeout))),
            ("initial-election-tick-advance", json!(self.raft.initial_election_tick_advance)),
            ("snapshot-count", json!(self.raft.snapshot_count)),
            ("max-wals", json!(self.raft.wals_max)),
            ("max-snapshots", json!(self.raft.snapshots_max)),
            ("snapshot-catchup-entries", json!(self.raft.snapshot_catchup_entries)),
        ]
    }

    fn address_fields(&self, is_initialized: bool) -> [StartupLogField; 11] {
        let metrics = self.monitoring.listen_urls.as_ref().map_or_else(Vec::new, Urls::to_strings);
        // etcd ignores `--initial-cluster` and its token once the member is initialized.
        let (cluster, token) = match is_initialized {
            true => (String::new(), ""),
            false => (
                format_initial_cluster(&self.cluster.initial_members),
                &*self.cluster.initial_token,
            ),
        };
        let state = match self.cluster.initial_state {
            ClusterState::New => "new",
            ClusterState::Existing => "existing",
        };
        let local = self.local_address().map(|address| address.to_string());
        [
            ("initial-advertise-peer-urls", json!(self.peers.advertise_urls.to_strings())),
            ("listen-peer-urls", json!(self.peers.listen_urls.to_strings())),
            ("advertise-client-urls", json!(self.clients.advertise_urls.to_strings())),
            ("listen-client-urls", json!(self.clients.listen_urls.to_strings())),
            ("listen-metrics-urls", json!(metrics)),
            ("local-address", json!(local.unwrap_or_default())),
            ("cors", json!(self.clients.http.cors)),
            ("host-whitelist", json!(self.clients.http.host_whitelist)),
            ("initial-cluster", json!(cluster)),
            ("initial-cluster-state", json!(state)),
            ("initial-cluster-token", json!(token)),
        ]
    }

    fn limit_fields(&self) -> [StartupLogField; 6] {
        [
            ("quota-backend-bytes", self.keyspace.quota_bytes.map_or(json!(-1), Json::from)),
            ("max-request-bytes", json!(self.clients.request_bytes_max)),
            ("max-concurrent-streams", json!(self.clients.concurrent_streams_max)),
            ("pre-vote", json!(self.raft.pre_vote)),
            ("feature-gates", json!(self.changed_gates())),
            // A legacy etcd flag, which the `InitialCorruptCheck` feature gate replaces.
            ("initial-corrupt-check", json!(false)),
        ]
    }

    fn maintenance_fields(&self) -> [StartupLogField; 5] {
        let (mode, retention) = self.keyspace.auto_compaction.log_fields();
        [
            ("corrupt-check-time-interval", duration(self.recovery.corrupt_check_interval)),
            ("compact-check-time-interval", duration(self.recovery.compact_hash_check_interval)),
            ("auto-compaction-mode", json!(mode)),
            ("auto-compaction-retention", json!(retention)),
            ("auto-compaction-interval", json!(retention)),
        ]
    }

    fn discovery_fields(&self) -> [StartupLogField; 12] {
        let client = &self.cluster.discovery_client;
        let tls = client.tls.clone().unwrap_or_default();
        let (cert, key) = tls.own.map(|pair| (pair.certificate, pair.key)).unwrap_or_default();
        let user = match &client.credentials {
            Some(Credentials::User { name, .. }) => name,
            _ => "",
        };
        [
            ("discovery-token", json!(self.cluster.discovery_token)),
            ("discovery-endpoints", json!(client.endpoints.join(","))),
            ("discovery-dial-timeout", duration(client.connect_timeout)),
            ("discovery-request-timeout", duration(client.timeout)),
            ("discovery-keepalive-time", duration(client.keep_alive_every)),
            ("discovery-keepalive-timeout", duration(client.keep_alive_timeout)),
            ("discovery-insecure-transport", json!(self.cluster.discovery_insecure_transport)),
            ("discovery-insecure-skip-tls-verify", json!(tls.trusts_any_server)),
            ("discovery-cert", json!(cert)),
            ("discovery-key", json!(key)),
            ("discovery-cacert", json!(tls.trusted.unwrap_or_default())),
            ("discovery-user", json!(user)),
        ]
    }

    /// Returns the feature gates that differ from their defaults, sorted by name.
    fn changed_gates(&self) -> String {
        let checkpoints = self.keyspace.lease_checkpoints;
        let gates = [
            ("CompactHashCheck=true", self.recovery.compact_hash_check),
            ("FastLeaseKeepAlive=false", !self.keyspace.fast_lease_keep_alive),
            ("InitialCorruptCheck=true", self.recovery.initial_corrupt_check),
            ("LeaseCheckpoint=true", checkpoints != LeaseCheckpoints::Never),
            ("LeaseCheckpointPersist=true", checkpoints == LeaseCheckpoints::Stored),
            ("PriorityRequest=true", self.keyspace.priority_request),
            ("SetMemberLocalAddr=true", self.peers.set_member_local_addr),
        ];
        let changed = gates.iter().filter(|(_, is_changed)| *is_changed).map(|(gate, _)| *gate);
        changed.collect::<Vec<_>>().join(",")
    }
}

fn build_fields(release: &str) -> Vec<StartupLogField> {
    let processors = thread::available_parallelism().map_or(1, usize::from);
    vec![
        ("etcd-version", json!(proto::ETCD_VERSION.to_string())),
        ("git-sha", json!(git_sha(release))),
        ("go-version", json!(GO_VERSION)),
        ("go-os", json!(OS)),
        ("go-arch", json!(architecture())),
        ("max-cpu-set", json!(processors)),
        ("max-cpu-available", json!(processors)),
    ]
}

/// Formats a duration as Go does. `None`, as for a disabled check, is formatted as 0.
fn duration(duration: impl Into<Option<Duration>>) -> Json {
    json!(go::format_duration(duration.into().unwrap_or_default()))
}
