//! Compares the data of a member with that of the other members before it serves them. etcd's
//! feature gate `InitialCorruptCheck` enables this.
//!
//! A member answers its peers only after this check. Members that run the check at the same time
//! therefore skip each other, and a single corrupt member cannot keep all of them from starting.
//! QUIC is different: this transport answers peers as soon as it starts.
//!
//! A member of an open cluster runs the check at every start, after it has joined.

use std::sync::Arc;
use std::time::Duration;

use host::{Error as HostError, Handle, KeyspaceHash};
use proto::etcdserverpb::RangeRequest;
use state::{Refusal, read};
use tokio::time::sleep;
use tracing::{info, warn};
use units::{NodeId, Revision};

use crate::Error;
use crate::repair::OPEN_REMEDY;

/// How often a peer that lags is asked again in an open cluster, and the pause before that. Under
/// load, a follower usually lacks the newest revision for a moment. Two seconds are enough for one
/// that works, and a stuck one does not keep this member from serving.
const LAG_RETRIES: u32 = 20;
const LAG_PAUSE: Duration = Duration::from_millis(100);

/// Compares this member's keyspace with that of every other member, at this member's newest
/// revision. A member that does not answer, or has compacted this revision, is skipped with a
/// warning.
///
/// # Errors
///
/// When the data of another member differs, unless the cluster is closed and a majority of the
/// voters has this member's hash.
pub(crate) async fn check(handle: &Handle) -> Result<(), Error> {
    let own = handle.identity().node;
    info!("local-member-id" = %own, "starting initial corruption check");
    let fetch =
        |error: HostError| Error::Inconsistent(format!("{own} failed to fetch hash ({error})"));
    let here = handle.hash(own, Revision(0)).await.map_err(fetch)?;
    let members = Arc::clone(&handle.published().members);
    let (mut differ, mut agreeing) = (false, vec![own]);
    let is_open = handle.peek(|state| state.open_version().is_some());
    let retries = if is_open { LAG_RETRIES } else { 0 };
    for id in members.current.keys().copied().filter(|id| *id != own) {
        match when_caught_up(retries, || handle.hash(id, here.revision)).await {
            Ok(there) if there.hash == here.hash => agreeing.push(id),
            Ok(_) if has_other_rules(handle, &here, id).await => {
                warn!("remote-peer-id" = %id, "cannot compare hashes: remote peer has compacted");
            }
            Ok(there) => differ |= proves_difference(&here, &there, id),
            Err(error) => warn!(
                "remote-peer-id" = %id,
                "error" = %error,
                "failed to get hash from remote peer"
            ),
        }
    }
    // An open cluster has no repairs, and a majority of one program proves nothing about the other.
    if differ && is_open {
        return Err(Error::Inconsistent(format!(
            "{own} found data inconsistency with peers; {OPEN_REMEDY}, or stop the member that \
             differs first (see `etcdctl migrate status`)"
        )));
    }
    if differ {
        // The member that differs may need this one for its repair.
        if members.is_majority(|id| agreeing.contains(&id)) {
            warn!("local-member-id" = %own, "a peer differs; the majority has this member's hash");
            return Ok(());
        }
        return Err(Error::Inconsistent(format!("{own} found data inconsistency with peers")));
    }
    let skipped = members.current.keys().filter(|id| !agreeing.contains(id));
    let skipped: Vec<String> = skipped.map(ToString::to_string).collect();
    if is_open && !skipped.is_empty() {
        warn!(
            "local-member-id" = %own,
            "remote-peer-ids" = skipped.join(","),
            "the data was not compared with these members; run `etcdctl migrate status`"
        );
    } else {
        info!("local-member-id" = %own, "initial corruption checking passed; no corruption");
    }
    Ok(())
}

/// Asks a peer, and repeats this up to `retries` times while it lacks the revision.
async fn when_caught_up<T, F>(retries: u32, mut ask: impl FnMut() -> F) -> Result<T, HostError>
where
    F: Future<Output = Result<T, HostError>>,
{
    for _ in 0..retries {
        let answer = ask().await;
        if !matches!(answer, Err(HostError::Refused(Refusal::Future))) {
            return answer;
        }
        sleep(LAG_PAUSE).await;
    }
    ask().await
}

/// Whether a peer has answered with the hash of a compaction to a revision without keys. By etcd's
/// rules, that hash covers other versions than the one of a member that has not compacted yet.
async fn has_other_rules(handle: &Handle, here: &KeyspaceHash, id: NodeId) -> bool {
    let (key, range_end, revision) = ("\0".into(), "\0".into(), here.revision.0);
    let all = RangeRequest { key, range_end, revision, count_only: true, ..Default::default() };
    let counted = handle.read(move |state| read::range(state, &all)).await;
    if !matches!(counted, Ok(Ok(found)) if found.count == 0) {
        return false;
    }
    // The hash of a negative revision reads nothing, and has the current compacted revision.
    let now = handle.hash(id, Revision(-1)).await;
    now.is_ok_and(|now| now.compacted >= here.revision && now.compacted > here.compacted)
}

/// Logs two different hashes, and returns whether they can be compared.
fn proves_difference(here: &KeyspaceHash, there: &KeyspaceHash, id: NodeId) -> bool {
    let what = if here.compacted == there.compacted { "hash" } else { "compact revision" };
    warn!(
        "local-member-revision" = here.revision.0,
        "local-member-compact-revision" = here.compacted.0,
        "local-member-hash" = here.hash,
        "remote-peer-id" = %id,
        "remote-peer-revision" = there.revision.0,
        "remote-peer-compact-revision" = there.compacted.0,
        "remote-peer-hash" = there.hash,
        "found different {what} values from remote peer"
    );
    // If only one of the members has compacted, different hashes prove nothing.
    here.compacted == there.compacted
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::{HostError, Refusal, when_caught_up};

    #[tokio::test(start_paused = true)]
    async fn only_a_peer_that_lags_is_asked_again() {
        for (refusal, retries, expected) in [
            (Refusal::Future, 2, Some(7)),
            (Refusal::Future, 1, None),
            (Refusal::Compacted, 2, None),
        ] {
            let refused = Err(HostError::Refused(refusal));
            let mut answers = [refused, refused, Ok(7)].into_iter();
            let ask = || ready(answers.next().expect("it is asked at most three times"));
            assert_eq!(when_caught_up(retries, ask).await.ok(), expected);
        }
    }
}
