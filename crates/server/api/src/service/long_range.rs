//! Sends a large range response in bounded memory. After the first chunk, the remaining records are
//! read from the storage engine while the client receives them.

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

/// The memory charged for an open engine view, which keeps the indexes of replaced files in memory.
const VIEW_BYTES: usize = 256 << 10;

/// The size of each chunk after the first. Reading a chunk starts with a seek, and may read up to 1
/// MiB past its end.
const CHUNK_BYTES: usize = 4 << 20;

/// A response is aborted if its client accepts no chunk for this long, because its view keeps
/// obsolete engine files on disk.
pub(crate) const STALL_MAX: Duration = Duration::from_secs(600);

/// Returns a stream of the messages that `task` sends, followed by the task's error if it fails.
pub(crate) fn stream_from_task<T: Send + 'static>(
    task: JoinHandle<Result<(), Status>>,
    mut messages: mpsc::Receiver<T>,
) -> Messages<T> {
    let failure = stream::once(task)
        .filter_map(async |sent| sent.unwrap_or_else(|_| Err(error::stopped())).err().map(Err));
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
        let (first, rest) = self.begin_range(caller, &request).await?;
        let Some(rest) = rest else { return Ok(first.into()) };
        let flow = Box::pin(self.flow_of(caller)).await;
        let view = self.shared.handle.memory().charge(Purpose::View, VIEW_BYTES);
        let (sender, chunks) = mpsc::channel(1);
        let bytes = rest.bytes();
        let (service, connection) = (self.clone(), Arc::clone(&caller.connection));
        // A response body is not polled while its client is not reading. The view must be released
        // even then, so a separate task holds it.
        let task = tokio::spawn(async move {
            let _view = view;
            let sent = service.shared.handle.with_view(service.send_rest(
                flow,
                rest,
                &sender,
                &connection,
            ));
            sent.await.unwrap_or_else(|| Err(error::stopped())).inspect_err(|status| {
                warn!("error" = status.message(), "failed to send range to client");
            })
        });
        Ok(SplicedRange::begun(first, bytes, stream_from_task(task, chunks)))
    }

    /// Returns the fair-queue flow of a caller that is already authorized. Its token may have
    /// expired since then, so an authentication error is ignored.
    async fn flow_of(&self, caller: &Caller) -> ClientFlow {
        self.shared
            .queues
            .flow(caller, self.shared.identify(caller).await.unwrap_or_default().user())
    }

    async fn send_rest(
        &self,
        flow: ClientFlow,
        rest: Box<RangeRemainder>,
        sender: &mpsc::Sender<Data>,
        connection: &Arc<Connection>,
    ) -> Result<(), Status> {
        let mut next = Some(rest);
        while let Some(rest) = next {
            let slot = timeout(STALL_MAX, sender.reserve())
                .await
                .map_err(|_| Status::deadline_exceeded("the client has stopped reading the range"))?
                .map_err(|_| Status::cancelled("context canceled"))?;
            let permit = self.shared.long_read_permit(flow).await?;
            let bytes = CHUNK_BYTES.min(rest.bytes());
            let (permit, _grant) =
                self.shared.with_memory(flow, permit, Purpose::Answer, bytes).await?;
            let chunk;
            let read = self.shared.handle.read_on(move || {
                let _permit = permit;
                rest.read(CHUNK_BYTES)
            });
            (chunk, next) = read.await.map_err(error::of_read)?;
            let mut data = Data::from(chunk.into_pieces(BytesMut::new()));
            data.count(Unsent::new(connection, PayloadKind::Range, data.remaining()));
            slot.send(data);
        }
        Ok(())
    }
}
