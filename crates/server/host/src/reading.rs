//! Long reads, which run on threads for blocking calls.

use std::sync::Arc;
use std::thread;

use state::{Fault, Published};
use tokio::sync::{Mutex, RwLock, Semaphore};
use units::{NodeId, Revision};

use crate::ask::{self, Answer, Question};
use crate::handle::Hashed;
use crate::hashes::Hashes;
use crate::samples::Sampling;
use crate::shared::Shared;
use crate::{Cause, Error};

/// Long reads of clients that may run or wait for a thread. This many take some seconds.
const WAITING_MAX: usize = 4_096;

/// The limits of long reads, and the hashes that compactions have left.
pub(crate) struct Reads {
    /// Permits for reads that run.
    running: Arc<Semaphore>,
    /// The permit for the read of old changes for watchers. It is separate, so that watchers and
    /// ranges do not wait for each other.
    changes: Arc<Semaphore>,
    /// Permits for reads of clients that run or wait.
    pub(crate) waiting: Semaphore,
    /// Shared by the tasks that keep a view between their reads.
    pub(crate) views: RwLock<()>,
    pub(crate) hashes: Hashes,
    pub(crate) sampling: Sampling,
    /// Held while the engine is defragmented.
    pub(crate) defragmenting: Arc<Mutex<()>>,
    running_max: usize,
}

impl Reads {
    /// Allows this many reads to run at once.
    pub(crate) fn new(running_max: usize) -> Self {
        Self {
            running_max: running_max.max(1),
            running: Arc::new(Semaphore::new(running_max.max(1))),
            changes: Arc::new(Semaphore::new(1)),
            waiting: Semaphore::new(WAITING_MAX),
            views: RwLock::default(),
            hashes: Hashes::new(),
            sampling: Sampling::default(),
            defragmenting: Arc::default(),
        }
    }

    /// How many reads run.
    pub(crate) fn running(&self) -> usize {
        self.running_max.saturating_sub(self.running.available_permits())
    }
}

impl Shared {
    /// Waits for a permit, then runs a read of the published state on a thread for blocking calls.
    pub(crate) async fn read<T, F>(&self, read: F) -> Result<T, Error>
    where
        T: Send + 'static,
        F: FnOnce(&Published) -> Result<T, Fault> + Send + 'static,
    {
        self.read_with(&self.reads.running, read).await
    }

    /// Like [`read`](Self::read), for the changes that watchers need.
    pub(crate) async fn read_changes<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Published) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Error> {
        self.read_with(&self.reads.changes, read).await
    }

    async fn read_with<T: Send + 'static>(
        &self,
        permits: &Arc<Semaphore>,
        read: impl FnOnce(&Published) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Error> {
        let permit = Arc::clone(permits).acquire_owned().await.map_err(|_| Error::Stopped)?;
        // The member may have ended while this read waited. To run it would only delay the stop.
        if self.ending.borrow().is_some() {
            return Err(Error::Stopped);
        }
        // The state is taken after the wait, because its view may keep old files of the engine
        // open.
        let published = self.published();
        let read = self.runtime.spawn_blocking(move || {
            let read = read(&published);
            // A member that stops waits for all permits, and closes the engine then. The state
            // keeps the engine open, so it is dropped before the permit.
            drop(published);
            drop(permit);
            read
        });
        match read.await {
            Ok(Ok(read)) => Ok(read),
            Ok(Err(fault)) => {
                self.end(fault.into());
                Err(Error::Stopped)
            }
            Err(ended) => Err(self.unfinished(ended)),
        }
    }

    /// Waits for the reads that run. The member must have ended before, so that no other read
    /// begins.
    pub(crate) async fn end_reads(&self) {
        let all = u32::try_from(self.config.reads_max.max(1)).unwrap_or(u32::MAX);
        // This fails if the member was stopped before, because the semaphore is closed then.
        drop(self.reads.running.acquire_many(all).await);
        self.reads.running.close();
        drop(self.reads.changes.acquire().await);
        self.reads.changes.close();
        drop(self.reads.views.write().await);
        self.reads.hashes.end().await;
    }

    /// A hash of a member's keyspace at a revision; 0 is the newest.
    pub(crate) async fn hash(&self, of: NodeId, revision: Revision) -> Result<Hashed, Error> {
        let hashed = if of == self.identity.node {
            self.hashed(revision).await?
        } else {
            match self.ask(of, Question::hash(revision)).await? {
                Answer::Hashed(hashed) => hashed,
                _ => return Err(Error::TimedOut(Cause::Unknown)),
            }
        };
        let ask::Hashed { hash, revision, compacted, newest } = hashed;
        let (revision, compacted) = (Revision(revision), Revision(compacted));
        Ok(Hashed { hash, revision, compacted, newest: Revision(newest) })
    }
}

/// Runs `one` on a new thread while `other` runs, or afterwards if no thread can be started.
pub fn together(one: &mut (dyn FnMut() + Send), other: &mut dyn FnMut()) {
    let has_run = thread::scope(|scope| {
        let started = thread::Builder::new().name("range".into()).spawn_scoped(scope, &mut *one);
        other();
        started.is_ok()
    });
    if !has_run {
        one();
    }
}
