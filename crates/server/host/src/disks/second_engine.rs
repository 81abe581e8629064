//! A temporary second engine for repairs.
//!
//! A repair replaces a member's damaged data with a copy from a peer. The copy is first stored and
//! verified in this engine, so that the member's own engine changes only after the copy is known to
//! be good. The `upkeep` crate decides the steps of a repair, and this module executes them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, fs, io};

use backend::{Backend, Fault};
use bytes::Bytes;
use hosting::{ChunkReader, Clock, SnapshotDecoder};
use node::Marker;
use parking_lot::Mutex;
use state::{ReplicatedState, StateExport, TABLES};
use tokio::sync::mpsc;
use tokio::task::{JoinError, spawn_blocking};
use tracing::info;
use transport::{Source, UnreadableSnapshot};
use units::{NodeId, Time};
use upkeep::{ReceivedCopy, TaskError, TaskOutput};

use super::SharedStores;
use super::pace::{Pace, PacedRecords};
use crate::error::{Error, StopReason};

/// The maximum number of chunks queued for the engine. With two, network and disk I/O overlap.
const CHUNKS_MAX: usize = 2;

/// A function that opens the engine in a directory, or creates it there.
pub type OpenEngine = Arc<dyn Fn(&Path) -> Result<Arc<dyn Backend>, Fault> + Send + Sync>;

/// The location and kind of the temporary engine in which a repair stores the data that it copies
/// from a peer.
#[derive(Clone)]
pub struct Scratch {
    /// The directory of the temporary engine. Each repair deletes its contents.
    pub directory: PathBuf,
    /// Creates an engine of the same kind as the member's.
    pub open: OpenEngine,
}

impl Scratch {
    /// Creates an empty engine.
    fn create(&self) -> Result<Arc<dyn Backend>, Fault> {
        self.remove()?;
        fs::create_dir_all(&self.directory).map_err(|error| self.io_fault("creating", &error))?;
        (self.open)(&self.directory)
    }

    /// Removes the engine, which must be closed.
    fn remove(&self) -> Result<(), Fault> {
        match fs::remove_dir_all(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(|error| self.io_fault("removing", &error)),
        }
    }

    fn io_fault(&self, operation: &str, error: &io::Error) -> Fault {
        let operation = format!("{operation} {}", self.directory.display());
        Fault::Io { doing: operation, error: error.to_string() }
    }
}

impl fmt::Debug for Scratch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scratch").field("directory", &self.directory).finish_non_exhaustive()
    }
}

/// The temporary engine. It stores at most one copy of a peer's data, from the copy's first chunk
/// until the copy is discarded.
#[derive(Default)]
pub(crate) struct SecondEngine {
    expected: Mutex<Option<ExpectedCopy>>,
    /// A state machine that is opened on the received copy. Locked while a thread writes to it.
    copy: Arc<tokio::sync::Mutex<Option<ReplicatedState>>>,
}

/// The copy that this member has requested.
struct ExpectedCopy {
    /// The peer that sends the copy, and the snapshot header that identifies it.
    origin: (NodeId, Bytes),
    scratch: Scratch,
    /// The channel to the thread that stores the copy. An empty chunk marks the end.
    chunks: mpsc::WeakSender<Bytes>,
}

impl SecondEngine {
    /// Starts [`upkeep::Task::ReceiveCopy`]: stores the incoming chunks in a new engine.
    /// `spare_bytes` returns how many bytes the copy may take.
    pub(crate) fn receive<S: Fn() -> u64 + Send + 'static>(
        &self,
        origin: (NodeId, Bytes),
        scratch: Scratch,
        config: state::Config,
        pace: Arc<Pace>,
        spare_bytes: S,
    ) -> impl Future<Output = Result<TaskOutput, TaskError>> + use<S> {
        let name = format!("the copy from member {}", origin.0);
        let mut copy = Arc::clone(&self.copy)
            .try_lock_owned()
            .expect("the previous copy must be discarded first");
        let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
        *self.expected.lock() =
            Some(ExpectedCopy { origin, scratch: scratch.clone(), chunks: sender.downgrade() });
        let stored = run_blocking(move || {
            let engine = scratch.create()?;
            let mut content =
                CopySource { chunks, received_bytes: 0, spare_bytes, is_too_large: false };
            let stored = engine.replace(&mut PacedRecords::new(
                &mut SnapshotDecoder::new(name, ChunkReader::new(&mut content), &TABLES),
                pace,
            ));
            if content.is_too_large {
                return Err(TaskError::NoRoom);
            }
            stored?;
            drop(content);
            let machine = copy.insert(ReplicatedState::open(engine, config)?);
            Ok(TaskOutput::Copy(ReceivedCopy::of(machine.published())?))
        });
        async move {
            // If this future is dropped, the channel closes, and the thread stops waiting for
            // chunks.
            let _sender = sender;
            stored.await
        }
    }

    /// Stores a snapshot from the transport, if it is the copy that this member has requested.
    pub(crate) fn accept(
        &self,
        origin: &(NodeId, Bytes),
        source: &mut dyn Source,
    ) -> Result<(), UnreadableSnapshot> {
        let rejected = |reason: &str| UnreadableSnapshot(reason.into());
        let chunks = self.chunk_sender(|expected| expected.origin == *origin);
        let chunks = chunks.ok_or_else(|| rejected("this member has not asked for this copy"))?;
        while let Some(chunk) = source.next()? {
            if !chunk.is_empty() && chunks.blocking_send(chunk).is_err() {
                return Err(rejected("the repair has ended"));
            }
        }
        Ok(())
    }

    /// Executes [`upkeep::Task::EndCopy`]: passes the end marker to the thread that stores the
    /// copy.
    pub(crate) async fn end_copy(&self) -> Result<(), TaskError> {
        let chunks = self.chunk_sender(|_| true).ok_or(TaskError::NotArrived)?;
        chunks.send(Bytes::new()).await.map_err(|_| TaskError::NotArrived)
    }

    /// Applies the member's log to the copy, up to `target`. A [`Marker`] is a log position with
    /// the membership at that position. The member itself must have applied `target`.
    pub(crate) async fn replay(
        &self,
        clock: Clock,
        stores: Arc<SharedStores>,
        target: Marker,
    ) -> Result<(), TaskError> {
        let mut copy = Arc::clone(&self.copy).lock_owned().await;
        run_blocking(move || replay(clock.now(), &mut copy, &stores, &target).map(drop)).await
    }

    /// Replays the log on the copy up to `current`, the member's applied position, and then
    /// replaces the contents of the member's engine with the copy. Only the thread that applies
    /// entries calls this, so the applied position cannot advance meanwhile.
    ///
    /// An inner error means that nothing has changed. An outer error stops the member.
    pub(crate) fn replace(
        &self,
        now: Time,
        stores: &SharedStores,
        current: &Marker,
    ) -> Result<Result<(), TaskError>, StopReason> {
        // At this point, the lock is held only if the member is stopping.
        let Ok(mut copy) = self.copy.try_lock() else { return Ok(Err(Error::Stopped.into())) };
        let copy = match replay(now, &mut copy, stores, current) {
            Ok(copy) => copy,
            Err(error) => return Ok(Err(error)),
        };
        info!("index" = current.position.index.0, "replacing the data with the verified copy");
        match stores.replace(&mut StateExport::new(copy.published())) {
            Err(full @ Fault::Full { .. }) => Ok(Err(full.into())),
            replaced => Ok(Ok(replaced?)),
        }
    }

    /// Stops receiving the copy, and closes its engine. Returns the engine's location, or `None` if
    /// no copy was requested.
    pub(crate) async fn close(&self) -> Result<Option<Scratch>, TaskError> {
        // An error means that the transfer has already ended.
        drop(self.end_copy().await);
        let mut copy = Arc::clone(&self.copy).lock_owned().await;
        let Some(ExpectedCopy { scratch, .. }) = self.expected.lock().take() else {
            return Ok(None);
        };
        run_blocking(move || {
            // Closing an engine may write files.
            *copy = None;
            Ok(Some(scratch))
        })
        .await
    }

    /// Executes [`upkeep::Task::DiscardCopy`]: closes the temporary engine and deletes its files.
    pub(crate) async fn discard(&self) -> Result<(), TaskError> {
        let Some(scratch) = self.close().await? else { return Ok(()) };
        run_blocking(move || Ok(scratch.remove()?)).await
    }

    fn chunk_sender(
        &self,
        is_match: impl Fn(&ExpectedCopy) -> bool,
    ) -> Option<mpsc::Sender<Bytes>> {
        self.expected.lock().as_ref().filter(|expected| is_match(expected))?.chunks.upgrade()
    }
}

fn replay<'a>(
    now: Time,
    copy: &'a mut Option<ReplicatedState>,
    stores: &SharedStores,
    target: &Marker,
) -> Result<&'a ReplicatedState, TaskError> {
    let copy = copy.as_mut().ok_or(Error::Stopped)?;
    stores
        .with(|open| machine_etcd::replay(now, copy, &*open.reader, target))
        .ok_or(Error::Stopped)??;
    Ok(copy)
}

/// Starts `work` on a blocking thread. A panic there fails only the repair, not the member.
fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, TaskError> + Send + 'static,
) -> impl Future<Output = Result<T, TaskError>> {
    let work = spawn_blocking(work);
    async move { work.await.map_err(thread_failure)? }
}

/// Returns the error for a task that panicked while it used the copy.
pub(crate) fn thread_failure(error: JoinError) -> TaskError {
    Fault::Io { doing: "using a copy".into(), error: error.to_string() }.into()
}

/// Yields the received chunks of a copy, and ends early if disk space runs short.
struct CopySource<S> {
    chunks: mpsc::Receiver<Bytes>,
    received_bytes: u64,
    spare_bytes: S,
    is_too_large: bool,
}

impl<S: Fn() -> u64 + Send> Source for CopySource<S> {
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
        let chunk = self.chunks.blocking_recv().unwrap_or_default();
        self.received_bytes += chunk.len() as u64;
        // The repair later copies the data into the member's own engine, so the free space must fit
        // it a second time.
        self.is_too_large = self.received_bytes > (self.spare_bytes)();
        Ok(Some(chunk).filter(|chunk| !chunk.is_empty() && !self.is_too_large))
    }
}

#[cfg(test)]
mod tests {
    use backend::{MemBackend, MemDisk};

    use super::*;
    use crate::testing::config;

    /// Sends the contents of an empty engine from member `from` to a member that expects a copy
    /// from member 2.
    async fn receive(from: u64, spare_bytes: u64) -> Result<TaskOutput, TaskError> {
        let open: OpenEngine = Arc::new(|_| Ok(Arc::new(MemBackend::open(&MemDisk::new())?)));
        let directory = tempfile::tempdir().expect("a temporary directory");
        let scratch = Scratch { directory: directory.path().join("copy"), open };
        let engine = Arc::new(SecondEngine::default());
        let config = config(NodeId(1), "".into());
        let empty = ReplicatedState::open((scratch.open)(directory.path())?, config.state)?;
        let mut content =
            hosting::SnapshotEncoder::new(Box::new(StateExport::new(empty.published())));
        let pace = Arc::new(Pace::new(0));
        let copy =
            engine
                .receive((NodeId(2), "a".into()), scratch, config.state, pace, move || spare_bytes);
        let receiver = Arc::clone(&engine);
        _ = spawn_blocking(move || receiver.accept(&(NodeId(from), "a".into()), &mut content))
            .await;
        engine.discard().await?;
        assert!(!directory.path().join("copy").exists());
        copy.await
    }

    #[tokio::test]
    async fn a_copy_is_stored_only_from_the_expected_sender_and_with_enough_space() {
        assert!(matches!(receive(2, u64::MAX).await, Ok(TaskOutput::Copy(_))));
        assert!(matches!(receive(3, u64::MAX).await, Err(TaskError::Engine(_))));
        assert!(matches!(receive(2, 10).await, Err(TaskError::NoRoom)));
    }
}
