//! The sending side of an upgraded connection: performs the HTTP/1.1 upgrade, and writes the queued
//! Raft messages (frames) of one lane to the socket.
//!
//! The thread that queues a frame also writes it, because that is faster than waking the lane's
//! task. The task only writes large batches, and those that did not fit into the socket buffer.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker, ready};

use axum::BoxError;
use axum::body::Body;
use axum::http::{Request, Uri, header};
use bytes::{Buf, BufMut, Bytes};
use futures_util::{FutureExt, StreamExt, TryFutureExt, future};
use hyper::client::conn::http1;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use links::{BATCH_BYTES_MAX, QueueReader};
use parking_lot::Mutex;
use tls::Stream;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, WriteHalf};
use tokio::task::{unconstrained, yield_now};
use tokio::time;
use tonic::codegen::Service;
use transport::Lane;
use urls::EndpointTarget;

use super::{PATH, PONG, timed_out, upgrade_headers};
use crate::link::{GrpcLink, PING_INTERVAL, PING_TIMEOUT, connector_for, lane_request};

/// The maximum number of bytes that a thread writes inline when it queues a frame. With TLS, that
/// takes on the order of ten microseconds.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// Frames up to this size are copied into one buffer with their length prefix, because each slice
/// of a vectored write has a cost.
const COPIED_BYTES_MAX: usize = 2 << 10;

/// The maximum number of slices in one vectored write. A batch with more takes several system
/// calls.
const IO_SLICES_MAX: usize = 16;

/// Opens a connection for the lane, and upgrades it.
pub(crate) async fn connect(link: &GrpcLink, lane: Lane) -> Result<TokioIo<Upgraded>, BoxError> {
    let url = link.url().ok_or("the peer has no URL")?;
    let EndpointTarget { uri, socket } =
        EndpointTarget::parse(url, false).map_err(|error| error.to_string())?;
    let uri: Uri = uri.parse()?;
    let host = uri.authority().ok_or("the peer's URL has no host")?.as_str();
    let mut request = Request::get(PATH).header(header::HOST, host).body(Body::empty())?;
    request.headers_mut().extend(lane_request(link, lane, ()).into_parts().0.into_headers());
    request.headers_mut().extend(upgrade_headers());
    let socket = connector_for(&link.local.dialer.http1, url, socket).call(uri).await?;
    // Without the box, the compiler cannot prove that this future is `Send`.
    upgrade(socket, request).boxed().await
}

async fn upgrade(
    socket: TokioIo<impl Stream + 'static>,
    request: Request<Body>,
) -> Result<TokioIo<Upgraded>, BoxError> {
    let (mut sender, connection) = http1::handshake(socket).await?;
    let upgrade = sender.send_request(request).and_then(hyper::upgrade::on);
    let (upgraded, ()) = future::try_join(upgrade, connection.with_upgrades()).await?;
    let mut socket = TokioIo::new(upgraded);
    // Wait for the first ping, which proves that the upgrade works end to end.
    socket.read_u8().await?;
    Ok(socket)
}

/// Responds to pings, without sending frames, until `event` completes. Returns its output.
pub(crate) async fn respond_to_pings_until<T>(
    socket: &mut impl Stream,
    event: impl Future<Output = T>,
) -> io::Result<T> {
    let mut event = pin!(event);
    loop {
        tokio::select! {
            output = &mut event => return Ok(output),
            ping = socket.read_u8() => ping?,
        };
        socket.write_u32(PONG).await?;
        socket.flush().await?;
    }
}

/// Writes the frames until the connection ends.
pub(crate) async fn send(
    socket: impl Stream + 'static,
    frames: QueueReader,
) -> io::Result<Infallible> {
    let (mut pings, socket) = tokio::io::split(socket);
    let task = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
    let writer = Arc::new_cyclic(|writer| {
        let on_frame = Arc::new(WriteOnWake { writer: Weak::clone(writer), task }).into();
        Mutex::new(UpgradedWriter {
            socket,
            frames,
            on_frame,
            unsent: VecDeque::new(),
            error: None,
        })
    });
    loop {
        tokio::select! {
            result = send_with_yields(&writer) => return result,
            ping = time::timeout(PING_INTERVAL + PING_TIMEOUT, pings.read_u8()) => {
                ping.map_err(|_| timed_out())??;
                writer.lock().queue_pong();
            }
        }
    }
}

/// Writes frames, and yields to the runtime after each batch's worth of bytes. All peer connections
/// share one thread, and a peer that is catching up must not delay the responses of the others.
async fn send_with_yields(writer: &Mutex<UpgradedWriter<impl Stream>>) -> io::Result<Infallible> {
    loop {
        poll_fn(|context| writer.lock().poll_send(context, BATCH_BYTES_MAX)).await?;
        yield_now().await;
    }
}

/// The write half of an upgraded connection. The lane's task and [`WriteOnWake`] share it.
struct UpgradedWriter<S> {
    socket: WriteHalf<S>,
    frames: QueueReader,
    /// The waker for `frames`. It is registered only when all earlier frames have been written.
    on_frame: Waker,
    /// The unwritten remainder of one batch. None of these buffers is empty.
    unsent: VecDeque<Bytes>,
    /// The error from an inline write on another thread, stored until the task returns it.
    error: Option<io::Error>,
}

/// A waker that writes the queued frames inline, instead of scheduling the lane's task.
struct WriteOnWake<S> {
    writer: Weak<Mutex<UpgradedWriter<S>>>,
    task: Waker,
}

impl<S: Stream> Wake for WriteOnWake<S> {
    fn wake(self: Arc<Self>) {
        let Some(writer) = self.writer.upgrade() else { return };
        let Some(mut writer) = writer.try_lock() else { return self.task.wake_by_ref() };
        let context = &mut Context::from_waker(&self.task);
        // The caller may be a task that has used up its Tokio coop budget, which must not delay
        // this write.
        let mut sending = unconstrained(poll_fn(|task| writer.poll_send(task, INLINE_BYTES_MAX)));
        if let Poll::Ready(sent) = sending.poll_unpin(context) {
            writer.error = sent.err();
            self.task.wake_by_ref();
        }
    }
}

impl<S: Stream> UpgradedWriter<S> {
    /// Writes batches until the queue is empty or the socket is full. Returns `Ready` after
    /// dequeuing more than `bytes_max` bytes, in which case the caller must poll again.
    fn poll_send(&mut self, task: &mut Context<'_>, bytes_max: usize) -> Poll<io::Result<()>> {
        self.error.take().map_or(Ok(()), Err)?;
        let mut bytes = 0;
        while bytes <= bytes_max {
            ready!(self.poll_write(task))?;
            let next = self.frames.poll_next_unpin(&mut Context::from_waker(&self.on_frame));
            let batch = ready!(next).ok_or(io::ErrorKind::ConnectionAborted)?;
            bytes += batch.iter().map(Bytes::len).sum::<usize>();
            self.encode(batch)?;
        }
        Poll::Ready(Ok(()))
    }

    /// Appends a batch to `unsent`, with a length prefix before each frame.
    fn encode(&mut self, batch: Vec<Bytes>) -> io::Result<()> {
        let mut copy_buffer = Vec::new();
        for frame in batch {
            let length = u32::try_from(frame.len()).ok().filter(|length| *length != PONG);
            let is_copied = frame.len() <= COPIED_BYTES_MAX;
            copy_buffer.reserve(size_of::<u32>() + if is_copied { frame.len() } else { 0 });
            copy_buffer
                .put_u32(length.ok_or_else(|| io::Error::other("a frame has 4 GiB or more"))?);
            if is_copied {
                copy_buffer.extend_from_slice(&frame);
            } else {
                self.unsent.extend([std::mem::take(&mut copy_buffer).into(), frame]);
            }
        }
        self.unsent.extend((!copy_buffer.is_empty()).then(|| copy_buffer.into()));
        Ok(())
    }

    /// Writes and flushes everything in `unsent`.
    fn poll_write(&mut self, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            let mut slices = [IoSlice::new(&[]); IO_SLICES_MAX];
            for (slice, buffer) in slices.iter_mut().zip(&self.unsent) {
                *slice = IoSlice::new(buffer);
            }
            let socket = Pin::new(&mut self.socket);
            let mut written = ready!(match &slices[..self.unsent.len().min(IO_SLICES_MAX)] {
                [only] => socket.poll_write(task, only),
                several => socket.poll_write_vectored(task, several),
            })?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            while let Some(buffer) = self.unsent.pop_front_if(|buffer| buffer.len() <= written) {
                written -= buffer.len();
            }
            if let Some(buffer) = self.unsent.front_mut() {
                buffer.advance(written);
            }
        }
        Pin::new(&mut self.socket).poll_flush(task)
    }

    /// Queues a pong, unless data is already waiting to be written: any bytes show the receiver
    /// that the connection is alive.
    fn queue_pong(&mut self) {
        if self.unsent.is_empty() {
            self.unsent.push_back(Bytes::copy_from_slice(&PONG.to_be_bytes()));
        }
    }
}
