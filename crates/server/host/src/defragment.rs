//! Returning the space of dropped history to the file system, when an operator asks for it.

use std::sync::Arc;

use backend::Fault;

use crate::Error;
use crate::shared::Shared;

/// How a defragmentation ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defragmented {
    /// The engine's files hold little more than what is stored.
    Done,
    /// The disk has no room for new copies of the files. Nothing has changed.
    DiskFull,
}

impl Shared {
    /// Waits until the running compaction has dropped its versions, then has the engine return
    /// their space. Calls run one after the other, so that they never occupy more than one thread.
    pub(crate) async fn defragment(&self) -> Result<Defragmented, Error> {
        let mut published = self.published.subscribe();
        let mut ending = self.ending.subscribe();
        let turn = Arc::clone(&self.reads.defragmenting).lock_owned().await;
        self.reads.hashes.hurry();
        tokio::select! {
            compacted = published.wait_for(|state| !state.is_compacting()) => {
                drop(compacted.map_err(|_| Error::Stopped)?);
            }
            _ = ending.wait_for(Option::is_some) => return Err(Error::Stopped),
        }
        // The hash of the compaction reads the former files, so the engine could not remove them.
        self.reads.hashes.idle().await;
        let shared = self.weak().upgrade().ok_or(Error::Stopped)?;
        let defragmenting = self.runtime.spawn_blocking(move || {
            // The defragmentation continues if the caller gives up. The next call waits for its
            // end.
            let _turn = turn;
            shared.stores.with(|open| open.backend.defragment())
        });
        match defragmenting.await {
            Ok(Some(Ok(()))) => Ok(Defragmented::Done),
            Ok(Some(Err(Fault::Full { .. }))) => Ok(Defragmented::DiskFull),
            Ok(Some(Err(fault))) => {
                self.end(fault.into());
                Err(Error::Stopped)
            }
            Ok(None) => Err(Error::Stopped),
            Err(ended) => Err(self.unfinished(ended)),
        }
    }
}
