//! Sends snapshots at a bounded rate, receives them, and checks that they arrived whole.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time;
use tracing::{info, warn};
use transport::{Source, UnreadableSnapshot};
use units::NodeId;

use crate::{Dialer, LocalMember, PeerLink, Remote};

/// The most content in one piece.
pub const PIECE_BYTES_MAX: usize = 1 << 20;

/// How many pieces are read before the network takes them.
const PIECES_AHEAD: usize = 2;

/// How long a transfer may make no progress before it is aborted. A receiver with a slow disk may
/// need that long to make its copy durable.
pub const SILENCE_MAX: Duration = Duration::from_secs(60);

/// How many snapshots are received at the same time, each from another peer. The snapshot of a new
/// leader must not wait for that of a former one. More than four leaders during one transfer are
/// not expected.
const ARRIVALS_MAX: usize = 4;

/// One message of a snapshot. The order is a header, then content, then the end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    /// The header that the sender passed to the transport.
    Header(Bytes),
    /// At most [`PIECE_BYTES_MAX`] of the content.
    Content(Bytes),
    /// The end, with which the receiver checks that the snapshot is whole.
    End {
        /// The length of the content.
        bytes: u64,
        /// CRC-32C of header and content.
        checksum: u32,
    },
}

/// Sends a snapshot. Reports it as not arrived if another one is being sent to this peer.
pub(crate) fn send<D, F>(
    remote: &Remote<D>,
    departing: OutgoingSnapshot,
    transmit: impl FnOnce(Arc<PeerLink<D>>, OutgoingSnapshot) -> F + Send + 'static,
) where
    D: Dialer,
    F: Future<Output = Result<u64, String>> + Send,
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
        match transmit(Arc::clone(&line), departing).await {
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
                    "error" = reason,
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

/// A snapshot to send.
pub struct OutgoingSnapshot {
    header: Bytes,
    source: Box<dyn Source>,
}

/// Why a source was not read to its end.
enum Break {
    /// The source failed.
    Source(UnreadableSnapshot),
    /// The peer rejected the snapshot. Its verdict has the reason.
    Unwanted,
}

/// The thread that reads a source.
struct Pump(JoinHandle<Result<u64, Break>>);

impl OutgoingSnapshot {
    pub(crate) fn new(header: Bytes, source: Box<dyn Source>) -> Self {
        Self { header, source }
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
    ) -> Result<u64, String>
    where
        F: Future<Output = Result<Result<(), String>, String>>,
    {
        let (pieces, taken) = mpsc::channel(PIECES_AHEAD);
        let rate = local.options.snapshot_bytes_per_second;
        let pump = Pump(local.runtime.spawn_blocking(move || self.pump(&pieces, rate)));
        // `carry` drops the receiver when it ends. The pump then fails to send, and ends too.
        let verdict = carry(taken).await?;
        let pumped = pump.0.await.map_err(|error| error.to_string())?;
        match (pumped, verdict) {
            (Ok(bytes), Ok(())) => Ok(bytes),
            // If the source fails, the peer rejects the incomplete snapshot. The source's error is
            // the cause.
            (Err(Break::Source(error)), _) => Err(error.0),
            (Err(Break::Unwanted), Ok(())) => {
                Err("the peer accepted the snapshot before all of it was sent".to_owned())
            }
            (_, Err(reason)) => Err(reason),
        }
    }

    /// Reads the source to its end. Blocks, and sleeps to keep to the rate.
    fn pump(mut self, pieces: &mpsc::Sender<Piece>, rate: NonZeroU64) -> Result<u64, Break> {
        let give = |piece| pieces.blocking_send(piece).map_err(|_| Break::Unwanted);
        let begin = Instant::now();
        let mut sum = Sum::of_header(&self.header);
        give(Piece::Header(self.header))?;
        while let Some(mut chunk) = self.source.next().map_err(Break::Source)? {
            while !chunk.is_empty() {
                let content = chunk.split_to(chunk.len().min(PIECE_BYTES_MAX));
                sum.add(&content);
                give(Piece::Content(content))?;
                let due = Duration::from_secs_f64(sum.bytes as f64 / rate.get() as f64);
                thread::sleep(due.saturating_sub(begin.elapsed()));
            }
        }
        give(Piece::End { bytes: sum.bytes, checksum: sum.checksum })?;
        Ok(sum.bytes)
    }
}

/// The length and checksum of a snapshot, computed by sender and receiver.
struct Sum {
    bytes: u64,
    checksum: u32,
}

impl Sum {
    fn of_header(header: &[u8]) -> Self {
        Self { bytes: 0, checksum: crc32c::crc32c(header) }
    }

    fn add(&mut self, content: &[u8]) {
        self.bytes += content.len() as u64;
        self.checksum = crc32c::crc32c_append(self.checksum, content);
    }

    fn check(&self, bytes: u64, checksum: u32) -> Result<(), UnreadableSnapshot> {
        if (self.bytes, self.checksum) == (bytes, checksum) {
            return Ok(());
        }
        Err(UnreadableSnapshot(format!(
            "the peer sent {bytes} bytes with checksum {checksum:08x}, but {} bytes with checksum \
             {:08x} arrived",
            self.bytes, self.checksum
        )))
    }
}

/// The snapshots that this member receives.
pub struct IncomingSnapshots<D> {
    local: Arc<LocalMember<D>>,
    from: Arc<Mutex<BTreeSet<NodeId>>>,
}

impl<D: Dialer> IncomingSnapshots<D> {
    /// Starts without any.
    #[must_use]
    pub fn new(local: Arc<LocalMember<D>>) -> Self {
        Self { local, from: Arc::default() }
    }

    /// Receives one snapshot and passes it to the sink, on a thread that may block. `next` returns
    /// one piece after the other, and `None` if the stream has ended.
    ///
    /// # Errors
    ///
    /// When the snapshot did not arrive whole, or when the sink rejected it.
    pub async fn receive<N>(&self, from: NodeId, next: N) -> Result<(), UnreadableSnapshot>
    where
        N: AsyncFnMut() -> Result<Option<Piece>, UnreadableSnapshot> + Send + 'static,
    {
        let permit = self.permit(from)?;
        let local = Arc::clone(&self.local);
        let taken = self.local.runtime.spawn_blocking(move || {
            // The turn ends with this thread. The thread continues if the peer disconnects and the
            // future around it is dropped.
            let taken = take_in(&local, from, next);
            if taken.is_err() {
                local.meters.of(from).broken();
            }
            drop(permit);
            taken
        });
        taken.await.unwrap_or_else(|error| Err(UnreadableSnapshot(error.to_string())))
    }

    /// Like [`receive`](Self::receive), for a protocol that sends neither length nor checksum. The
    /// stream must yield an error if the sender has not marked the end of the content.
    ///
    /// # Errors
    ///
    /// When the stream fails, or when the sink rejected the snapshot.
    pub async fn receive_without_checksum(
        &self,
        from: NodeId,
        header: Bytes,
        content: BoxStream<'static, Result<Bytes, UnreadableSnapshot>>,
    ) -> Result<(), UnreadableSnapshot> {
        let mut pieces = Summing { sum: Sum::of_header(&header), header: Some(header), content };
        let next = async move || pieces.next_piece().await;
        self.receive(from, next).await
    }

    fn permit(&self, peer: NodeId) -> Result<SnapshotPermit, UnreadableSnapshot> {
        let mut from = self.from.lock();
        if from.len() == ARRIVALS_MAX || !from.insert(peer) {
            return Err(UnreadableSnapshot(format!(
                "already receiving a snapshot from this peer, or {ARRIVALS_MAX} from other peers"
            )));
        }
        Ok(SnapshotPermit { from: Arc::clone(&self.from), peer })
    }
}

/// Makes pieces of a snapshot that arrives without them.
struct Summing {
    header: Option<Bytes>,
    content: BoxStream<'static, Result<Bytes, UnreadableSnapshot>>,
    sum: Sum,
}

impl Summing {
    async fn next_piece(&mut self) -> Result<Option<Piece>, UnreadableSnapshot> {
        if let Some(header) = self.header.take() {
            return Ok(Some(Piece::Header(header)));
        }
        let Some(content) = self.content.next().await.transpose()? else {
            return Ok(Some(Piece::End { bytes: self.sum.bytes, checksum: self.sum.checksum }));
        };
        self.sum.add(&content);
        Ok(Some(Piece::Content(content)))
    }
}

fn take_in<D: Dialer, N>(
    local: &LocalMember<D>,
    from: NodeId,
    mut next: N,
) -> Result<(), UnreadableSnapshot>
where
    N: AsyncFnMut() -> Result<Option<Piece>, UnreadableSnapshot> + Send,
{
    let silent = || {
        Err(UnreadableSnapshot(format!("the sender sent nothing for {} s", SILENCE_MAX.as_secs())))
    };
    let mut next = || {
        let arriving = async { time::timeout(SILENCE_MAX, next()).await };
        local.runtime.block_on(arriving).unwrap_or_else(|_| silent())
    };
    let Some(Piece::Header(header)) = next()? else {
        return Err(UnreadableSnapshot("the snapshot does not begin with a header".to_owned()));
    };
    let mut arriving = Arriving { next, sum: Sum::of_header(&header), is_whole: false };
    let (node, began) = (local.options.id, Instant::now());
    info!(
        "local-member-id" = %node,
        "remote-snapshot-sender-id" = %from,
        "receiving database snapshot"
    );
    let taken = local.sink.snapshot(from, header, &mut arriving);
    local.meters.of(from).received(usize::try_from(arriving.sum.bytes).unwrap_or(usize::MAX));
    match taken {
        // The checksum is in the last piece. A sink that stops earlier has accepted unchecked
        // content.
        Ok(()) if !arriving.is_whole => {
            Err(UnreadableSnapshot("the receiver did not read the snapshot to its end".to_owned()))
        }
        Ok(()) => {
            info!(
                "local-member-id" = %node,
                "remote-snapshot-sender-id" = %from,
                "incoming-snapshot-size-bytes" = arriving.sum.bytes,
                "download-took" = ?began.elapsed(),
                "received and saved database snapshot"
            );
            Ok(())
        }
        Err(error) => {
            warn!(
                "local-member-id" = %node,
                "remote-snapshot-sender-id" = %from,
                "error" = error.0,
                "failed to save incoming database snapshot"
            );
            Err(error)
        }
    }
}

/// Permission to send this member a snapshot. Dropping it lets the peer send another one.
struct SnapshotPermit {
    from: Arc<Mutex<BTreeSet<NodeId>>>,
    peer: NodeId,
}

impl Drop for SnapshotPermit {
    fn drop(&mut self) {
        self.from.lock().remove(&self.peer);
    }
}

/// The source of a snapshot that is being received.
struct Arriving<N> {
    next: N,
    sum: Sum,
    /// Whether the end has arrived and its length and checksum are right.
    is_whole: bool,
}

impl<N> Source for Arriving<N>
where
    N: FnMut() -> Result<Option<Piece>, UnreadableSnapshot> + Send,
{
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
        if self.is_whole {
            return Ok(None);
        }
        match (self.next)()? {
            Some(Piece::Content(content)) => {
                self.sum.add(&content);
                Ok(Some(content))
            }
            Some(Piece::End { bytes, checksum }) => {
                self.sum.check(bytes, checksum)?;
                self.is_whole = true;
                Ok(None)
            }
            Some(Piece::Header(_)) => {
                Err(UnreadableSnapshot("the snapshot has a second header".to_owned()))
            }
            None => Err(UnreadableSnapshot("the snapshot ended before it was complete".to_owned())),
        }
    }
}
