//! The `Maintenance.Snapshot` RPC, which streams the state as an etcd database file, followed by
//! its SHA-256 hash.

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

/// The maximum number of concurrent downloads; further ones wait. Each download occupies one of the
/// threads for long reads.
pub(crate) const DOWNLOADS_MAX: usize = 4;

/// The number of file bytes in one message, as in etcd.
const MESSAGE_BYTES: usize = 32 << 10;

/// The number of messages buffered for the client, enough to hide the latency of waking a thread.
const QUEUED_MESSAGES_MAX: usize = 16;

/// The number of chunks buffered before they are split into messages, enough to cover the pauses of
/// the throttled reader thread.
const QUEUED_CHUNKS_MAX: usize = 8;

/// Handles the `Snapshot` RPC.
#[derive(Clone)]
pub(crate) struct SnapshotService {
    pub(crate) shared: ApiContext,
    /// Limits the number of concurrent downloads.
    pub(crate) downloads: Arc<Semaphore>,
}

impl SnapshotService {
    pub(crate) async fn snapshot(
        &self,
        caller: &Caller,
        _: SnapshotRequest,
    ) -> Result<Messages<SnapshotResponse>, Status> {
        let (to_client, messages) = mpsc::channel(QUEUED_MESSAGES_MAX);
        let service = self.clone();
        let mut end_signal = self.shared.terminator.signal_for(caller);
        // While a client is not reading, its response stream is not polled. The download must still
        // be able to end, because a stopping member waits for all reads to finish. It therefore
        // runs in a separate task.
        let task = tokio::spawn(async move {
            let result = tokio::select! {
                result = service.download(&to_client) => result,
                status = end_signal.wait() => Err(status),
                _ = service.shared.handle.stopped() => Err(error::stopped()),
                () = to_client.closed() => Err(Status::cancelled("context canceled")),
            };
            result.inspect_err(|status| {
                warn!("error" = status.message(), "failed to send database snapshot to client");
            })
        });
        Ok(stream_from_task(task, messages))
    }

    /// Sends the snapshot file to the client. Dropping the future stops the read.
    async fn download(&self, to_client: &mpsc::Sender<SnapshotResponse>) -> Result<(), Status> {
        let _permit = self.downloads.acquire().await.map_err(|_| error::stopped())?;
        let (sender, mut chunks) = mpsc::channel(QUEUED_CHUNKS_MAX);
        // The pacer throttles the read, so that the download does not slow down other requests.
        let pacer = Arc::clone(self.shared.handle.pace());
        let send = move |state: &_| send_snapshot_file(state, &sender, &pacer);
        let read = async {
            let result = self.shared.keyspace.read(send).await;
            result
                .map_err(error::from_read_error)?
                .map_err(|error| Status::unknown(error.to_string()))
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
