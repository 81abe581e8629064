//! Receives snapshots, and checks that they arrived whole.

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

use super::{Piece, RESUME_AT, SILENCE_MAX, Sum, parse_resume_header};
use crate::{Dialer, LocalMember};

/// How many snapshots are received at the same time, each from another peer. The snapshot of a new
/// leader must not wait for that of a former one. More than four leaders during one transfer are
/// not expected.
const ARRIVALS_MAX: usize = 4;

/// How long an interrupted transfer is kept. Its sender may notice the interruption a minute later,
/// and then tries to resume for another one.
const INTERRUPTION_MAX: Duration = SILENCE_MAX.saturating_mul(2);

/// How often an interrupted transfer asks whether the sink still wants it.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

type PieceStream = BoxStream<'static, Result<Piece, UnreadableSnapshot>>;
type VerdictSender = oneshot::Sender<Result<(), UnreadableSnapshot>>;

/// The snapshots that this member receives.
pub struct IncomingSnapshots<D> {
    local: Arc<LocalMember<D>>,
    transfers: Mutex<BTreeMap<NodeId, TransferHandle>>,
}

/// Controls the thread of a transfer. The channel closes when the sink has returned.
#[derive(Clone)]
struct TransferHandle {
    header: Bytes,
    commands: mpsc::Sender<TransferCommand>,
    is_interrupted: Arc<AtomicBool>,
}

enum TransferCommand {
    Resume { offset: u64, pieces: PieceStream, verdict: VerdictSender },
    Abort,
}

impl<D: Dialer> IncomingSnapshots<D> {
    /// Starts without any.
    #[must_use]
    pub fn new(local: Arc<LocalMember<D>>) -> Self {
        Self { local, transfers: Mutex::default() }
    }

    /// Receives a snapshot, or the rest of one. The sink reads it on a thread that may block.
    ///
    /// # Errors
    ///
    /// When the snapshot did not arrive whole, or when the sink rejected it.
    pub async fn receive(
        &self,
        from: NodeId,
        mut pieces: PieceStream,
    ) -> Result<(), UnreadableSnapshot> {
        let Piece::Header(header) = next_piece(Some(&mut pieces)).await? else {
            return Err(UnreadableSnapshot("the snapshot does not begin with a header".to_owned()));
        };
        let (verdict, decided) = oneshot::channel();
        let ended = || UnreadableSnapshot("the receiver does not have this transfer".to_owned());
        if let Some((offset, header)) = parse_resume_header(&header) {
            let transfer = self.transfers.lock().get(&from).cloned();
            let transfer = transfer.filter(|it| it.header == header).ok_or_else(ended)?;
            let command = TransferCommand::Resume { offset, pieces, verdict };
            transfer.commands.send(command).await.map_err(|_| ended())?;
        } else {
            self.abort_interrupted().await;
            self.begin(from, header, pieces, verdict)?;
        }
        decided.await.map_err(|_| ended())?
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
        let pieces = Summing { sum: Sum::of_header(&header), header: Some(header), content };
        let pieces = stream::try_unfold(pieces, |mut pieces| async {
            Ok(pieces.next_piece().await?.map(|piece| (piece, pieces)))
        });
        self.receive(from, pieces.boxed()).await
    }

    /// A sink may store only one snapshot, and a new one must not wait for a sender that is gone.
    async fn abort_interrupted(&self) {
        let mut transfers = Vec::from_iter(self.transfers.lock().values().cloned());
        transfers.retain(|transfer| transfer.is_interrupted.load(Ordering::Relaxed));
        for transfer in transfers {
            if transfer.commands.send(TransferCommand::Abort).await.is_ok() {
                transfer.commands.closed().await;
            }
        }
    }

    fn begin(
        &self,
        from: NodeId,
        header: Bytes,
        pieces: PieceStream,
        verdict: VerdictSender,
    ) -> Result<(), UnreadableSnapshot> {
        let mut transfers = self.transfers.lock();
        transfers.retain(|_, transfer| !transfer.commands.is_closed());
        if transfers.len() == ARRIVALS_MAX || transfers.contains_key(&from) {
            return Err(UnreadableSnapshot(format!(
                "already receiving a snapshot from this peer, or {ARRIVALS_MAX} from other peers"
            )));
        }
        let ((sender, commands), is_interrupted) = (mpsc::channel(1), Arc::default());
        let mut arriving = Arriving {
            local: Arc::clone(&self.local),
            sum: Sum::of_header(&header),
            header: header.clone(),
            pieces: Some(pieces),
            verdict,
            commands,
            is_interrupted: Arc::clone(&is_interrupted),
            is_whole: false,
        };
        transfers.insert(from, TransferHandle { header, commands: sender, is_interrupted });
        self.local.runtime.spawn_blocking(move || {
            let taken = take_in(from, &mut arriving);
            if taken.is_err() {
                arriving.local.meters.of(from).broken();
            }
            // The peer may send its next snapshot as soon as it has the verdict.
            drop(arriving.commands);
            // The connection may be gone.
            drop(arriving.verdict.send(taken));
        });
        Ok(())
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

fn take_in<D: Dialer>(from: NodeId, arriving: &mut Arriving<D>) -> Result<(), UnreadableSnapshot> {
    let local = Arc::clone(&arriving.local);
    let (node, began) = (local.options.id, Instant::now());
    info!(
        "local-member-id" = %node,
        "remote-snapshot-sender-id" = %from,
        "receiving database snapshot"
    );
    let taken = local.sink.snapshot(from, arriving.header.clone(), arriving);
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

/// Never returns without a stream.
async fn next_piece(pieces: Option<&mut PieceStream>) -> Result<Piece, UnreadableSnapshot> {
    let Some(pieces) = pieces else { return pending().await };
    let reason = match time::timeout(SILENCE_MAX, pieces.next()).await {
        Ok(Some(piece)) => return piece,
        Ok(None) => "the snapshot ended before it was complete".to_owned(),
        Err(_) => format!("the sender sent nothing for {} s", SILENCE_MAX.as_secs()),
    };
    Err(UnreadableSnapshot(reason))
}

/// The source of a snapshot that is being received.
struct Arriving<D> {
    local: Arc<LocalMember<D>>,
    header: Bytes,
    /// `None` while the transfer is interrupted.
    pieces: Option<PieceStream>,
    /// Leads to the newest connection.
    verdict: VerdictSender,
    commands: mpsc::Receiver<TransferCommand>,
    is_interrupted: Arc<AtomicBool>,
    sum: Sum,
    /// Whether the end has arrived and its length and checksum are right.
    is_whole: bool,
}

impl<D: Dialer> Arriving<D> {
    /// The next piece, from the current connection or from one that resumes it.
    async fn resumed_piece(&mut self) -> Result<Piece, UnreadableSnapshot> {
        let (began, mut cause) = (Instant::now(), None);
        loop {
            let is_interrupted = self.pieces.is_none();
            self.is_interrupted.store(is_interrupted, Ordering::Relaxed);
            let is_wanted = || self.local.sink.resumes_snapshot(&self.header);
            if is_interrupted && (began.elapsed() >= INTERRUPTION_MAX || !is_wanted()) {
                break;
            }
            // A timer on this thread would panic if the runtime shut down. A task is cancelled.
            let pause = async { self.local.runtime.spawn(time::sleep(CHECK_INTERVAL)).await };
            tokio::select! {
                piece = next_piece(self.pieces.as_mut()) => match piece {
                    Ok(piece) => return Ok(piece),
                    Err(error) => (self.pieces, cause) = (None, Some(error)),
                },
                command = self.commands.recv() => match command {
                    Some(TransferCommand::Resume { offset, pieces, verdict }) => {
                        self.resume(offset, pieces, verdict);
                    }
                    Some(TransferCommand::Abort) | None => break,
                },
                paused = pause, if is_interrupted => if paused.is_err() { break },
            }
        }
        Err(cause.unwrap_or_else(|| UnreadableSnapshot("the connection was lost".to_owned())))
    }

    fn resume(&mut self, offset: u64, pieces: PieceStream, verdict: VerdictSender) {
        if offset == self.sum.bytes {
            (self.pieces, self.verdict) = (Some(pieces), verdict);
        } else {
            // More content from the old connection would outdate the response.
            self.pieces = None;
            // If this connection is gone too, the sender asks again.
            drop(verdict.send(Err(UnreadableSnapshot(format!("{RESUME_AT}{}", self.sum.bytes)))));
        }
    }
}

impl<D: Dialer> Source for Arriving<D> {
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
        if self.is_whole {
            return Ok(None);
        }
        match self.local.runtime.clone().block_on(self.resumed_piece())? {
            Piece::Content(content) => {
                self.sum.add(&content);
                Ok(Some(content))
            }
            Piece::End { bytes, checksum } => {
                self.sum.check(bytes, checksum)?;
                self.is_whole = true;
                Ok(None)
            }
            Piece::Header(_) => {
                Err(UnreadableSnapshot("the sender has aborted the snapshot".to_owned()))
            }
        }
    }
}
