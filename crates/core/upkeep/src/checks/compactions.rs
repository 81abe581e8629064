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
use super::verdict::{
    Fingerprint, Fingerprints, LeaderPosition, collect_hashes, find_outliers, take_etcd_members,
};
use crate::broadcast::{Broadcast, PeerResponses};
use crate::effect::{Task, TaskId};
use crate::error::TaskError;
use crate::facts::{LeaderTimer, UpkeepFacts};
use crate::io::TaskIo;
use crate::peer_rpc::{CheckHashRequest, Hashed, PeerRequest, PeerResponse};
use crate::request_error::RequestError;

/// How many compaction hashes a member retains, as in etcd. The oldest one is dropped first.
pub const COMPACTION_HASHES_MAX: usize = 10;

/// The state machine of the periodic compact hash check.
#[derive(Default)]
pub(crate) struct CompactionChecks {
    timer: LeaderTimer,
    /// The unverified compactions for which this member has a hash.
    unverified: BTreeSet<Revision>,
    /// How many compactions this round has compared.
    checked: usize,
    phase: CompactionCheckPhase,
}

#[derive(Default)]
enum CompactionCheckPhase {
    #[default]
    Idle,
    /// Refreshing the state, before checking the newest compaction below this revision.
    ReadingState(Revision, TaskId),
    Hashing(Revision, LeaderPosition, Arc<Members>, Broadcast),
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

    pub(crate) fn advance(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<()> {
        use CompactionCheckPhase::*;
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
                    let (check_id, index, revision) =
                        (io.next_id(), facts.state.applied.index.0, at.0);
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
                let hashes = collect_hashes(io.node, at.0, responses).into_iter();
                let contents: Fingerprints =
                    hashes.map(|(id, one)| (id, Fingerprint::of(one))).collect();
                Some(QueryingEtcd(*at, *before, Arc::clone(members), contents, broadcast))
            }
            QueryingEtcd(at, before, members, contents, broadcast) => {
                let responses = broadcast.wait(io)?;
                let (contents, lacking) =
                    add_etcd_hashes(contents.clone(), io.node, *at, responses);
                let (corrupt, peers) =
                    (find_outliers(&contents, members), contents.len().max(1) - 1);
                if !corrupt.is_empty() {
                    let message = "Detected compaction hash mismatch";
                    Some(RaisingAlarms(PendingAlarms::new(*before, (contents, corrupt), message)))
                } else if contents.len() + lacking == members.current.len() {
                    log_match(*at, peers, lacking);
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

/// Adds the etcd members' hashes to `contents`. Also returns how many etcd members have no hash of
/// this compaction: etcd loses the hash when it restarts, and older releases do not store one.
fn add_etcd_hashes(
    mut contents: Fingerprints,
    node: NodeId,
    at: Revision,
    mut responses: PeerResponses,
) -> (Fingerprints, usize) {
    let (own, queried) = (contents.get(&node).map(|own| own.compacted), responses.len());
    responses.retain(|_, response| match response {
        Ok(PeerResponse::Hashed(hashed)) => Some(hashed.compacted) == own,
        Err(TaskError::Request(RequestError::Refused(Refusal::Compacted))) => false,
        _ => true,
    });
    let lacking = queried - responses.len();
    for (id, hashed) in collect_hashes(node, at.0, responses) {
        // Before 3.6, etcd's response does not include the revision.
        contents.insert(id, Fingerprint::of(Hashed { revision: at.0, ..hashed }));
    }
    (contents, lacking)
}

fn log_match(at: Revision, peers: usize, lacking: usize) {
    let checked = if lacking == 0 { "whole cluster" } else { "all members that have it" };
    info!(
        "number-of-peers-checked" = peers,
        "revision" = at.0,
        "successfully checked hash on {checked}"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcd_counts_only_if_it_has_the_hash_of_the_compaction() {
        let own = Hashed { hash: 1, revision: 10, compacted: 3, newest: 12 };
        let response =
            |compacted| Ok(PeerResponse::Hashed(Hashed { revision: 0, compacted, ..own }));
        let refused = |refusal| Err(TaskError::Request(RequestError::Refused(refusal)));
        let responses =
            [response(3), response(10), refused(Refusal::Compacted), refused(Refusal::Future)];
        let responses: PeerResponses = (2..).map(NodeId).zip(responses).collect();
        let of = |id| (NodeId(id), Fingerprint::of(own));
        let found =
            add_etcd_hashes(Fingerprints::from([of(1)]), NodeId(1), Revision(10), responses);
        assert_eq!(found, (Fingerprints::from([of(1), of(2)]), 2));
    }
}
