//! Replication for the *floor*, a minimal server that benchmarks use as a lower bound. This module
//! has its log and its peer connections.
//!
//! On each connection, one member sends length-prefixed batches. The other acknowledges them with a
//! position, which is the total number of bytes that are done. Each follower has four connections
//! to the leader:
//!
//! | batches | sender | done when |
//! |---|---|---|
//! | the log | leader | the follower has synced them |
//! | forwarded writes | follower | a majority has synced them |
//! | a one-byte ping for each get | follower | the leader has received them |
//! | a one-byte ping for each get | leader | the follower has received them |
//!
//! The thread that has data to send writes it, and the thread that reads data handles it. So no
//! thread is woken only to pass data on. The leader sends each log batch before it syncs it. It
//! waits for a slow follower only when that follower's socket buffer is full.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::{mem, thread};

use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

/// The encoded size of a length or a position.
const NUMBER_BYTES: usize = size_of::<usize>();

/// The size of the read buffer. A thousand clients have 4 MB in flight.
const READ_BYTES_MAX: usize = 8 << 20;

/// A new file is filled in chunks of this size. With larger chunks, the page cache would use larger
/// folios, and each small write would take longer.
const PAGE_BYTES: usize = 4 << 10;

/// Starts threads, and collects their errors.
#[derive(Clone)]
pub(super) struct ThreadGroup {
    pub(super) failures: mpsc::Sender<io::Error>,
}

impl ThreadGroup {
    pub(super) fn spawn(
        &self,
        name: &str,
        work: impl FnOnce() -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let threads = self.clone();
        thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || threads.report_error(work()))
            .map(drop)
    }

    fn report_error(&self, result: io::Result<()>) {
        if let Err(error) = result {
            // The receiver is gone only if the member is already exiting.
            drop(self.failures.send(error));
        }
    }
}

/// A log file that is prefilled with zeros, so that a sync writes no metadata. Writes wrap around
/// at its end.
pub(super) struct LogFile {
    file: File,
    len: usize,
    /// The total number of bytes written so far.
    synced: usize,
}

impl LogFile {
    pub(super) fn create(path: &Path, len: usize) -> io::Result<Self> {
        let mut file = File::create_new(path)?;
        for _ in 0..len.div_ceil(PAGE_BYTES) {
            file.write_all(&[0; PAGE_BYTES])?;
        }
        file.sync_all()?;
        Ok(Self { file, len, synced: 0 })
    }

    /// Writes and syncs the bytes. Returns the position after them.
    fn append(&mut self, mut bytes: &[u8]) -> io::Result<usize> {
        let mut position = self.synced;
        while !bytes.is_empty() {
            let offset = position % self.len;
            let (chunk, rest) = bytes.split_at(bytes.len().min(self.len - offset));
            self.file.write_all_at(chunk, offset as u64)?;
            position += chunk.len();
            bytes = rest;
        }
        self.file.sync_data()?;
        self.synced = position;
        Ok(position)
    }
}

/// One member of the floor cluster, which is either the leader or a follower.
pub(super) struct FloorMember {
    writes: WriteRoute,
    /// The channel for the round trips of gets. `None` in a single-member cluster.
    gets: Option<Arc<PeerChannel>>,
}

enum WriteRoute {
    Logged(Arc<LeaderLog>),
    Forwarded(Arc<PeerChannel>),
}

impl FloorMember {
    /// Accepts the connections of `followers` followers, and starts the leader's threads.
    pub(super) fn start_leader(
        file: LogFile,
        listener: &TcpListener,
        followers: usize,
        threads: &ThreadGroup,
    ) -> io::Result<Self> {
        let mut logs = Vec::new();
        let mut forward_acks = Vec::new();
        let mut readers = Vec::new();
        let mut gets = None;
        for _ in 0..followers {
            let [log, forwarded, incoming_pings, outgoing_pings] =
                open_connections(|| Ok(listener.accept()?.0))?;
            logs.push(log.try_clone()?);
            forward_acks.push(Mutex::new(forwarded.try_clone()?));
            readers.push((log, forwarded));
            threads.spawn("confirm", move || acknowledge_pings(&incoming_pings))?;
            let channel = PeerChannel::start(outgoing_pings, Pipelining::OneInFlight, threads)?;
            gets = gets.or(Some(channel));
        }
        let state = Mutex::new((BatchQueue::default(), vec![0; followers + 1]));
        let log = Arc::new(LeaderLog { state, has_bytes: Condvar::new(), forward_acks });
        for (follower, (acknowledged, forwarded)) in readers.into_iter().enumerate() {
            let own = Arc::clone(&log);
            threads.spawn("synced", move || {
                read_positions(&acknowledged, |position| own.record_synced(follower + 1, position))
            })?;
            let own = Arc::clone(&log);
            threads.spawn("forwarded", move || {
                read_batches(&forwarded, |bytes, position| {
                    own.push(bytes, LogWaiter::Follower { follower, position });
                    Ok(())
                })
            })?;
        }
        let own = Arc::clone(&log);
        threads.spawn("log", move || own.run(file, &logs))?;
        Ok(Self { writes: WriteRoute::Logged(log), gets })
    }

    /// Connects to the leader, and starts a follower's threads.
    pub(super) fn start_follower(
        mut file: LogFile,
        leader: SocketAddr,
        threads: &ThreadGroup,
    ) -> io::Result<Self> {
        let [log, forwarded, outgoing_pings, incoming_pings] =
            open_connections(|| TcpStream::connect(leader))?;
        threads.spawn("log", move || {
            read_batches(&log, |bytes, _| write_position(&log, file.append(bytes)?))
        })?;
        threads.spawn("confirm", move || acknowledge_pings(&incoming_pings))?;
        Ok(Self {
            writes: WriteRoute::Forwarded(PeerChannel::start(
                forwarded,
                Pipelining::Overlapping,
                threads,
            )?),
            gets: Some(PeerChannel::start(outgoing_pings, Pipelining::OneInFlight, threads)?),
        })
    }

    /// Starts a write, which must not be empty. The receiver completes once a majority has synced
    /// the bytes.
    pub(super) fn write(&self, bytes: &[u8]) -> oneshot::Receiver<()> {
        match &self.writes {
            WriteRoute::Forwarded(channel) => channel.send(bytes),
            WriteRoute::Logged(log) => {
                let (waiter, done) = oneshot::channel();
                log.push(bytes, LogWaiter::Client(waiter));
                done
            }
        }
    }

    /// Starts the round trip for a linearizable get. Returns `None` if there is no other member.
    pub(super) fn start_read_round_trip(&self) -> Option<oneshot::Receiver<()>> {
        self.gets.as_ref().map(|channel| channel.send(&[0]))
    }
}

/// The next batch to send, and the waiters for all bytes that are not done yet.
struct BatchQueue<W> {
    /// Either empty, or space for the length prefix followed by the queued bytes.
    batch: Vec<u8>,
    /// The position after the last byte.
    end: usize,
    waiters: VecDeque<(usize, W)>,
}

impl<W> Default for BatchQueue<W> {
    fn default() -> Self {
        Self { batch: Vec::new(), end: 0, waiters: VecDeque::new() }
    }
}

impl<W> BatchQueue<W> {
    /// Queues bytes and their waiter. Returns whether they start a new batch.
    fn push(&mut self, bytes: &[u8], waiter: W) -> bool {
        let is_first = self.batch.is_empty();
        if is_first {
            self.batch.resize(NUMBER_BYTES, 0);
        }
        self.batch.extend_from_slice(bytes);
        self.end += bytes.len();
        self.waiters.push_back((self.end, waiter));
        is_first
    }

    /// Swaps the batch with a reusable buffer, and fills in its length prefix. The batch must not
    /// be empty.
    fn take(&mut self, buffer: &mut Vec<u8>) {
        buffer.clear();
        mem::swap(&mut self.batch, buffer);
        let len = buffer.len() - NUMBER_BYTES;
        buffer[..NUMBER_BYTES].copy_from_slice(&len.to_le_bytes());
    }

    /// Removes and returns the waiters whose bytes end at or before `position`.
    fn release(&mut self, position: usize) -> Vec<W> {
        let count = self.waiters.partition_point(|(end, _)| *end <= position);
        self.waiters.drain(..count).map(|(_, waiter)| waiter).collect()
    }
}

enum LogWaiter {
    Client(oneshot::Sender<()>),
    /// A follower that is waiting for its forwarded writes up to this position.
    Follower {
        follower: usize,
        position: usize,
    },
}

struct LeaderLog {
    /// The queued writes, and the position that each member has synced, with the leader's first.
    state: Mutex<(BatchQueue<LogWaiter>, Vec<usize>)>,
    has_bytes: Condvar,
    /// For each follower, the connection on which its forwarded writes are acknowledged.
    forward_acks: Vec<Mutex<TcpStream>>,
}

impl LeaderLog {
    fn push(&self, bytes: &[u8], waiter: LogWaiter) {
        let is_first = self.state.lock().0.push(bytes, waiter);
        if is_first {
            self.has_bytes.notify_one();
        }
    }

    /// Runs the group commit loop: sends and syncs all writes that arrived during the previous
    /// sync.
    fn run(&self, mut file: LogFile, followers: &[TcpStream]) -> io::Result<()> {
        let mut batch = Vec::new();
        loop {
            let mut state = self.state.lock();
            self.has_bytes.wait_while(&mut state, |state| state.0.batch.is_empty());
            state.0.take(&mut batch);
            drop(state);
            for mut follower in followers {
                follower.write_all(&batch)?;
            }
            self.record_synced(0, file.append(&batch[NUMBER_BYTES..])?)?;
        }
    }

    /// Records a member's synced position, and completes the writes that a majority has synced.
    /// Each follower gets at most one acknowledgement.
    fn record_synced(&self, member: usize, position: usize) -> io::Result<()> {
        let released = {
            let (queue, synced) = &mut *self.state.lock();
            synced[member] = position;
            let mut sorted = synced.clone();
            sorted.sort_unstable();
            queue.release(sorted[(sorted.len() - 1) / 2])
        };
        let mut positions = vec![None; self.forward_acks.len()];
        for waiter in released {
            match waiter {
                LogWaiter::Client(waiter) => wake(waiter),
                LogWaiter::Follower { follower, position } => positions[follower] = Some(position),
            }
        }
        for (forward_acks, position) in self.forward_acks.iter().zip(positions) {
            if let Some(position) = position {
                write_position(&forward_acks.lock(), position)?;
            }
        }
        Ok(())
    }
}

/// Whether a batch may be sent before the previous one is done.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Pipelining {
    Overlapping,
    OneInFlight,
}

/// Batches the requests of this member's clients, and sends them to another member.
struct PeerChannel {
    queue: Mutex<BatchQueue<oneshot::Sender<()>>>,
    /// The connection, and the reusable buffer of the previous batch.
    writer: Mutex<(TcpStream, Vec<u8>)>,
    pipelining: Pipelining,
    threads: ThreadGroup,
}

impl PeerChannel {
    fn start(
        stream: TcpStream,
        pipelining: Pipelining,
        threads: &ThreadGroup,
    ) -> io::Result<Arc<Self>> {
        let queue = Mutex::default();
        let writer = Mutex::new((stream.try_clone()?, Vec::new()));
        let channel = Arc::new(Self { queue, writer, pipelining, threads: threads.clone() });
        let own = Arc::clone(&channel);
        threads.spawn("done", move || {
            read_positions(&stream, |position| {
                let released = own.queue.lock().release(position);
                released.into_iter().for_each(wake);
                if pipelining == Pipelining::OneInFlight { own.flush() } else { Ok(()) }
            })
        })?;
        Ok(channel)
    }

    fn send(self: &Arc<Self>, bytes: &[u8]) -> oneshot::Receiver<()> {
        let (waiter, done) = oneshot::channel();
        let is_first = self.queue.lock().push(bytes, waiter);
        if is_first {
            // The task runs on this thread after the other ready connections, so their requests
            // join the batch.
            let channel = Arc::clone(self);
            tokio::spawn(async move { channel.threads.report_error(channel.flush()) });
        }
        done
    }

    fn flush(&self) -> io::Result<()> {
        let (stream, batch) = &mut *self.writer.lock();
        let mut queue = self.queue.lock();
        let Some(unsent) = queue.batch.len().checked_sub(NUMBER_BYTES) else { return Ok(()) };
        let sent = queue.end - unsent;
        let is_in_flight = queue.waiters.front().is_some_and(|(end, _)| *end <= sent);
        if is_in_flight && self.pipelining == Pipelining::OneInFlight {
            return Ok(());
        }
        queue.take(batch);
        drop(queue);
        stream.write_all(batch)
    }
}

fn wake(waiter: oneshot::Sender<()>) {
    // The receiver is gone if the client has cancelled its request.
    waiter.send(()).unwrap_or_default();
}

/// Opens the four connections between the leader and a follower, in the order of the table in the
/// module documentation.
fn open_connections(open: impl Fn() -> io::Result<TcpStream>) -> io::Result<[TcpStream; 4]> {
    let streams = [open()?, open()?, open()?, open()?];
    for stream in &streams {
        stream.set_nodelay(true)?;
    }
    Ok(streams)
}

/// Acknowledges another member's pings as soon as they arrive.
fn acknowledge_pings(stream: &TcpStream) -> io::Result<()> {
    read_batches(stream, |_, position| write_position(stream, position))
}

/// Reads batches in a loop. Passes the bytes of all batches that have arrived to `handle`, with the
/// position after them.
fn read_batches(
    stream: &TcpStream,
    mut handle: impl FnMut(&[u8], usize) -> io::Result<()>,
) -> io::Result<()> {
    let mut reader = BufReader::with_capacity(READ_BYTES_MAX, stream);
    let mut bytes = Vec::new();
    let mut position = 0;
    loop {
        let end = bytes.len() + read_number(&mut reader)?;
        while bytes.len() < end {
            let arrived = reader.fill_buf()?;
            if arrived.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let len = arrived.len().min(end - bytes.len());
            bytes.extend_from_slice(&arrived[..len]);
            reader.consume(len);
        }
        if reader.buffer().is_empty() {
            position += bytes.len();
            handle(&bytes, position)?;
            bytes.clear();
        }
    }
}

fn read_positions(
    stream: &TcpStream,
    mut handle: impl FnMut(usize) -> io::Result<()>,
) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    loop {
        handle(read_number(&mut reader)?)?;
    }
}

fn read_number(reader: &mut impl Read) -> io::Result<usize> {
    let mut bytes = [0; NUMBER_BYTES];
    reader.read_exact(&mut bytes)?;
    Ok(usize::from_le_bytes(bytes))
}

fn write_position(mut stream: &TcpStream, position: usize) -> io::Result<()> {
    stream.write_all(&position.to_le_bytes())
}

#[cfg(test)]
mod tests;
