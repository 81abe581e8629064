//! The receiving side of a snapshot transfer: feeds the chunks to the local member's
//! [`Sink`](transport::Sink) on a blocking thread, verifies the length and checksum, and waits for
//! the sender to resume after a lost connection.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time;
use tracing::{info, warn};
use transport::{Source, UnreadableSnapshot};
use units::NodeId;

use super::{RESUME_AT, RunningChecksum, STALL_TIMEOUT, SnapshotMessage, parse_resume_header};
use crate::{Dialer, LocalMember};

/// The maximum number of concurrent incoming snapshots, each from a different peer. A new leader's
/// snapshot must not wait for that of a previous leader, and more than four leaders during one
/// transfer are not expected.
const TRANSFERS_MAX: usize = 4;

/// How long an interrupted transfer waits to be resumed. The sender may take a minute to detect the
/// interruption, and then retries for another minute.
const RESUME_TIMEOUT: Duration = STALL_TIMEOUT.saturating_mul(2);

/// How often an interrupted transfer checks whether the sink still wants the snapshot.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

type MessageStream = BoxStream<'static, Result<SnapshotMessage, UnreadableSnapshot>>;
type TransferResultTx = oneshot::Sender<Result<(), UnreadableSnapshot>>;

/// The snapshots that this member is receiving.
pub struct IncomingSnapshots<D> {
    local: Arc<LocalMember<D>>,
    transfers: Mutex<BTreeMap<NodeId, TransferHandle>>,
}

/// Controls the thread of one transfer. The command channel closes when the sink has returned.
#[derive(Clone)]
struct TransferHandle {
    header: Bytes,
    commands: mpsc::Sender<TransferCommand>,
    is_interrupted: Arc<AtomicBool>,
}

enum TransferCommand {
    /// Continues the transfer on a new connection, whose content starts at `offset`.
    Resume {
        offset: u64,
        messages: MessageStream,
        result_tx: TransferResultTx,
    },
    Abort,
}

impl<D: Dialer> IncomingSnapshots<D> {
    /// Creates a receiver with no transfers in progress.
    #[must_use]
    pub fn new(local: Arc<LocalMember<D>>) -> Self {
        Self { local, transfers: Mutex::default() }
    }

    /// Receives a snapshot, or resumes an interrupted one. The sink reads it on a blocking thread.
    ///
    /// # Errors
    ///
    /// Fails if the snapshot is incomplete or corrupt, or if the sink rejects it.
    pub async fn receive(
        &self,
        from: NodeId,
        mut messages: MessageStream,
    ) -> Result<(), UnreadableSnapshot> {
        let SnapshotMessage::Header(header) = next_message(Some(&mut messages)).await? else {
            return Err(UnreadableSnapshot("the snapshot does not begin with a header".to_owned()));
        };
        let (result_tx, result_rx) = oneshot::channel();
        let no_transfer =
            || UnreadableSnapshot("the receiver does not have this transfer".to_owned());
        if let Some((offset, header)) = parse_resume_header(&header) {
            let transfer = self.transfers.lock().get(&from).cloned();
            let transfer =
                transfer.filter(|candidate| candidate.header == header).ok_or_else(no_transfer)?;
            let command = TransferCommand::Resume { offset, messages, result_tx };
            transfer.commands.send(command).await.map_err(|_| no_transfer())?;
        } else {
            self.abort_abandoned(from).await;
            self.start_transfer(from, header, messages, result_tx)?;
        }
        result_rx.await.map_err(|_| no_transfer())?
    }

    /// Like [`receive`](Self::receive), for a protocol that sends neither a length nor a checksum.
    /// `content` must yield an error if it ends without the sender's end marker.
    ///
    /// # Errors
    ///
    /// Fails if the stream fails, or if the sink rejects the snapshot.
    pub async fn receive_without_checksum(
        &self,
        from: NodeId,
        header: Bytes,
        content: BoxStream<'static, Result<Bytes, UnreadableSnapshot>>,
    ) -> Result<(), UnreadableSnapshot> {
        let messages = ChecksumAdapter {
            received: RunningChecksum::new(&header),
            header: Some(header),
            content,
        };
        let messages = stream::try_unfold(messages, |mut messages| async {
            Ok(messages.next_message().await?.map(|message| (message, messages)))
        });
        self.receive(from, messages.boxed()).await
    }

    /// Aborts all interrupted transfers and any earlier one from `sender`, and waits for them to
    /// stop. A sink may be able to store only one snapshot at a time, and a new one must not wait
    /// for a sender that is gone. A peer sends one snapshot at a time, so it has given up on its
    /// earlier one, even if that connection still looks open.
    async fn abort_abandoned(&self, sender: NodeId) {
        let mut transfers = self.transfers.lock().clone();
        transfers.retain(|from, transfer| {
            *from == sender || transfer.is_interrupted.load(Ordering::Relaxed)
        });
        for transfer in transfers.into_values() {
            if transfer.commands.send(TransferCommand::Abort).await.is_ok() {
                transfer.commands.closed().await;
            }
        }
    }

    /// Starts a blocking thread on which the sink reads the snapshot.
    fn start_transfer(
        &self,
        from: NodeId,
        header: Bytes,
        messages: MessageStream,
        result_tx: TransferResultTx,
    ) -> Result<(), UnreadableSnapshot> {
        let mut transfers = self.transfers.lock();
        transfers.retain(|_, transfer| !transfer.commands.is_closed());
        if transfers.len() == TRANSFERS_MAX || transfers.contains_key(&from) {
            return Err(UnreadableSnapshot(format!(
                "already receiving a snapshot from this peer, or {TRANSFERS_MAX} from other peers"
            )));
        }
        let (sender, commands) = mpsc::channel(1);
        let is_interrupted = Arc::default();
        let mut source = IncomingSource {
            local: Arc::clone(&self.local),
            received: RunningChecksum::new(&header),
            header: header.clone(),
            messages: Some(messages),
            result_tx,
            commands,
            is_interrupted: Arc::clone(&is_interrupted),
            is_complete: false,
        };
        transfers.insert(from, TransferHandle { header, commands: sender, is_interrupted });
        self.local.runtime.spawn_blocking(move || {
            let result = run_sink(from, &mut source);
            if result.is_err() {
                source.local.meters.for_peer(from).record_receive_failure();
            }
            // Free the transfer's slot first, because the peer may send its next snapshot as soon
            // as it has the result.
            drop(source.commands);
            // Ignore a send error, because the connection may already be closed.
            drop(source.result_tx.send(result));
        });
        Ok(())
    }
}

/// Turns a header and plain content into [`SnapshotMessage`]s, with a locally computed checksum at
/// the end.
struct ChecksumAdapter {
    header: Option<Bytes>,
    content: BoxStream<'static, Result<Bytes, UnreadableSnapshot>>,
    received: RunningChecksum,
}

impl ChecksumAdapter {
    async fn next_message(&mut self) -> Result<Option<SnapshotMessage>, UnreadableSnapshot> {
        if let Some(header) = self.header.take() {
            return Ok(Some(SnapshotMessage::Header(header)));
        }
        let Some(content) = self.content.next().await.transpose()? else {
            return Ok(Some(SnapshotMessage::End {
                bytes: self.received.bytes,
                checksum: self.received.checksum,
            }));
        };
        self.received.update(&content);
        Ok(Some(SnapshotMessage::Content(content)))
    }
}

/// Passes the snapshot to the sink, blocks until the sink returns, and logs the result.
fn run_sink<D: Dialer>(
    from: NodeId,
    source: &mut IncomingSource<D>,
) -> Result<(), UnreadableSnapshot> {
    let local = Arc::clone(&source.local);
    let local_id = local.options.id;
    let start = Instant::now();
    info!(
        "local-member-id" = %local_id,
        "remote-snapshot-sender-id" = %from,
        "receiving database snapshot"
    );
    let result = local.sink.snapshot(from, source.header.clone(), source);
    local
        .meters
        .for_peer(from)
        .record_received(usize::try_from(source.received.bytes).unwrap_or(usize::MAX));
    match result {
        // The checksum is in the last message, so a sink that stops early has accepted unverified
        // content.
        Ok(()) if !source.is_complete => {
            Err(UnreadableSnapshot("the receiver did not read the snapshot to its end".to_owned()))
        }
        Ok(()) => {
            info!(
                "local-member-id" = %local_id,
                "remote-snapshot-sender-id" = %from,
                "incoming-snapshot-size-bytes" = source.received.bytes,
                "download-took" = ?start.elapsed(),
                "received and saved database snapshot"
            );
            Ok(())
        }
        Err(error) => {
            warn!(
                "local-member-id" = %local_id,
                "remote-snapshot-sender-id" = %from,
                "error" = error.0,
                "failed to save incoming database snapshot"
            );
            Err(error)
        }
    }
}

/// Reads the next message, with a timeout. Never completes if `messages` is `None`.
async fn next_message(
    messages: Option<&mut MessageStream>,
) -> Result<SnapshotMessage, UnreadableSnapshot> {
    let Some(messages) = messages else { return pending().await };
    let reason = match time::timeout(STALL_TIMEOUT, messages.next()).await {
        Ok(Some(message)) => return message,
        Ok(None) => "the snapshot ended before it was complete".to_owned(),
        Err(_) => format!("the sender sent nothing for {} s", STALL_TIMEOUT.as_secs()),
    };
    Err(UnreadableSnapshot(reason))
}

/// The [`Source`] from which the sink reads an incoming snapshot.
struct IncomingSource<D> {
    local: Arc<LocalMember<D>>,
    header: Bytes,
    /// `None` while the transfer is interrupted.
    messages: Option<MessageStream>,
    /// Sends the result to the most recent connection.
    result_tx: TransferResultTx,
    commands: mpsc::Receiver<TransferCommand>,
    is_interrupted: Arc<AtomicBool>,
    received: RunningChecksum,
    /// Whether the end message has arrived with the correct length and checksum.
    is_complete: bool,
}

impl<D: Dialer> IncomingSource<D> {
    /// Returns the next message from the current connection. If that is lost, waits for one that
    /// resumes the transfer.
    async fn next_or_resume(&mut self) -> Result<SnapshotMessage, UnreadableSnapshot> {
        let start = Instant::now();
        let mut cause = None;
        loop {
            let is_interrupted = self.messages.is_none();
            self.is_interrupted.store(is_interrupted, Ordering::Relaxed);
            let is_wanted = || self.local.sink.resumes_snapshot(&self.header);
            if is_interrupted && (start.elapsed() >= RESUME_TIMEOUT || !is_wanted()) {
                break;
            }
            // Sleep in a spawned task: if the runtime shuts down, the task is cancelled, whereas a
            // timer polled on this thread would panic.
            let tick = async { self.local.runtime.spawn(time::sleep(CHECK_INTERVAL)).await };
            tokio::select! {
                message = next_message(self.messages.as_mut()) => match message {
                    Ok(message) => return Ok(message),
                    Err(error) => { self.messages = None;
                    cause = Some(error); },
                },
                command = self.commands.recv() => match command {
                    Some(TransferCommand::Resume { offset, messages, result_tx }) => {
                        self.resume(offset, messages, result_tx);
                    }
                    Some(TransferCommand::Abort) | None => break,
                },
                tick_result = tick, if is_interrupted => if tick_result.is_err() { break },
            }
        }
        Err(cause.unwrap_or_else(|| UnreadableSnapshot("the connection was lost".to_owned())))
    }

    /// Continues the transfer from `messages` if `offset` equals the number of bytes received so
    /// far. Otherwise rejects the new stream, and reports the correct offset to the sender.
    fn resume(&mut self, offset: u64, messages: MessageStream, result_tx: TransferResultTx) {
        if offset == self.received.bytes {
            self.messages = Some(messages);
            self.result_tx = result_tx;
        } else {
            // Stop reading the old connection, because more content from it would invalidate the
            // offset reported below.
            self.messages = None;
            // If this connection is lost too, the sender queries the offset again.
            drop(
                result_tx
                    .send(Err(UnreadableSnapshot(format!("{RESUME_AT}{}", self.received.bytes)))),
            );
        }
    }
}

impl<D: Dialer> Source for IncomingSource<D> {
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
        if self.is_complete {
            return Ok(None);
        }
        match self.local.runtime.clone().block_on(self.next_or_resume())? {
            SnapshotMessage::Content(content) => {
                self.received.update(&content);
                Ok(Some(content))
            }
            SnapshotMessage::End { bytes, checksum } => {
                self.received.verify(bytes, checksum)?;
                self.is_complete = true;
                Ok(None)
            }
            SnapshotMessage::Header(_) => {
                Err(UnreadableSnapshot("the sender has aborted the snapshot".to_owned()))
            }
        }
    }
}
