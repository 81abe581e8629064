//! Fetches the keyspace hashes of all members at the same revision, for `etcdctl migrate`.

use std::time::Duration;

use client::{Client, Reason};
use futures_util::future::join_all;
use proto::migratepb::HashResponse;
use tokio::time::sleep;

use super::inventory::{
    ClusterInventory, InventoryEntry, MemberSoftware, MigrateError, is_out_of_service,
};
use crate::QueryError;

/// The maximum number of rounds of requests to all members. A round is retried if a compaction
/// makes its hashes incomparable. Compactions are minutes apart, so one retry is usually enough.
const ROUNDS_MAX: usize = 6;

/// The maximum number of requests to a member that has not reached the revision yet. With
/// [`RETRY_DELAY`], this allows for an election and the catch-up after it.
const ATTEMPTS_MAX: usize = 20;

/// The delay before a retry.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The members' hashes, all covering the same revision range.
pub(super) struct ComparableHashes {
    pub(super) revision: i64,
    /// One result per member, in inventory order. An error explains why a member has no hash.
    pub(super) by_member: Vec<Result<u32, QueryError>>,
}

/// A member's hash, with its compacted revision and its current revision.
#[derive(Clone, Copy, Debug)]
struct MemberHash {
    hash: u32,
    compacted_revision: i64,
    current_revision: i64,
}

/// The outcome of a hash request to a member, or `None` if the member cannot be queried.
type HashOutcome = Option<Result<MemberHash, MigrateError>>;

pub(super) async fn fetch_hashes(
    inventory: &ClusterInventory,
) -> Result<ComparableHashes, MigrateError> {
    let serving = inventory.connections().filter(|connection| !is_out_of_service(connection));
    let headers = serving.filter_map(|connection| connection.status.header);
    let mut newest_revision = headers.map(|header| header.revision).max().unwrap_or_default();
    for round in 0..ROUNDS_MAX {
        // Alternate between requesting the newest revision by number and requesting 0 (the current
        // revision). If the newest revision is also the compacted one, some etcd releases reject it
        // by number, and others return a hash from before the compaction. All releases handle 0
        // correctly.
        let requested_revision = if round.is_multiple_of(2) { newest_revision } else { 0 };
        let requests = inventory
            .members
            .iter()
            .map(|member| fetch_with_retry(inventory, member, requested_revision));
        let outcomes = join_all(requests).await;
        if let Some(revision) = common_revision(requested_revision, &outcomes) {
            let by_member = outcomes.into_iter().map(|outcome| match outcome {
                Some(Ok(hash)) => Ok(hash.hash),
                Some(Err(error)) if has_reason(&error, Reason::FutureRevision) => {
                    Err(QueryError::Behind(revision))
                }
                Some(Err(error)) => Err(QueryError::other(error)),
                None => Err(QueryError::NotReached),
            });
            return Ok(ComparableHashes { revision, by_member: by_member.collect() });
        }
        newest_revision = successful_hashes(&outcomes)
            .map(|hash| hash.current_revision)
            .fold(newest_revision, i64::max);
        sleep(RETRY_DELAY).await;
    }
    Err(MigrateError::Compacting)
}

/// Returns the revision of the hashes, if they all cover the same revision range.
fn common_revision(requested_revision: i64, outcomes: &[HashOutcome]) -> Option<i64> {
    let mut errors = outcomes.iter().flatten().filter_map(|outcome| outcome.as_ref().err());
    if errors.any(|error| has_reason(error, Reason::Compacted)) {
        return None;
    }
    // Before the first compaction, the compacted revision is -1 or 0.
    let mut ranges = successful_hashes(outcomes).map(|hash| {
        (
            hash.compacted_revision.max(0),
            if requested_revision == 0 { hash.current_revision } else { requested_revision },
        )
    });
    let Some(first) = ranges.next() else { return Some(requested_revision) };
    ranges.all(|range| range == first).then_some(first.1)
}

fn successful_hashes(outcomes: &[HashOutcome]) -> impl Iterator<Item = &MemberHash> {
    outcomes.iter().flatten().flatten()
}

fn has_reason(error: &MigrateError, reason: Reason) -> bool {
    matches!(error, MigrateError::Client(error) if error.reason() == reason)
}

/// Requests a member's hash, retrying while the member has not reached `revision`.
async fn fetch_with_retry(
    inventory: &ClusterInventory,
    member: &InventoryEntry,
    revision: i64,
) -> HashOutcome {
    for _ in 1..ATTEMPTS_MAX {
        match fetch_hash(inventory, member, revision).await {
            Some(Err(error)) if has_reason(&error, Reason::FutureRevision) => {
                sleep(RETRY_DELAY).await
            }
            outcome => return outcome,
        }
    }
    fetch_hash(inventory, member, revision).await
}

/// Requests a member's hash once. Learners reject `HashKV`, and a client URL may be unreachable
/// from here. In those cases, the request is relayed through a member that runs etcdd. Returns
/// `None` if that is impossible, or if the member is out of service (it votes, but serves no
/// clients).
async fn fetch_hash(
    inventory: &ClusterInventory,
    member: &InventoryEntry,
    revision: i64,
) -> HashOutcome {
    let id = member.list_entry.id;
    if member.connection.as_ref().is_some_and(is_out_of_service) {
        return None;
    }
    if let Some(connection) =
        member.connection.as_ref().filter(|connection| !connection.status.is_learner)
    {
        return Some(fetch_directly(&connection.client, id, revision).await);
    }
    let etcdd = inventory
        .etcdd_member
        .as_ref()
        .filter(|_| member.software != MemberSoftware::Unreachable)?;
    let outcome = etcdd.client.migrate_hash(id, revision).await.map_err(MigrateError::from);
    Some(outcome.map(|HashResponse { hash, compacted, newest, .. }| MemberHash {
        hash,
        compacted_revision: compacted,
        current_revision: newest,
    }))
}

async fn fetch_directly(
    client: &Client,
    id: u64,
    revision: i64,
) -> Result<MemberHash, MigrateError> {
    let response = client.hash_kv(revision).await?;
    let header = response.header.unwrap_or_default();
    if header.member_id != id {
        return Err(MigrateError::InvalidResponse(
            "its endpoint leads to several members".to_owned(),
        ));
    }
    Ok(MemberHash {
        hash: response.hash,
        compacted_revision: response.compact_revision,
        current_revision: header.revision,
    })
}

#[cfg(test)]
mod tests {
    use client::Error;

    use super::{HashOutcome, MemberHash, common_revision};

    #[test]
    fn only_hashes_of_the_same_revision_range_are_compared() {
        let outcome_at = |compacted, newest| -> HashOutcome {
            Some(Ok(MemberHash {
                hash: 1,
                compacted_revision: compacted,
                current_revision: newest,
            }))
        };
        assert_eq!(common_revision(7, &[outcome_at(-1, 7), outcome_at(0, 9), None]), Some(7));
        assert_eq!(common_revision(7, &[outcome_at(2, 7), outcome_at(5, 7)]), None);
        assert_eq!(common_revision(0, &[outcome_at(7, 7), outcome_at(7, 7)]), Some(7));
        assert_eq!(common_revision(0, &[outcome_at(2, 7), outcome_at(2, 8)]), None);
        let compacted = Some(Err(Error::Compacted { revision: 8 }.into()));
        assert_eq!(common_revision(7, &[outcome_at(2, 7), compacted]), None);
    }
}
