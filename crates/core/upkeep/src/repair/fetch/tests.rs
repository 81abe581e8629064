use alloc::string::ToString;

use transport::CallError;
use units::Time;

use super::*;
use crate::effect::{Effect, ReceivedCopy, Task, TaskOutput};
use crate::peer_rpc::PeerRequest;

/// The number of voters in the copy.
const VOTERS: u64 = 5;

/// The hash value that stands for a member that is down.
const DOWN: u32 = 0;

fn digest(stored: u32) -> Digest {
    Digest { stored, ..Digest::default() }
}

/// Fetches a copy for member 1. The other voters report `hashes`. They always send a copy with hash
/// 1.
fn fetch(hashes: &[u32]) -> Result<Marker, RepairError> {
    let mut io = TaskIo::new(Time::ZERO, NodeId(1), 0);
    let mut fetch = CopyFetch::start(&mut io, (1..).map(NodeId).take(hashes.len() + 1).collect());
    let mut receiving = None;
    loop {
        if let Some(result) = fetch.wait(&mut io) {
            return result;
        }
        let Some(Effect::Run { id, task }) = io.effects.pop_front() else { panic!("it hangs") };
        let respond = |respond| Some((id, Ok(TaskOutput::Response(respond))));
        io.finished_task = match task {
            Task::Call { to, request: PeerRequest::Repair(step) } => {
                match (hashes[usize::try_from(to.0 - 2).unwrap_or(0)], step.action()) {
                    (DOWN, _) => Some((id, Err(CallError::Unreachable.into()))),
                    (hash, RepairAction::Digest) => respond(PeerResponse::Digest(digest(hash))),
                    _ => respond(PeerResponse::Done(())),
                }
            }
            Task::ReceiveCopy { .. } => receiving.replace(id).and(None),
            Task::EndCopy => {
                let voters = (1..=VOTERS).map(NodeId).collect();
                let copy = ReceivedCopy {
                    digest: digest(1),
                    voters,
                    snapshot_metadata: Marker::default(),
                };
                receiving.map(|id| (id, Ok(TaskOutput::Copy(copy))))
            }
            _ => Some((id, Ok(TaskOutput::Done))),
        };
    }
}

#[test]
fn a_majority_outvotes_corrupt_or_down_members() {
    for hashes in [[2, 1, 1, 1], [1, DOWN, 1, 1]] {
        fetch(&hashes).unwrap();
    }
}

#[test]
fn a_fetch_fails_without_a_majority_or_with_a_wrong_hash_or_voter_list() {
    for (hashes, reason) in [
        (&[1, 1, 2, DOWN][..], "3 of the 5 voters"),
        (&[1], "no majority"),
        (&[], "no majority"),
        (&[2, 2, 2, 1], "; the majority has hash 00000002"),
        (&[1, 1], "other voters"),
    ] {
        let message = fetch(hashes).unwrap_err().to_string();
        assert!(message.contains(reason), "{hashes:?}: {message}");
    }
}
