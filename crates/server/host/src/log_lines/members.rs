//! Logs membership changes with etcd's wording.

use std::sync::Arc;

use raftlog::Identity;
use state::{Member, MemberChange, Members, Published, predict_members};
use tracing::{error, info, warn};
use units::{Entry, EntryKind, NodeId};

use super::refusals;
use crate::error::Error;

/// Logs each membership change in a batch of entries. `previous` is the state before the batch.
///
/// The changes are replayed on a copy of the member list, because a batch can add a member and
/// remove it again. Comparing the states before and after the batch would miss that.
pub(crate) fn log_applied_changes(
    identity: Identity,
    previous: &Published,
    entries: &[Entry],
    learners_max: usize,
) {
    let mut members = Arc::clone(&previous.members);
    let is_change = |entry: &&Entry| {
        entry.kind == EntryKind::ConfChange && entry.index > previous.applied.index
    };
    for entry in entries.iter().filter(is_change) {
        let Some(change) = MemberChange::of_entry(entry) else { continue };
        if let Err(refusal) = members.admit(&change, learners_max) {
            error!(
                "error" = refusals::etcd_log_text(refusal),
                "Validation on configuration change failed"
            );
            continue;
        }
        let before = members.current.get(&change.id()).cloned();
        members = predict_members(previous, members, entry, learners_max);
        log_configuration(identity.node, &members);
        if let Some(member) = members.current.get(&change.id()).or(before.as_ref()) {
            log_accepted_change(identity, &change, member);
        }
    }
}

/// Logs the members of a state that was loaded from the engine.
pub(super) fn log_recovered(identity: Identity, members: &Members) {
    for (id, member) in &members.current {
        info!(
            "cluster-id" = %identity.cluster,
            "local-member-id" = %identity.node,
            "recovered-remote-peer-id" = %id,
            "recovered-remote-peer-urls" = ?member.peer_urls,
            "recovered-remote-peer-is-learner" = member.is_learner,
            "recovered/added member from store"
        );
    }
    log_configuration(identity.node, members);
}

/// Logs that a change was committed, whether the state machine then accepted or refused it. Only
/// the member that proposed the change logs this.
pub(crate) fn log_committed_change(node: NodeId, change: &MemberChange) {
    let kind = match change {
        MemberChange::Add(member) if member.is_learner => "ConfChangeAddLearnerNode",
        MemberChange::Add(_) | MemberChange::Promote { .. } => "ConfChangeAddNode",
        MemberChange::Remove { .. } => "ConfChangeRemoveNode",
        MemberChange::Update { .. } => "ConfChangeUpdateNode",
    };
    info!(
        "local-member-id" = %node,
        "raft-conf-change" = kind,
        "raft-conf-change-node-id" = %change.id(),
        "applied a configuration change through raft"
    );
}

/// Logs that a change was rejected without being proposed, because the cluster could lose its
/// quorum.
pub(crate) fn log_unsafe_change(node: NodeId, change: &MemberChange, error: Error) {
    let (operation, added, required_peers) = match change {
        MemberChange::Add(member) => ("add", Some(member), "majority"),
        MemberChange::Promote { .. } => ("promote", None, "majority"),
        MemberChange::Remove { .. } => ("remove", None, "all"),
        MemberChange::Update { .. } => return,
    };
    // etcd uses a different field name for the member ID with each of the two errors.
    let id_field =
        |expected: Error| (added.is_none() && error == expected).then(|| change.id().to_string());
    let (reason, error_text) = match error {
        Error::NotEnoughStarted => (
            "not enough healthy members".to_owned(),
            "etcdserver: re-configuration failed due to not enough started members",
        ),
        Error::Unhealthy => (
            format!(
                "local member has not been connected to {required_peers} peers, reconfigure breaks \
                 active \
                 quorum"
            ),
            "etcdserver: unhealthy cluster",
        ),
        _ => return,
    };
    warn!(
        "local-member-id" = %node,
        "requested-member-add" = added.map(|member| member.peer_urls.join(",")),
        "requested-member-remove-id" = id_field(Error::NotEnoughStarted),
        "requested-member-remove" = id_field(Error::Unhealthy),
        "error" = error_text,
        "rejecting member {operation} request; {reason}"
    );
}

fn log_accepted_change(identity: Identity, change: &MemberChange, member: &Member) {
    let cluster = identity.cluster;
    let node = identity.node;
    let id = change.id();
    match change {
        MemberChange::Add(_) => info!(
            "cluster-id" = %cluster,
            "local-member-id" = %node,
            "added-peer-id" = %id,
            "added-peer-peer-urls" = ?member.peer_urls,
            "added-peer-is-learner" = member.is_learner,
            "added member"
        ),
        MemberChange::Promote { .. } => info!(
            "cluster-id" = %cluster,
            "local-member-id" = %node,
            "promoted-member-id" = %id,
            "promote member"
        ),
        MemberChange::Remove { .. } => info!(
            "cluster-id" = %cluster,
            "local-member-id" = %node,
            "removed-remote-peer-id" = %id,
            "removed-remote-peer-urls" = ?member.peer_urls,
            "removed-remote-peer-is-learner" = member.is_learner,
            "removed member"
        ),
        MemberChange::Update { .. } => info!(
            "cluster-id" = %cluster,
            "local-member-id" = %node,
            "updated-remote-peer-id" = %id,
            "updated-remote-peer-urls" = ?member.peer_urls,
            "updated-remote-peer-is-learner" = member.is_learner,
            "updated member"
        ),
    }
}

/// Logs the voters and learners with the wording of etcd's Raft library.
fn log_configuration(node: NodeId, members: &Members) {
    let mut voters = Vec::new();
    let mut learners = Vec::new();
    for (id, member) in &members.current {
        (if member.is_learner { &mut learners } else { &mut voters }).push(id.to_string());
    }
    let mut text = format!("voters=({})", voters.join(" "));
    if !learners.is_empty() {
        text = format!("{text} learners=({})", learners.join(" "));
    }
    info!("logger" = "raft", "{node} switched to configuration {text}");
}
