//! The leader's compact hash check: compares the hashes that all members computed during their
//! compactions, and raises the CORRUPT alarm on a mismatch.
//!
//! A round checks the compactions since the last verified one, newest first. It stops at the first
//! one that has a mismatch or matches on all members.
//!
//! etcd members do not implement `PeerRequest::CheckHash`, so they are sent `HashKV` at the
//! compacted revision instead.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;

use state::{Members, Refusal};
use tracing::{info, warn};
use units::{NodeId, Revision};

use super::alarms::PendingAlarms;
use super::evaluation::{
    Fingerprint, Fingerprints, LeaderPosition, collect_hashes, find_outliers, take_etcd_members,
};
use crate::broadcast::{Broadcast, PeerResponses};
use crate::effect::{Task, TaskId};
use crate::error::TaskError;
use crate::facts::{LeaderTimer, UpkeepFacts};
use crate::io::TaskIo;
use crate::peer_rpc::{CheckHashRequest, HashReport, PeerRequest, PeerResponse};
use crate::request_error::RequestError;

/// How many compaction hashes a member retains, as in etcd. The oldest one is dropped first.
pub const COMPACTION_HASHES_MAX: usize = 10;

/// The state machine of the periodic compact hash check.
#[derive(Default)]
pub(crate) struct CompactionChecks {
    timer: LeaderTimer,
    /// The revisions of the unverified compactions for which this member has a hash.
    unverified: BTreeSet<Revision>,
    /// How many compactions this round has compared.
    checked: usize,
    phase: CompactionCheckPhase,
}

#[derive(Default)]
enum CompactionCheckPhase {
    #[default]
    Idle,
    /// Refreshing the local state, before checking the newest compaction below this revision.
    ReadingState(Revision, TaskId),
    /// Waiting for each member's hash of the compaction to this revision. Also holds the leader's
    /// position and the membership at the time of the request.
    Hashing(Revision, LeaderPosition, Arc<Members>, Broadcast),
    /// Waiting for the etcd members' `HashKV` responses. Also holds the hashes collected so far.
    QueryingEtcd(Revision, LeaderPosition, Arc<Members>, Fingerprints, Broadcast),
    RaisingAlarms(PendingAlarms),
}

impl CompactionChecks {
    /// Records that this member has a hash of the compaction at `revision`.
    pub(crate) fn add(&mut self, revision: Revision) {
        self.unverified.insert(revision);
        if self.unverified.len() > COMPACTION_HASHES_MAX {
            self.unverified.pop_first();
        }
    }

    /// Forgets all compactions, because the data that their hashes cover was replaced.
    pub(crate) fn clear(&mut self) {
        self.unverified.clear();
    }

    /// Moves the check to its next phase. Returns `None` if the current phase has to wait, so `?`
    /// works like `.await`: the method is called again after the next event.
    pub(crate) fn advance(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<()> {
        use CompactionCheckPhase::*;
        // `next` is `None` when the round has finished.
        let next = match &mut self.phase {
            Idle => {
                self.timer.wait(io, facts, facts.config.checks.compactions)?;
                info!("local-member-id" = %io.node, "starting compact hash check");
                self.checked = 0;
                Some(ReadingState(Revision(i64::MAX), io.run(Task::ReportState)))
            }
            ReadingState(below, task) => {
                let newest = self.unverified.range(..*below).next_back();
                io.result(*task)?.ok().and(newest).map(|&at| {
                    self.checked += 1;
                    let check_id = io.next_id();
                    let index = facts.state.applied.index.0;
                    let revision = at.0;
                    let request =
                        CheckHashRequest { check_id, index, revision, is_compaction: true };
                    let broadcast =
                        Broadcast::start(io, facts.members(), PeerRequest::CheckHash(request));
                    Hashing(
                        at,
                        LeaderPosition::of(facts),
                        Arc::clone(&facts.state.members),
                        broadcast,
                    )
                })
            }
            Hashing(at, before, members, broadcast) => {
                let mut responses = broadcast.wait(io)?;
                let etcd_members = take_etcd_members(facts, &mut responses);
                let broadcast = Broadcast::start(io, etcd_members, PeerRequest::Hash(at.0));
                let reports = collect_hashes(io.node, at.0, responses).into_iter();
                let hashes: Fingerprints =
                    reports.map(|(id, report)| (id, Fingerprint::of(report))).collect();
                Some(QueryingEtcd(*at, *before, Arc::clone(members), hashes, broadcast))
            }
            QueryingEtcd(at, before, members, hashes, broadcast) => {
                let responses = broadcast.wait(io)?;
                let (hashes, missing) = add_etcd_hashes(hashes.clone(), io.node, *at, responses);
                let corrupt = find_outliers(&hashes, members);
                let peers = hashes.len().max(1) - 1;
                if !corrupt.is_empty() {
                    let message = "Detected compaction hash mismatch";
                    Some(RaisingAlarms(PendingAlarms::new(*before, (hashes, corrupt), message)))
                } else if hashes.len() + missing == members.current.len() {
                    log_match(*at, peers, missing);
                    self.unverified.retain(|revision| revision > at);
                    None
                } else {
                    warn!(
                        "number-of-peers-checked" = peers,
                        "revision" = at.0,
                        "skipped revision in compaction hash check; was not able to check all peers"
                    );
                    Some(ReadingState(*at, io.run(Task::ReportState)))
                }
            }
            RaisingAlarms(alarms) => {
                alarms.raise_all(io, facts)?;
                None
            }
        };
        if next.is_none() {
            info!("number-of-hashes-checked" = self.checked, "finished compaction hash check");
        }
        self.phase = next.unwrap_or_default();
        Some(())
    }
}

/// Adds the etcd members' hashes of the compaction to revision `at` to `hashes`. Also returns how
/// many etcd members have no hash of this compaction: etcd loses the hash when it restarts, and
/// older etcd releases do not store one.
fn add_etcd_hashes(
    mut hashes: Fingerprints,
    node: NodeId,
    at: Revision,
    mut responses: PeerResponses,
) -> (Fingerprints, usize) {
    let own_compacted = hashes.get(&node).map(|own_compacted| own_compacted.compacted);
    let queried = responses.len();
    responses.retain(|_, response| match response {
        Ok(PeerResponse::HashReport(report)) => Some(report.compacted) == own_compacted,
        Err(TaskError::Request(RequestError::Refused(Refusal::Compacted))) => false,
        _ => true,
    });
    let missing = queried - responses.len();
    for (id, report) in collect_hashes(node, at.0, responses) {
        // Before 3.6, etcd's response does not include the revision.
        hashes.insert(id, Fingerprint::of(HashReport { revision: at.0, ..report }));
    }
    (hashes, missing)
}

/// Logs that all hashes of a compaction match. `missing` counts the members that have no hash of
/// it.
fn log_match(at: Revision, peers: usize, missing: usize) {
    let scope = if missing == 0 { "whole cluster" } else { "all members that have it" };
    info!(
        "number-of-peers-checked" = peers,
        "revision" = at.0,
        "successfully checked hash on {scope}"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_etcd_member_is_compared_only_if_it_has_the_compaction_hash() {
        let own = HashReport { hash: 1, revision: 10, compacted: 3, newest: 12 };
        let response =
            |compacted| Ok(PeerResponse::HashReport(HashReport { revision: 0, compacted, ..own }));
        let refused = |refusal| Err(TaskError::Request(RequestError::Refused(refusal)));
        let responses =
            [response(3), response(10), refused(Refusal::Compacted), refused(Refusal::Future)];
        let responses: PeerResponses = (2..).map(NodeId).zip(responses).collect();
        let entry = |id| (NodeId(id), Fingerprint::of(own));
        let found =
            add_etcd_hashes(Fingerprints::from([entry(1)]), NodeId(1), Revision(10), responses);
        assert_eq!(found, (Fingerprints::from([entry(1), entry(2)]), 2));
    }
}
