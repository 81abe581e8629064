//! The sending side of a snapshot transfer: reads the snapshot in chunks at a limited rate, and
//! resumes on a new connection if one is lost.

use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time;
use tracing::{info, warn};
use transport::{Source, UnreadableSnapshot};

use super::{
    CHUNK_BYTES_MAX, RESUME_AT, RunningChecksum, STALL_TIMEOUT, SnapshotMessage, UNKNOWN_OFFSET,
    resume_header,
};
use crate::{Dialer, LocalMember, PeerLink, RemotePeer};

/// How many chunks are read ahead of the network.
const READ_AHEAD_CHUNKS: usize = 2;

/// How much recent content is retained for resending. A lost connection loses at most its
/// flow-control window of 4 MiB, plus a few chunks buffered on each side.
const REPLAY_BYTES: u64 = 12 << 20;

/// The delay before the sender reconnects.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// A rate-limited transfer sends at least this many chunks per second, so that it never looks
/// stalled.
const CHUNKS_PER_SECOND_MIN: u64 = 4;

/// Why an attempt to send a snapshot failed.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// No connection could be established.
    #[error("{0}")]
    Unreachable(String),
    /// The connection was lost before the peer responded.
    #[error("{0}")]
    Interrupted(String),
    /// The peer rejected the snapshot, or reading the snapshot source failed.
    #[error("{0}")]
    Rejected(String),
}

/// Spawns a task that sends a snapshot. Reports a failure immediately if another snapshot is being
/// sent to this peer.
pub(crate) fn send<D, F>(
    remote: &RemotePeer<D>,
    snapshot: OutgoingSnapshot,
    transmit: impl Fn(Arc<PeerLink<D>>, OutgoingSnapshot) -> F + Send + 'static,
) where
    D: Dialer,
    F: Future<Output = Result<u64, TransferError>> + Send,
{
    let link = Arc::clone(&remote.link);
    if !link.try_start_snapshot() {
        link.local.sink.snapshot_sent(link.peer.id, false);
        return;
    }
    // Create the guard outside the task, so that the sink gets a result even if the runtime shuts
    // down before the task runs.
    let mut guard = TransferGuard { link, arrived: false };
    remote.spawn(async move {
        let link = Arc::clone(&guard.link);
        let start = Instant::now();
        match transmit_with_resume(&link, snapshot, transmit).await {
            Ok(bytes) => {
                info!(
                    "local-member-id" = %link.local.options.id,
                    "remote-peer-id" = %link.peer.id,
                    "bytes" = bytes,
                    "took" = ?start.elapsed(),
                    "sent database snapshot"
                );
                link.meter.record_sent(usize::try_from(bytes).unwrap_or(usize::MAX));
                guard.arrived = true;
            }
            Err(reason) => {
                warn!(
                    "local-member-id" = %link.local.options.id,
                    "remote-peer-id" = %link.peer.id,
                    "error" = %reason,
                    "failed to send database snapshot"
                );
                link.meter.record_send_failures(1);
            }
        }
        drop(guard);
    });
}

/// Reports to the sink, when dropped, whether a snapshot arrived. This guarantees exactly one
/// report, no matter how the transfer ends.
struct TransferGuard<D: Dialer> {
    link: Arc<PeerLink<D>>,
    arrived: bool,
}

impl<D: Dialer> Drop for TransferGuard<D> {
    fn drop(&mut self) {
        // Free the slot before reporting the result, because the sink may react by sending the next
        // snapshot.
        self.link.end_snapshot();
        self.link.local.sink.snapshot_sent(self.link.peer.id, self.arrived);
    }
}

/// Retries `transmit` until the peer accepts or rejects the snapshot, or until the transfer has
/// made no progress for too long.
async fn transmit_with_resume<D: Dialer, F: Future<Output = Result<u64, TransferError>>>(
    link: &Arc<PeerLink<D>>,
    mut snapshot: OutgoingSnapshot,
    transmit: impl Fn(Arc<PeerLink<D>>, OutgoingSnapshot) -> F,
) -> Result<u64, TransferError> {
    // `received_bytes` is the highest offset that the peer has reported. `interruption` is the time
    // and cause of the first interruption since that offset last increased.
    let mut received_bytes = 0;
    let mut interruption = None::<(Instant, String)>;
    loop {
        let reason = match transmit(Arc::clone(link), snapshot.clone()).await {
            Ok(bytes) => return Ok(bytes),
            Err(TransferError::Rejected(reason)) if snapshot.resume_at == Some(UNKNOWN_OFFSET) => {
                let cause = interruption.as_ref().map_or("", |(_, cause)| cause);
                let offset = reason.strip_prefix(RESUME_AT).and_then(|digits| digits.parse().ok());
                let offset = offset.filter(|offset| *offset != UNKNOWN_OFFSET);
                let offset = offset.ok_or_else(|| {
                    TransferError::Rejected(format!("{cause}; cannot resume: {reason}"))
                })?;
                info!(
                    "remote-peer-id" = %link.peer.id,
                    "received-bytes" = offset,
                    "cause" = cause,
                    "resuming database snapshot"
                );
                if offset > received_bytes {
                    received_bytes = offset;
                    interruption = None;
                }
                snapshot.resume_at = Some(offset);
                continue;
            }
            Err(TransferError::Unreachable(reason)) if snapshot.resume_at.is_some() => reason,
            Err(TransferError::Interrupted(reason)) => reason,
            Err(error) => return Err(error),
        };
        let (since, _) = interruption.get_or_insert_with(|| (Instant::now(), reason.clone()));
        if since.elapsed() >= STALL_TIMEOUT || !link.local.sink.resumes_snapshot(&snapshot.header) {
            return Err(TransferError::Interrupted(reason));
        }
        snapshot.resume_at = Some(UNKNOWN_OFFSET);
        time::sleep(RETRY_DELAY).await;
    }
}

/// One attempt to send a snapshot. Clones share the same source.
#[derive(Clone)]
pub struct OutgoingSnapshot {
    header: Bytes,
    content: Arc<Mutex<ReplayableSource>>,
    /// The offset from which to resume, or `None` in the first attempt. [`UNKNOWN_OFFSET`] means
    /// that this attempt only queries the offset from the peer.
    resume_at: Option<u64>,
}

/// Why a snapshot source was not read to the end.
enum SourceReadError {
    /// The source failed.
    Source(UnreadableSnapshot),
    /// The upload has stopped, or this attempt only queries the resume offset. In both cases, the
    /// peer's rejection contains the details.
    Rejected,
}

impl OutgoingSnapshot {
    pub(crate) fn new(header: Bytes, source: Box<dyn Source>) -> Self {
        let read_so_far = RunningChecksum::new(&header);
        let recent_chunks = VecDeque::new();
        let content = ReplayableSource { source, end_result: None, read_so_far, recent_chunks };
        Self { header, content: Arc::new(Mutex::new(content)), resume_at: None }
    }

    /// Reads the snapshot at the configured rate, while `upload` sends the resulting messages.
    /// Returns the content length.
    ///
    /// `upload` returns `Ok` if the peer accepted the snapshot, [`TransferError::Rejected`] if the
    /// peer rejected it, and another error if the peer did not respond.
    ///
    /// # Errors
    ///
    /// Fails unless the peer accepted the complete snapshot.
    pub async fn send_with<D: Dialer, F>(
        self,
        local: &LocalMember<D>,
        upload: impl FnOnce(mpsc::Receiver<SnapshotMessage>) -> F,
    ) -> Result<u64, TransferError>
    where
        F: Future<Output = Result<(), TransferError>>,
    {
        let (messages, receiver) = mpsc::channel(READ_AHEAD_CHUNKS);
        let rate = local.options.snapshot_bytes_per_second;
        let reader = local.runtime.spawn_blocking(move || self.read_source(&messages, rate));
        // `upload` drops the receiver when it finishes, which also stops the reader thread at its
        // next send.
        let response = match upload(receiver).await {
            Ok(()) => Ok(()),
            Err(TransferError::Rejected(reason)) => Err(reason),
            Err(error) => return Err(error),
        };
        let reason = match (reader.await, response) {
            (Ok(Ok(bytes)), Ok(())) => return Ok(bytes),
            (Err(panic), _) => panic.to_string(),
            // If the source fails, the peer rejects the incomplete snapshot. Report the source's
            // error, which is the root cause.
            (Ok(Err(SourceReadError::Source(error))), _) => error.0,
            (Ok(Err(SourceReadError::Rejected)), Ok(())) => {
                "the peer accepted the snapshot before all of it was sent".to_owned()
            }
            (_, Err(reason)) => reason,
        };
        Err(TransferError::Rejected(reason))
    }

    /// Reads the source to the end, and sends it to `messages`. Blocks, and sleeps to stay within
    /// the rate limit.
    fn read_source(
        self,
        messages: &mpsc::Sender<SnapshotMessage>,
        rate: NonZeroU64,
    ) -> Result<u64, SourceReadError> {
        let send = |message: SnapshotMessage| {
            messages.blocking_send(message).map_err(|_| SourceReadError::Rejected)
        };
        let header = self.resume_at.map(|offset| resume_header(offset, &self.header));
        send(SnapshotMessage::Header(header.unwrap_or(self.header)))?;
        let mut offset = self.resume_at.unwrap_or(0);
        if offset == UNKNOWN_OFFSET {
            return Err(SourceReadError::Rejected);
        }
        loop {
            let rate = if self.content.lock().source.is_urgent() { u64::MAX } else { rate.get() };
            let bytes_max = usize::try_from(rate / CHUNKS_PER_SECOND_MIN).unwrap_or(usize::MAX);
            let start = Instant::now();
            // Do not hold the lock while sending, because the next attempt may start before the
            // lost connection has dropped its channel.
            let message = self.content.lock().message_at(offset);
            let message = message.map_err(|error| {
                // A second header tells the receiver not to wait for a resumption. Ignore a
                // failure, because the receiver may be gone already.
                drop(send(SnapshotMessage::Header(Bytes::new())));
                SourceReadError::Source(error)
            })?;
            let SnapshotMessage::Content(mut content) = message else {
                return send(message).map(|()| offset);
            };
            content.truncate(bytes_max.clamp(1, CHUNK_BYTES_MAX));
            offset += content.len() as u64;
            let min_duration = Duration::from_secs_f64(content.len() as f64 / rate as f64);
            send(SnapshotMessage::Content(content))?;
            thread::sleep(min_duration.saturating_sub(start.elapsed()));
        }
    }
}

/// A source whose last [`REPLAY_BYTES`] can be read again.
struct ReplayableSource {
    source: Box<dyn Source>,
    /// Set once the source has ended or failed. It is not read again after that.
    end_result: Option<Result<(), UnreadableSnapshot>>,
    read_so_far: RunningChecksum,
    /// The most recent chunks, each with its offset.
    recent_chunks: VecDeque<(u64, Bytes)>,
}

impl ReplayableSource {
    /// Returns a chunk that starts at `offset`, or the end message if there is no more content.
    fn message_at(&mut self, offset: u64) -> Result<SnapshotMessage, UnreadableSnapshot> {
        while offset == self.read_so_far.bytes {
            if let Some(end_result) = self.end_result.clone() {
                return end_result.map(|()| SnapshotMessage::End {
                    bytes: offset,
                    checksum: self.read_so_far.checksum,
                });
            }
            while self.recent_chunks.get(1).is_some_and(|(next, _)| offset - next >= REPLAY_BYTES) {
                self.recent_chunks.pop_front();
            }
            match self.source.next() {
                Ok(Some(chunk)) => {
                    self.read_so_far.update(&chunk);
                    self.recent_chunks.push_back((offset, chunk));
                }
                end => self.end_result = Some(end.map(drop)),
            }
        }
        let content = self.recent_chunks.iter().rev().find_map(|(start, chunk)| {
            let skipped = usize::try_from(offset.checked_sub(*start)?).ok()?;
            (skipped < chunk.len()).then(|| SnapshotMessage::Content(chunk.slice(skipped..)))
        });
        content.ok_or_else(|| UnreadableSnapshot(format!("cannot resume at byte {offset}")))
    }
}
