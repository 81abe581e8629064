//! Logs changes to the replicated state with etcd's wording. Every member logs these lines, and
//! scripts written for etcd wait for them.
//!
//! Log messages call a mixed cluster "open", and an etcdd-only cluster "closed".
//! `Published::mixed_version` is the etcd version that a mixed cluster admits.

pub(crate) mod accounts;
pub(crate) mod compactions;
pub(crate) mod members;
pub(crate) mod refusals;
pub(crate) mod transfers;

use std::time::Duration;

use go::format_size;
use node::Marker;
use proto::ETCD_VERSION;
use proto::etcdserverpb::{AlarmMember, AlarmType};
use state::mixed::DivergenceRisk;
use state::{Alarms, AppliedBatch, CommandOp, Level, Published, Refusal, Version, describe};
use tracing::{error, info, warn};
use transport::PeerProgram;
use units::{Entry, EntryKind, NodeId};
use upkeep::short_version;

use crate::latest::LatestState;

/// etcd's default for `--quota-backend-bytes`.
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;

/// Logs the state with which a member starts.
pub(crate) fn log_startup(latest: &LatestState, quota_bytes: Option<u64>) {
    let published = latest.published();
    log_restored_state(latest, &published);
    match quota_bytes {
        Some(bytes) => info!(
            "quota-name" = "v3-applier",
            "quota-size-bytes" = bytes,
            "quota-size" = format_size(bytes),
            "enabled backend quota{}",
            if bytes == DEFAULT_QUOTA_BYTES { " with default value" } else { "" }
        ),
        None => info!("quota-name" = "v3-applier", "disabled backend quota"),
    }
    let node = latest.identity.node;
    let version = published.cluster_version;
    info!(
        "local-member-id" = %node,
        "local-server-version" = ETCD_VERSION,
        "cluster-id" = %latest.identity.cluster,
        "cluster-version" = version.map_or_else(|| "to_be_decided".to_owned(), short_version),
        "starting etcd server"
    );
    if let Some(version) = published.mixed_version() {
        log_mixed_cluster(version);
    }
    let term = latest.leader_status().leadership.term;
    info!("logger" = "raft", "{node} became follower at term {term}");
}

/// Logs the state that this member has loaded from its engine, at startup or from a snapshot.
fn log_restored_state(latest: &LatestState, published: &Published) {
    members::log_recovered(latest.identity, &published.members);
    if let Some(version) = published.cluster_version {
        log_capabilities(version);
        info!("cluster-version" = short_version(version), "set cluster version from store");
    }
    let store = published.snapshot.store();
    if store.finished.0 > 0 {
        info!(
            "meta-bucket-name-key" = "finishedCompactRev",
            "restored-compact-revision" = store.finished.0,
            "restored last compact revision"
        );
    }
    info!("current-rev" = published.snapshot.revision().0, "kvstore restored");
    if published.is_compacting() {
        info!("scheduled-compact-revision" = store.compacted.0, "resume scheduled compaction");
    }
}

/// Logs that the cluster's version is known or has changed.
fn log_capabilities(version: Version) {
    info!("cluster-version" = short_version(version), "enabled capabilities for version");
}

/// Logs that this is a mixed cluster, whose members can run this version of etcd.
fn log_mixed_cluster(version: Version) {
    info!("etcd-version" = short_version(version), "the cluster is open for etcd");
}

/// Logs that a peer may have applied an entry differently. This member has applied the entry with a
/// rule that the peer's etcd release does not implement.
pub(crate) fn log_possible_divergence(risk: &DivergenceRisk, peer: NodeId, release: [u16; 3]) {
    warn!(
        "index" = risk.index.0,
        "remote-peer-id" = %peer,
        "program" = %PeerProgram::Etcd(release),
        "difference" = %risk.rule,
        "etcd may have applied an entry differently; comparing the members"
    );
}

/// Logs that this member is out of service (its data must not be served), or back in service.
pub(crate) fn log_service_status(node: NodeId, published: &Published) {
    match published.out_of_service_notice(node) {
        Some(notice) => error!("local-member-id" = %node, "{notice}"),
        None => info!("local-member-id" = %node, "a snapshot has brought this member into service"),
    }
}

/// Logs that this member starts to install the leader's snapshot.
pub(crate) fn log_applying_snapshot(latest: &LatestState, snapshot_metadata: &Marker) {
    log_snapshot(latest, snapshot_metadata, "applying snapshot");
}

/// Logs that the leader's snapshot has replaced this member's state.
pub(crate) fn log_applied_snapshot(latest: &LatestState, snapshot_metadata: &Marker) {
    log_restored_state(latest, &latest.published());
    log_snapshot(latest, snapshot_metadata, "applied snapshot");
}

fn log_snapshot(latest: &LatestState, snapshot_metadata: &Marker, message: &str) {
    info!(
        "current-applied-index" = latest.published().applied.index.0,
        "incoming-leader-snapshot-index" = snapshot_metadata.position.index.0,
        "incoming-leader-snapshot-term" = snapshot_metadata.position.term.0,
        "{message}"
    );
}

/// Logs a line if a batch of applied entries has scheduled a compaction, and a warning if it has
/// exceeded the storage quota.
pub(crate) fn log_compaction_and_quota(
    applied: &AppliedBatch,
    quota_bytes: impl Fn() -> Option<u64>,
) {
    if let Some(revision) = applied.compacted {
        info!("revision" = revision.0, "compact tree index");
    }
    if applied
        .proposals
        .iter()
        .any(|proposal| matches!(CommandOp::of(proposal), CommandOp::Alarm(_)))
    {
        warn!(
            "quota-size-bytes" = quota_bytes(),
            "quota-size" = quota_bytes().map(format_size),
            "error" = refusals::etcd_log_text(Refusal::NoSpace),
            "message exceeded backend quota; raising alarm"
        );
    }
}

/// Logs the alarms that were raised or cleared. The wording is that of etcd 3.5, because 3.7 has no
/// such lines.
fn log_alarm_changes(previous: &Alarms, current: &Alarms) {
    if previous == current {
        return;
    }
    let previous = previous.of(AlarmType::None);
    let current = current.of(AlarmType::None);
    let log = |alarm: &AlarmMember, message: &str| {
        let kind = alarm.alarm().as_str_name();
        let member = NodeId(alarm.member_id);
        warn!("alarm" = kind, "from" = %member, "{message}");
    };
    for alarm in current.iter().filter(|alarm| !previous.contains(alarm)) {
        log(alarm, "alarm raised");
    }
    for alarm in previous.iter().filter(|alarm| !current.contains(alarm)) {
        log(alarm, "alarm disarmed");
    }
}

/// Logs how `published` differs from the previous state: in cluster version, alarms, downgrade,
/// mixed mode, service status and command level.
pub(crate) fn log_cluster_changes(latest: &LatestState, published: &Published) {
    let previous = latest.published();
    let cluster = latest.identity.cluster;
    let node = latest.identity.node;
    match (previous.cluster_version, published.cluster_version) {
        (None, Some(version)) => info!(
            "cluster-id" = %cluster,
            "local-member-id" = %node,
            "cluster-version" = short_version(version),
            "set initial cluster version"
        ),
        (Some(from), Some(to)) if from != to => info!(
            "cluster-id" = %cluster,
            "local-member-id" = %node,
            "from" = short_version(from),
            "to" = short_version(to),
            "updated cluster version"
        ),
        _ => {}
    }
    if let Some(version) = published.cluster_version
        && previous.cluster_version != Some(version)
    {
        log_capabilities(version);
    }
    log_alarm_changes(&previous.alarms, &published.alarms);
    if let Some(target) = published.downgrade
        && published.cluster_version == Some(target)
        && previous.cluster_version != Some(target)
    {
        info!("target-version" = %target, "The server is ready to downgrade");
    }
    match (previous.mixed_version(), published.mixed_version()) {
        (from, Some(to)) if from != Some(to) => log_mixed_cluster(to),
        (Some(_), None) => info!("cluster-id" = %cluster, "the cluster is closed"),
        _ => {}
    }
    if previous.out_of_service() != published.out_of_service() {
        log_service_status(node, published);
    }
    let Level(from) = previous.level;
    let Level(to) = published.level;
    // The level falls only when the cluster becomes a mixed cluster, which is logged above.
    if from < to {
        info!(
            "cluster-id" = %cluster,
            "local-member-id" = %node,
            "from" = from,
            "to" = to,
            "updated command level; older versions of etcdd cannot join any more"
        );
    }
}

/// Logs that entries took longer to apply than expected. They are applied as one batch, so the line
/// shows only the largest command.
pub(crate) fn log_slow_apply(entries: &[Entry], took: Duration, expected: Duration) {
    let commands = entries.iter().filter(|entry| entry.kind == EntryKind::Normal);
    let largest = commands.max_by_key(|entry| entry.data.len());
    let largest = largest.and_then(|entry| state::decode(entry.data.clone()).ok());
    warn!(
        "took" = ?took,
        "expected-duration" = ?expected,
        "prefix" = "",
        "request" = largest.as_ref().map(describe::command),
        "entries" = entries.len(),
        "apply request took too long"
    );
}
