use alloc::string::ToString;

use transport::CallError;
use units::Time;

use super::*;
use crate::effect::{Effect, Output, ReceivedCopy, Task};
use crate::question::Question;

/// The number of voters in the copy.
const VOTERS: u64 = 5;

/// Stands for a member that is down.
const DOWN: u32 = 0;

fn digest(stored: u32) -> Digest {
    Digest { stored, ..Digest::default() }
}

/// Fetches a copy for member 1. The other voters report these hashes, and send a copy with the hash
/// 1 by this action.
fn fetch(hashes: &[u32], sends_by: RepairAction) -> Result<Marker, RepairError> {
    let mut io = Io::new(Time::ZERO, NodeId(1), 0);
    let mut fetch = Fetch::begin(&mut io, (1..).map(NodeId).take(hashes.len() + 1).collect());
    let (mut receiving, mut chunks) = (None, ["content", ""].into_iter());
    loop {
        if let Some(result) = fetch.wait(&mut io) {
            return result;
        }
        let Some(Effect::Run { id, task }) = io.effects.pop_front() else { panic!("it hangs") };
        let answer = |answer| Some((id, Ok(Output::Answer(answer))));
        io.finished = match task {
            Task::Ask { to, question: Question::Repair(step) } => {
                match (hashes[usize::try_from(to.0 - 2).unwrap_or(0)], step.action()) {
                    (DOWN, _) => Some((id, Err(CallError::Unreachable.into()))),
                    (hash, RepairAction::Digest) => answer(Answer::Digest(digest(hash))),
                    (_, action @ (RepairAction::Send | RepairAction::Chunk))
                        if action != sends_by =>
                    {
                        Some((id, Err(CallError::NoAnswer.into())))
                    }
                    (_, RepairAction::Chunk) => {
                        chunks.next().and_then(|one| answer(Answer::Chunk(one.into())))
                    }
                    _ => answer(Answer::Done(())),
                }
            }
            Task::ReceiveCopy { .. } => receiving.replace(id).and(None),
            Task::StoreChunk(chunk) if chunk.is_empty() => {
                let voters = (1..=VOTERS).map(NodeId).collect();
                let copy = ReceivedCopy { digest: digest(1), voters, marker: Marker::default() };
                receiving.map(|id| (id, Ok(Output::Copy(copy))))
            }
            _ => Some((id, Ok(Output::Done))),
        };
    }
}

#[test]
fn a_majority_of_any_version_outvotes_members_that_differ_or_are_down() {
    for hashes in [[2, 1, 1, 1], [1, DOWN, 1, 1]] {
        fetch(&hashes, RepairAction::Send).unwrap();
        fetch(&hashes, RepairAction::Chunk).unwrap();
    }
}

#[test]
fn a_copy_needs_a_majority_its_hash_and_its_voters() {
    for (hashes, reason) in [
        (&[1, 1, 2, DOWN][..], "3 of the 5 voters"),
        (&[1], "no majority"),
        (&[], "no majority"),
        (&[2, 2, 2, 1], "; the majority has hash 00000002"),
        (&[1, 1], "other voters"),
    ] {
        let why = fetch(hashes, RepairAction::Send).unwrap_err().to_string();
        assert!(why.contains(reason), "{hashes:?}: {why}");
    }
}
