//! The hashes that a member contributes to the leader's corruption checks.
//!
//! A paced hash of a large keyspace takes longer than a question may. It is therefore computed in
//! the background, and the leader repeats its question until the answer is not
//! [`Answer::Pending`].
//!
//! A sample is either of the stored keyspace or of a compaction, as the leader asks. `HashKV`
//! answers with whichever it has. That does not suit a check, because by etcd's rules the two
//! hashes of one revision can differ if the revision has deleted the last key.

use std::sync::Arc;

use parking_lot::Mutex;
use state::Refusal;
use state::read::hash_kv;
use tokio::sync::watch;
use tokio::time::timeout;
use units::Revision;

use crate::disks::{KeyspaceHash, paced};
use crate::error::{Error, TimeoutCause};
use crate::peers::ask::{Answer, Hashed, Nothing, Sample};
use crate::upkeep::Upkeep;

/// The newest computation of each kind: of the keyspace, and of a compaction.
#[derive(Default)]
pub(crate) struct Sampling(Mutex<[Option<(Sample, Computation)>; 2]>);

/// Has no value while the computation runs.
type Computation = watch::Receiver<Option<Result<Hashed, Error>>>;

impl Upkeep {
    /// Answers with the hash, or with [`Answer::Pending`] well before the question times out.
    pub(crate) async fn sample(&self, sample: Sample) -> Result<Answer, Error> {
        let mut computation = self.computation(sample)?;
        let done = computation.wait_for(Option::is_some);
        let Ok(done) = timeout(self.config.request_timeout / 4, done).await else {
            return Ok(Answer::Pending(Nothing {}));
        };
        done.ok().and_then(|done| *done).ok_or(Error::Stopped)?.map(Answer::Hashed)
    }

    /// Finds the computation of this sample, or begins it if no other one of its kind runs.
    fn computation(&self, sample: Sample) -> Result<Computation, Error> {
        let mut kinds = self.sampling.0.lock();
        let newest = &mut kinds[usize::from(sample.of_compaction)];
        match newest {
            Some((asked, computation)) if *asked == sample => return Ok(computation.clone()),
            Some((_, other)) if other.borrow().is_none() => return Err(Error::TooManyRequests),
            _ => {}
        }
        let upkeep = self.itself.upgrade().ok_or(Error::Stopped)?;
        let (result, computation) = watch::channel(None);
        self.shutdown.spawn(async move {
            result.send_replace(Some(upkeep.compute(sample).await));
        });
        *newest = Some((sample, computation.clone()));
        Ok(computation)
    }

    async fn compute(&self, sample: Sample) -> Result<Hashed, Error> {
        let mut published = self.latest.watch_published();
        let applied = published.wait_for(|state| state.applied.index.0 >= sample.index);
        if !timeout(self.config.request_timeout, applied).await.is_ok_and(|applied| applied.is_ok())
        {
            return Err(Error::TimedOut(TimeoutCause::Applying));
        }
        let revision = Revision(sample.revision);
        if sample.of_compaction {
            return Ok(self.hashes.find(revision).await.ok_or(Refusal::Compacted)?.into());
        }
        let shutdown = Arc::clone(&self.shutdown);
        // A member that has applied the index but lacks the revision has lost a write. It answers
        // with the revision that it has, so that the leader sees the difference.
        let hashed = self.reads.read(move |state| {
            hash_kv(&paced(state, shutdown), revision.min(state.snapshot.revision()))
        });
        let hashed = hashed.await??;
        // If the member has ended, the scan may have stopped early, and the hash is wrong.
        if self.shutdown.has_stopped() {
            Err(Error::Stopped)
        } else {
            Ok(KeyspaceHash::of(hashed).into())
        }
    }
}
