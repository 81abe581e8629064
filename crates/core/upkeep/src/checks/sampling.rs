//! The hashes that a member contributes to the leader's checks.
//!
//! A hash of a large keyspace takes longer than a question may. It is therefore computed in the
//! background, and the leader repeats its question.
//!
//! A sample is either of the stored keyspace or of a compaction, as the leader asks. `HashKV`
//! answers with whichever it has. That does not suit a check, because by etcd's rules the two
//! hashes of one revision can differ if the revision has deleted the last key.

use units::{Index, Revision, Time};

use crate::effect::{Output, Task, TaskId};
use crate::error::TaskError;
use crate::facts::Facts;
use crate::io::Io;
use crate::question::{Answer, Sample};
use crate::request_error::{RequestError, TimeoutCause};

/// The newest sample of each kind: of the keyspace, and of a compaction.
#[derive(Default)]
pub(crate) struct Sampling([Option<(Sample, Phase)>; 2]);

enum Phase {
    /// The member waits for the sample's index, at most until this time.
    Applying(Time),
    Hashing(TaskId),
    Done(Answer),
}

impl Sampling {
    /// Waits for the hash. Begins to compute it if no other one of its kind is computed.
    pub(crate) fn answer(&mut self, io: &Io, facts: &Facts, sample: Sample) -> Option<Answer> {
        match &mut self.0[usize::from(sample.of_compaction)] {
            Some((asked, Phase::Done(answer))) if *asked == sample => Some(answer.clone()),
            newest @ (None | Some((_, Phase::Done(_)))) => {
                *newest = Some((sample, Phase::Applying(io.now + facts.config.request_timeout)));
                None
            }
            Some((asked, _)) => (*asked != sample).then(|| RequestError::TooManyRequests.into()),
        }
    }

    pub(crate) fn advance(&mut self, io: &mut Io, facts: &Facts) -> Option<()> {
        self.0.iter_mut().flatten().find_map(|(sample, phase)| {
            *phase = match *phase {
                // A member that has applied the index but lacks the revision has lost a write. It
                // answers with the revision that it has, so that the leader sees the difference.
                Phase::Applying(_)
                    if io.has_reached(facts.state.applied.index, Index(sample.index)) =>
                {
                    let revision = Revision(sample.revision);
                    Phase::Hashing(io.run(if sample.of_compaction {
                        Task::HashOfCompaction(revision)
                    } else {
                        // Wrong data can be compacted beyond the leader's newest revision.
                        Task::Hash(revision.max(facts.state.snapshot.compacted()))
                    }))
                }
                Phase::Applying(until) => {
                    io.wait_until(until)?;
                    Phase::Done(RequestError::TimedOut(TimeoutCause::Applying).into())
                }
                Phase::Hashing(task) => Phase::Done(match io.result(task)? {
                    Ok(Output::Hashed(hashed)) => Answer::Hashed(hashed),
                    Ok(output) => unreachable!("expected a hash, got {output:?}"),
                    Err(TaskError::Request(error)) => error.into(),
                    // A fault of the engine stops the member.
                    Err(_) => RequestError::Stopped.into(),
                }),
                Phase::Done(_) => return None,
            };
            Some(())
        })
    }
}
