//! The opened copy of a snapshot or data directory, from which all services read.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use datadir::StateCopy;
use parking_lot::{Mutex, MutexGuard};
use proto::etcdserverpb::ResponseHeader;
use services::Status;
use state::{Fault, Published, Refusal, ReplicatedState};

use crate::error::refusal_status;
use crate::scratch::ScratchDir;

/// A state machine that never changes, on which the services are implemented. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ReadOnlyStore(Arc<OpenCopy>);

/// Field order matters for drop: first the read view, then the engine, and then its files.
struct OpenCopy {
    source: PathBuf,
    header: ResponseHeader,
    /// The immutable view of the state that reads use.
    published: Arc<Published>,
    machine: Mutex<ReplicatedState>,
    _scratch: ScratchDir,
}

impl ReadOnlyStore {
    pub(crate) fn new(source: &Path, copy: StateCopy, scratch: ScratchDir) -> Self {
        let published = Arc::clone(copy.machine.published());
        let header = ResponseHeader {
            cluster_id: copy.identity.map_or(0, |identity| identity.cluster.0),
            member_id: copy.identity.map_or(0, |identity| identity.node.0),
            revision: published.snapshot.revision().0,
            raft_term: published.applied.term.0,
        };
        let source = source.to_owned();
        let machine = Mutex::new(copy.machine);
        Self(Arc::new(OpenCopy { source, header, published, machine, _scratch: scratch }))
    }

    /// Returns the header for every response. The cluster and member IDs are 0 for a snapshot file.
    pub(crate) fn header(&self) -> Option<ResponseHeader> {
        Some(self.0.header)
    }

    pub(crate) fn published(&self) -> &Published {
        &self.0.published
    }

    /// Locks the state machine, which holds the leases.
    pub(crate) fn machine(&self) -> MutexGuard<'_, ReplicatedState> {
        self.0.machine.lock()
    }

    /// Runs `read` against the engine on the blocking pool.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Published) -> Result<Result<T, Refusal>, Fault> + Send + 'static,
    ) -> Result<T, Status> {
        let store = self.clone();
        let result = tokio::task::spawn_blocking(move || read(store.published())).await;
        let error_message =
            |cause: String| format!("cannot read {}: {cause}", self.0.source.display());
        result
            .map_err(|error| Status::internal(error_message(error.to_string())))?
            .map_err(|fault| Status::data_loss(error_message(fault.to_string())))?
            .map_err(refusal_status)
    }

    /// Returns the error for a call that would change data. Its code is `FailedPrecondition`, which
    /// clients do not retry.
    pub(crate) fn read_only(&self) -> Status {
        Status::failed_precondition(format!("{} is read-only", self.0.source.display()))
    }
}
