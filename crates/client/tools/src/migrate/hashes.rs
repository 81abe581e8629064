//! Gets the hashes of all members at one revision.

use std::time::Duration;

use client::{Client, Reason};
use futures_util::future::join_all;
use proto::migratepb::HashResponse;
use tokio::time::sleep;

use super::inventory::{
    ClusterInventory, InventoryEntry, MigrateError, Program, is_out_of_service,
};
use crate::QueryError;

/// How often all members are asked. Compactions are minutes apart, so one repetition is usually
/// enough.
const ROUNDS_MAX: usize = 6;

/// How often a member is asked for a revision that it has not reached. With [`PAUSE`], it has as
/// long as an election and the following catch-up take.
const ATTEMPTS_MAX: usize = 20;

/// The pause before members are asked again.
const PAUSE: Duration = Duration::from_millis(250);

/// Hashes that can be compared.
pub(super) struct Hashes {
    pub(super) revision: i64,
    /// In the order of the inventory's members. An error says why a member has no hash.
    pub(super) of_members: Vec<Result<u32, QueryError>>,
}

/// The hash of a member, with its compacted and its newest revision.
#[derive(Clone, Copy, Debug)]
struct Hashed {
    hash: u32,
    compacted: i64,
    newest: i64,
}

/// The answer of a member; `None` if there is no way to ask it.
type Answer = Option<Result<Hashed, MigrateError>>;

pub(super) async fn hashes(inventory: &ClusterInventory) -> Result<Hashes, MigrateError> {
    let serving = inventory.contacts().filter(|contact| !is_out_of_service(contact));
    let headers = serving.filter_map(|contact| contact.status.header);
    let mut newest = headers.map(|header| header.revision).max().unwrap_or_default();
    for round in 0..ROUNDS_MAX {
        // If the newest revision is the compacted one, some releases of etcd refuse its number, and
        // others answer with a hash from before the compaction. All accept 0 for it.
        let asked = if round.is_multiple_of(2) { newest } else { 0 };
        let asking = inventory.members.iter().map(|member| patiently(inventory, member, asked));
        let answers = join_all(asking).await;
        if let Some(revision) = common_revision(asked, &answers) {
            let of_members = answers.into_iter().map(|answer| match answer {
                Some(Ok(hashed)) => Ok(hashed.hash),
                Some(Err(error)) if has_reason(&error, Reason::FutureRevision) => {
                    Err(QueryError::Behind(revision))
                }
                Some(Err(error)) => Err(QueryError::other(error)),
                None => Err(QueryError::NotReached),
            });
            return Ok(Hashes { revision, of_members: of_members.collect() });
        }
        newest = hashed(&answers).map(|hashed| hashed.newest).fold(newest, i64::max);
        sleep(PAUSE).await;
    }
    Err(MigrateError::Compacting)
}

/// The revision of the hashes, if they all cover the same part of the history.
fn common_revision(asked: i64, answers: &[Answer]) -> Option<i64> {
    let mut errors = answers.iter().flatten().filter_map(|answer| answer.as_ref().err());
    if errors.any(|error| has_reason(error, Reason::Compacted)) {
        return None;
    }
    // Before the first compaction, the compacted revision is -1 or 0.
    let mut spans = hashed(answers)
        .map(|hashed| (hashed.compacted.max(0), if asked == 0 { hashed.newest } else { asked }));
    let Some(first) = spans.next() else { return Some(asked) };
    spans.all(|span| span == first).then_some(first.1)
}

fn hashed(answers: &[Answer]) -> impl Iterator<Item = &Hashed> {
    answers.iter().flatten().flatten()
}

fn has_reason(error: &MigrateError, reason: Reason) -> bool {
    matches!(error, MigrateError::Client(error) if error.reason() == reason)
}

/// Asks a member until it has reached the revision.
async fn patiently(inventory: &ClusterInventory, member: &InventoryEntry, revision: i64) -> Answer {
    for _ in 1..ATTEMPTS_MAX {
        match ask(inventory, member, revision).await {
            Some(Err(error)) if has_reason(&error, Reason::FutureRevision) => sleep(PAUSE).await,
            answer => return answer,
        }
    }
    ask(inventory, member, revision).await
}

/// Learners refuse `HashKV`, and client URLs can be out of this program's reach. A member that runs
/// etcdd then asks for the hash.
async fn ask(inventory: &ClusterInventory, member: &InventoryEntry, revision: i64) -> Answer {
    let id = member.listed.id;
    if member.contact.as_ref().is_some_and(is_out_of_service) {
        return None;
    }
    if let Some(contact) = member.contact.as_ref().filter(|contact| !contact.status.is_learner) {
        return Some(directly(&contact.client, id, revision).await);
    }
    let etcdd = inventory.etcdd.as_ref().filter(|_| member.program != Program::Unreachable)?;
    let answer = etcdd.client.migrate_hash(id, revision).await.map_err(MigrateError::from);
    Some(answer.map(|HashResponse { hash, compacted, newest, .. }| Hashed {
        hash,
        compacted,
        newest,
    }))
}

async fn directly(client: &Client, id: u64, revision: i64) -> Result<Hashed, MigrateError> {
    let answer = client.hash_kv(revision).await?;
    let header = answer.header.unwrap_or_default();
    if header.member_id != id {
        return Err(MigrateError::Answer("its endpoint leads to several members".to_owned()));
    }
    Ok(Hashed { hash: answer.hash, compacted: answer.compact_revision, newest: header.revision })
}

#[cfg(test)]
mod tests {
    use client::Error;

    use super::{Answer, Hashed, common_revision};

    #[test]
    fn only_hashes_of_the_same_history_are_compared() {
        let at = |compacted, newest| -> Answer { Some(Ok(Hashed { hash: 1, compacted, newest })) };
        assert_eq!(common_revision(7, &[at(-1, 7), at(0, 9), None]), Some(7));
        assert_eq!(common_revision(7, &[at(2, 7), at(5, 7)]), None);
        assert_eq!(common_revision(0, &[at(7, 7), at(7, 7)]), Some(7));
        assert_eq!(common_revision(0, &[at(2, 7), at(2, 8)]), None);
        let compacted = Some(Err(Error::Compacted { revision: 8 }.into()));
        assert_eq!(common_revision(7, &[at(2, 7), compacted]), None);
    }
}
