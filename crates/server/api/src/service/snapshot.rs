//! `Maintenance.Snapshot`: streams the state as a database file of etcd, followed by its SHA-256.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use host::{SnapshotChunk, send_snapshot_file};
use proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use services::{Caller, Messages};
use tokio::sync::{Semaphore, mpsc};
use tonic::Status;
use tracing::warn;

use crate::error;
use crate::service::long_range::{STALL_MAX, stream_from_task};
use crate::shared::ApiContext;

/// Downloads that run at once; others wait. Each occupies one of the threads for long reads.
pub(crate) const DOWNLOADS_MAX: usize = 4;

/// Bytes of the file in one message, as in etcd.
const MESSAGE_BYTES: usize = 32 << 10;

/// Messages that wait for the client. They bridge the time to wake a thread.
const QUEUED_MESSAGES_MAX: usize = 16;

/// Chunks that wait to be cut into messages. They bridge the rests of the thread that reads.
const QUEUED_CHUNKS_MAX: usize = 8;

/// The handlers of the calls.
#[derive(Clone)]
pub(crate) struct SnapshotService {
    pub(crate) shared: ApiContext,
    /// Permits for downloads.
    pub(crate) downloads: Arc<Semaphore>,
}

impl SnapshotService {
    pub(crate) async fn snapshot(
        &self,
        caller: &Caller,
        _: SnapshotRequest,
    ) -> Result<Messages<SnapshotResponse>, Status> {
        let (to_client, messages) = mpsc::channel(QUEUED_MESSAGES_MAX);
        let (service, mut end) = (self.clone(), self.shared.terminator.signal_for(caller));
        // A stream is not polled while its client does not read. The download must end then too,
        // because a member that stops waits for its reads.
        let task = tokio::spawn(async move {
            let sent = tokio::select! {
                sent = service.download(&to_client) => sent,
                status = end.wait() => Err(status),
                _ = service.shared.handle.stopped() => Err(error::stopped()),
                () = to_client.closed() => Err(Status::cancelled("context canceled")),
            };
            sent.inspect_err(|status| {
                warn!("error" = status.message(), "failed to send database snapshot to client");
            })
        });
        Ok(stream_from_task(task, messages))
    }

    /// Sends the file. Dropping the future ends the read.
    async fn download(&self, to_client: &mpsc::Sender<SnapshotResponse>) -> Result<(), Status> {
        let _permit = self.downloads.acquire().await.map_err(|_| error::stopped())?;
        let (sender, mut chunks) = mpsc::channel(QUEUED_CHUNKS_MAX);
        let pace = Arc::clone(self.shared.handle.pace());
        let send = move |state: &_| send_snapshot_file(state, &sender, &pace);
        let read = async {
            let sent = self.shared.handle.read(send).await;
            sent.map_err(error::of_read)?.map_err(|error| Status::unknown(error.to_string()))
        };
        let forward = async {
            while let Some(SnapshotChunk { bytes, remaining_bytes, version, .. }) =
                chunks.recv().await
            {
                let mut bytes = Bytes::from(bytes);
                while !bytes.is_empty() {
                    let blob = bytes.split_to(bytes.len().min(MESSAGE_BYTES));
                    let remaining_bytes = remaining_bytes + bytes.len() as u64;
                    let version = version.clone();
                    let message = SnapshotResponse { header: None, remaining_bytes, blob, version };
                    to_client.send_timeout(message, STALL_MAX).await.map_err(|_| {
                        Status::deadline_exceeded("the client has stopped reading the snapshot")
                    })?;
                }
            }
            Ok(())
        };
        let start = Instant::now();
        tokio::try_join!(read, forward)?;
        self.shared.handle.metrics().exports.took(start.elapsed());
        Ok(())
    }
}
