//! Sends a large range response in bounded memory. After the first chunk, the remaining records are
//! read from the storage engine while the client receives them. All chunks are read from the same
//! view.

use std::sync::Arc;
use std::time::Duration;

use budget::Purpose;
use bytes::{Buf, BytesMut};
use futures_util::{StreamExt, stream};
use proto::etcdserverpb::RangeRequest;
use scheduler::fair::ClientFlow;
use services::{Caller, Connection, Data, Messages, PayloadKind, SplicedRange, Unsent};
use state::RangeRemainder;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::Status;
use tracing::warn;

use crate::error;
use crate::service::kv::KvService;

/// The memory charged for an open view. A view keeps the indexes of obsolete engine files in
/// memory.
const VIEW_BYTES: usize = 256 << 10;

/// The size of each chunk after the first. Reading a chunk starts with a seek, and may read up to 1
/// MiB past its end.
const CHUNK_BYTES: usize = 4 << 20;

/// A response is aborted if its client accepts no chunk for this long, because the response's view
/// keeps obsolete engine files on disk.
pub(crate) const STALL_MAX: Duration = Duration::from_secs(600);

/// Returns a stream of the messages that `task` sends, followed by the task's error if it fails.
pub(crate) fn stream_from_task<T: Send + 'static>(
    task: JoinHandle<Result<(), Status>>,
    mut messages: mpsc::Receiver<T>,
) -> Messages<T> {
    let failure = stream::once(task)
        .filter_map(async |result| result.unwrap_or_else(|_| Err(error::stopped())).err().map(Err));
    let messages = stream::poll_fn(move |context| messages.poll_recv(context));
    messages.map(Ok).chain(failure).boxed()
}

impl KvService {
    /// Serves a `Range` call, and streams the rest of the response if it is large.
    pub(crate) async fn send_range(
        &self,
        caller: &Caller,
        request: RangeRequest,
    ) -> Result<SplicedRange, Status> {
        let (first, remainder) = self.begin_range(caller, &request).await?;
        let Some(remainder) = remainder else { return Ok(first.into()) };
        let flow = Box::pin(self.queue_flow(caller)).await;
        let view_memory = self.shared.handle.memory().charge(Purpose::View, VIEW_BYTES);
        let (sender, chunks) = mpsc::channel(1);
        let bytes = remainder.bytes();
        let service = self.clone();
        let connection = Arc::clone(&caller.connection);
        // While a client is not reading, its response body is not polled, so the body could never
        // time out and release the view. A separate task therefore holds the view.
        let task = tokio::spawn(async move {
            let _view_memory = view_memory;
            let result = service.shared.keyspace.with_view(service.send_remainder(
                flow,
                remainder,
                &sender,
                &connection,
            ));
            result.await.unwrap_or_else(|| Err(error::stopped())).inspect_err(|status| {
                warn!("error" = status.message(), "failed to send range to client");
            })
        });
        Ok(SplicedRange::partial(first, bytes, stream_from_task(task, chunks)))
    }

    /// Returns the key that identifies the caller in the fair queue for reads. The caller is
    /// already authorized, and its token may have expired since then, so an authentication error is
    /// ignored.
    async fn queue_flow(&self, caller: &Caller) -> ClientFlow {
        self.shared
            .queues
            .flow(caller, self.shared.identify(caller).await.unwrap_or_default().user())
    }

    /// Reads the remaining records chunk by chunk, and passes each chunk to `sender`.
    async fn send_remainder(
        &self,
        flow: ClientFlow,
        remainder: Box<RangeRemainder>,
        sender: &mpsc::Sender<Data>,
        connection: &Arc<Connection>,
    ) -> Result<(), Status> {
        let mut next = Some(remainder);
        while let Some(remainder) = next {
            let slot = timeout(STALL_MAX, sender.reserve())
                .await
                .map_err(|_| Status::deadline_exceeded("the client has stopped reading the range"))?
                .map_err(|_| Status::cancelled("context canceled"))?;
            let permit = self.shared.long_read_permit(flow).await?;
            let bytes = CHUNK_BYTES.min(remainder.bytes());
            let (permit, _grant) =
                self.shared.reserve_for_long_read(flow, permit, Purpose::Answer, bytes).await?;
            let chunk;
            let read = self.shared.keyspace.read_next(move || {
                let _permit = permit;
                remainder.read(CHUNK_BYTES)
            });
            (chunk, next) = read.await.map_err(error::from_read_error)?;
            let mut data = Data::from(chunk.into_chunks(BytesMut::new()));
            // Count the chunk against the connection's limit on unsent bytes until it is sent.
            data.count(Unsent::new(connection, PayloadKind::Range, data.remaining()));
            slot.send(data);
        }
        Ok(())
    }
}
