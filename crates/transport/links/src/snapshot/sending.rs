//! Sends a snapshot at a bounded rate, over as many connections as that takes.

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

use super::{PIECE_BYTES_MAX, Piece, RESUME_AT, SILENCE_MAX, Sum, UNKNOWN_OFFSET, resume_header};
use crate::{Dialer, LocalMember, PeerLink, Remote};

/// How many pieces are read before the network takes them.
const PIECES_AHEAD: usize = 2;

/// The content that is kept to be sent again. A broken connection loses at most its flow-control
/// window of 4 MiB, and a few pieces in the buffers on each side.
const REPLAY_BYTES: u64 = 12 << 20;

/// The pause before a sender connects again.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// A slow transfer sends at least so many pieces a second, so that it never looks silent.
const PIECES_PER_SECOND_MIN: u64 = 4;

/// Why an attempt to send a snapshot has failed.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// No connection was made.
    #[error("{0}")]
    Unreachable(String),
    /// The connection ended without the peer's verdict.
    #[error("{0}")]
    Interrupted(String),
    /// The peer has rejected the snapshot, or its source has failed.
    #[error("{0}")]
    Rejected(String),
}

/// Sends a snapshot. Reports it as not arrived if another one is being sent to this peer.
pub(crate) fn send<D, F>(
    remote: &Remote<D>,
    departing: OutgoingSnapshot,
    transmit: impl Fn(Arc<PeerLink<D>>, OutgoingSnapshot) -> F + Send + 'static,
) where
    D: Dialer,
    F: Future<Output = Result<u64, TransferError>> + Send,
{
    let line = Arc::clone(&remote.line);
    if !line.begin_snapshot() {
        line.local.sink.snapshot_sent(line.peer.id, false);
        return;
    }
    // This value exists before the task, so that the sink gets its report even if the runtime shuts
    // down before the task runs.
    let mut departure = Departure { line, arrived: false };
    remote.spawn(async move {
        let line = Arc::clone(&departure.line);
        let begin = Instant::now();
        match transmit_resuming(&line, departing, transmit).await {
            Ok(bytes) => {
                info!(
                    "local-member-id" = %line.local.options.id,
                    "remote-peer-id" = %line.peer.id,
                    "bytes" = bytes,
                    "took" = ?begin.elapsed(),
                    "sent database snapshot"
                );
                line.meter.sent(usize::try_from(bytes).unwrap_or(usize::MAX));
                departure.arrived = true;
            }
            Err(reason) => {
                warn!(
                    "local-member-id" = %line.local.options.id,
                    "remote-peer-id" = %line.peer.id,
                    "error" = %reason,
                    "failed to send database snapshot"
                );
                line.meter.lost(1);
            }
        }
        drop(departure);
    });
}

/// Reports to the sink, when dropped, whether a snapshot arrived. So the sink gets one report,
/// however the transfer ends.
struct Departure<D: Dialer> {
    line: Arc<PeerLink<D>>,
    arrived: bool,
}

impl<D: Dialer> Drop for Departure<D> {
    fn drop(&mut self) {
        // This precedes the report, because the sink may send the next snapshot when it gets the
        // report.
        self.line.end_snapshot();
        self.line.local.sink.snapshot_sent(self.line.peer.id, self.arrived);
    }
}

/// Repeats `transmit` until there is a verdict, or until the transfer has stood still for too long.
async fn transmit_resuming<D: Dialer, F: Future<Output = Result<u64, TransferError>>>(
    line: &Arc<PeerLink<D>>,
    mut snapshot: OutgoingSnapshot,
    transmit: impl Fn(Arc<PeerLink<D>>, OutgoingSnapshot) -> F,
) -> Result<u64, TransferError> {
    // The peer's last offset, and the first interruption since that has advanced.
    let (mut received, mut interruption) = (0, None::<(Instant, String)>);
    loop {
        let reason = match transmit(Arc::clone(line), snapshot.clone()).await {
            Ok(bytes) => return Ok(bytes),
            Err(TransferError::Rejected(reason)) if snapshot.resume_at == Some(UNKNOWN_OFFSET) => {
                let cause = interruption.as_ref().map_or("", |(_, cause)| cause);
                let offset = reason.strip_prefix(RESUME_AT).and_then(|it| it.parse().ok());
                let offset = offset.filter(|offset| *offset != UNKNOWN_OFFSET);
                let offset = offset.ok_or_else(|| {
                    TransferError::Rejected(format!("{cause}; cannot resume: {reason}"))
                })?;
                info!(
                    "remote-peer-id" = %line.peer.id,
                    "received-bytes" = offset,
                    "cause" = cause,
                    "resuming database snapshot"
                );
                if offset > received {
                    (received, interruption) = (offset, None);
                }
                snapshot.resume_at = Some(offset);
                continue;
            }
            Err(TransferError::Unreachable(reason)) if snapshot.resume_at.is_some() => reason,
            Err(TransferError::Interrupted(reason)) => reason,
            Err(error) => return Err(error),
        };
        let (since, _) = interruption.get_or_insert_with(|| (Instant::now(), reason.clone()));
        if since.elapsed() >= SILENCE_MAX || !line.local.sink.resumes_snapshot(&snapshot.header) {
            return Err(TransferError::Interrupted(reason));
        }
        snapshot.resume_at = Some(UNKNOWN_OFFSET);
        time::sleep(RETRY_DELAY).await;
    }
}

/// One attempt to send a snapshot.
#[derive(Clone)]
pub struct OutgoingSnapshot {
    header: Bytes,
    content: Arc<Mutex<ReplayableSource>>,
    /// `None` in the first attempt.
    resume_at: Option<u64>,
}

/// Why a source was not read to its end.
enum Break {
    /// The source failed.
    Source(UnreadableSnapshot),
    /// The peer rejected the snapshot. Its verdict has the reason.
    Unwanted,
}

impl OutgoingSnapshot {
    pub(crate) fn new(header: Bytes, source: Box<dyn Source>) -> Self {
        let (sum, recent) = (Sum::of_header(&header), VecDeque::new());
        let content = ReplayableSource { source, ended: None, sum, recent };
        Self { header, content: Arc::new(Mutex::new(content)), resume_at: None }
    }

    /// Reads the snapshot at the configured rate while `carry` sends its pieces.
    ///
    /// `carry` returns the peer's verdict: `Ok(Ok(()))` if the peer accepted the snapshot, and
    /// `Ok(Err(reason))` if it rejected it. It returns `Err` if there is no verdict. This function
    /// returns the length of the content.
    ///
    /// # Errors
    ///
    /// When the peer did not accept the whole snapshot.
    pub async fn carry<D: Dialer, F>(
        self,
        local: &LocalMember<D>,
        carry: impl FnOnce(mpsc::Receiver<Piece>) -> F,
    ) -> Result<u64, TransferError>
    where
        F: Future<Output = Result<(), TransferError>>,
    {
        let (pieces, taken) = mpsc::channel(PIECES_AHEAD);
        let rate = local.options.snapshot_bytes_per_second;
        let pump = local.runtime.spawn_blocking(move || self.pump(&pieces, rate));
        // `carry` drops the receiver when it ends. The pump then fails to send, and ends too.
        let verdict = match carry(taken).await {
            Ok(()) => Ok(()),
            Err(TransferError::Rejected(reason)) => Err(reason),
            Err(broken) => return Err(broken),
        };
        let reason = match (pump.await, verdict) {
            (Ok(Ok(bytes)), Ok(())) => return Ok(bytes),
            (Err(panic), _) => panic.to_string(),
            // If the source fails, the peer rejects the incomplete snapshot. The source's error is
            // the cause.
            (Ok(Err(Break::Source(error))), _) => error.0,
            (Ok(Err(Break::Unwanted)), Ok(())) => {
                "the peer accepted the snapshot before all of it was sent".to_owned()
            }
            (_, Err(reason)) => reason,
        };
        Err(TransferError::Rejected(reason))
    }

    /// Reads the source to its end. Blocks, and sleeps to keep to the rate.
    fn pump(self, pieces: &mpsc::Sender<Piece>, rate: NonZeroU64) -> Result<u64, Break> {
        let give = |piece: Piece| pieces.blocking_send(piece).map_err(|_| Break::Unwanted);
        let header = self.resume_at.map(|offset| resume_header(offset, &self.header));
        give(Piece::Header(header.unwrap_or(self.header)))?;
        let mut offset = self.resume_at.unwrap_or(0);
        if offset == UNKNOWN_OFFSET {
            return Err(Break::Unwanted);
        }
        loop {
            let rate = if self.content.lock().source.is_urgent() { u64::MAX } else { rate.get() };
            let bytes_max = usize::try_from(rate / PIECES_PER_SECOND_MIN).unwrap_or(usize::MAX);
            let began = Instant::now();
            // The lock is not held while sending, because the next attempt may begin before the
            // broken connection has dropped its channel.
            let piece = self.content.lock().piece_at(offset);
            let piece = piece.map_err(|error| {
                // The receiver must not wait for a resumption. It may be gone already.
                drop(give(Piece::Header(Bytes::new())));
                Break::Source(error)
            })?;
            let Piece::Content(mut content) = piece else { return give(piece).map(|()| offset) };
            content.truncate(bytes_max.clamp(1, PIECE_BYTES_MAX));
            offset += content.len() as u64;
            let least = Duration::from_secs_f64(content.len() as f64 / rate as f64);
            give(Piece::Content(content))?;
            thread::sleep(least.saturating_sub(began.elapsed()));
        }
    }
}

/// A source whose last [`REPLAY_BYTES`] can be read again.
struct ReplayableSource {
    source: Box<dyn Source>,
    /// How the source has ended. It is not read again afterwards.
    ended: Option<Result<(), UnreadableSnapshot>>,
    sum: Sum,
    /// The last chunks, each with its offset.
    recent: VecDeque<(u64, Bytes)>,
}

impl ReplayableSource {
    /// Some content from this offset on, or the end.
    fn piece_at(&mut self, offset: u64) -> Result<Piece, UnreadableSnapshot> {
        while offset == self.sum.bytes {
            if let Some(ended) = self.ended.clone() {
                return ended.map(|()| Piece::End { bytes: offset, checksum: self.sum.checksum });
            }
            while self.recent.get(1).is_some_and(|(next, _)| offset - next >= REPLAY_BYTES) {
                self.recent.pop_front();
            }
            match self.source.next() {
                Ok(Some(chunk)) => {
                    self.sum.add(&chunk);
                    self.recent.push_back((offset, chunk));
                }
                end => self.ended = Some(end.map(drop)),
            }
        }
        let content = self.recent.iter().rev().find_map(|(start, chunk)| {
            let skipped = usize::try_from(offset.checked_sub(*start)?).ok()?;
            (skipped < chunk.len()).then(|| Piece::Content(chunk.slice(skipped..)))
        });
        content.ok_or_else(|| UnreadableSnapshot(format!("cannot resume at byte {offset}")))
    }
}
