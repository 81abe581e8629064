//! A pool of [`wire`](crate::wire) connections that many simulated clients share. A single thread
//! drives all of them with epoll.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use rustix::buffer::spare_capacity;
use rustix::event::{Timespec, epoll};
use rustix::fd::OwnedFd;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, connect, socket_with};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime,
};

use crate::request::{RANGE, probe_get};
use crate::wire::{BenchError, Connection, Event, Streams};

/// The timeout for opening a connection. The servers run on this machine.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The size of the read buffer. It holds a few hundred small responses, or one chunk of a large
/// one.
const READ_BYTES: usize = 256 << 10;

/// How long a server may take to finish the requests of earlier workloads.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The epoll token of the timer. A connection's epoll token is its index.
const TIMER: u64 = u64::MAX;

/// Connections that are spread evenly over the members.
pub(crate) struct Pool {
    entries: Vec<PoolEntry>,
    epoll: OwnedFd,
    ready: Vec<epoll::Event>,
    /// A timerfd that wakes up epoll, whose own timeout has only millisecond precision.
    timer: OwnedFd,
    /// When the timer expires.
    armed: Option<Instant>,
    buffer: Vec<u8>,
    /// The source address of the connections, or `None` to let the kernel choose.
    source: Option<Ipv4Addr>,
}

#[derive(Debug)]
struct PoolEntry {
    /// The server's `host:port`.
    authority: String,
    /// `None` while the connection is closed.
    socket: Option<TcpStream>,
    connection: Connection,
    /// Whether the socket's send buffer is full. If so, epoll also waits for the socket to become
    /// writable.
    is_full: bool,
    /// Whether the server has sent anything since the connection was opened.
    has_received: bool,
}

/// A connection that has broken, and has been closed.
#[derive(Debug)]
pub(crate) struct Disconnect {
    /// Why it broke.
    pub(crate) reason: BenchError,
    /// The tokens of the calls that were in flight. Their outcome is unknown.
    pub(crate) tokens: Vec<u64>,
}

impl Pool {
    /// Opens `count` connections, but at least one. The endpoints have the form `http://host:port`,
    /// and are used in round-robin order.
    ///
    /// # Errors
    ///
    /// Fails if a connection cannot be established.
    pub(crate) fn open(endpoints: &[String], count: usize) -> Result<Self, BenchError> {
        Self::open_from(None, endpoints, count)
    }

    /// Like [`Pool::open`], but binds to this source address, by which servers tell clients apart.
    pub(crate) fn open_from(
        source: Option<Ipv4Addr>,
        endpoints: &[String],
        count: usize,
    ) -> Result<Self, BenchError> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC).map_err(io::Error::from)?;
        let timer = timerfd_create(
            TimerfdClockId::Monotonic,
            TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC,
        )
        .map_err(io::Error::from)?;
        let interest = epoll::EventFlags::IN;
        epoll::add(&epoll, &timer, epoll::EventData::new_u64(TIMER), interest)
            .map_err(io::Error::from)?;
        let mut entries = Vec::with_capacity(count);
        for endpoint in endpoints.iter().cycle().take(count.max(1)) {
            let authority = endpoint.strip_prefix("http://").unwrap_or(endpoint).to_owned();
            let connection = Connection::new(authority.clone());
            entries.push(PoolEntry {
                authority,
                socket: None,
                connection,
                is_full: false,
                has_received: false,
            });
        }
        let ready = Vec::with_capacity(entries.len() + 1);
        let buffer = vec![0; READ_BYTES];
        let mut pool = Self { entries, epoll, ready, timer, armed: None, buffer, source };
        for number in 0..pool.entries.len() {
            pool.reopen(number)?;
        }
        Ok(pool)
    }

    /// Reopens a closed connection.
    pub(crate) fn reopen(&mut self, number: usize) -> Result<(), BenchError> {
        let entry = &mut self.entries[number];
        let authority = &entry.authority;
        let failed =
            |error: io::Error| BenchError(format!("cannot connect to {authority}: {error}"));
        let address = authority.to_socket_addrs().map_err(failed)?.next();
        let address = address.ok_or_else(|| BenchError(format!("{authority} has no address")))?;
        let socket = dial(self.source, address).map_err(failed)?;
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
        let data = epoll::EventData::new_u64(number as u64);
        epoll::add(&self.epoll, &socket, data, epoll::EventFlags::IN).map_err(io::Error::from)?;
        entry.connection = Connection::new(entry.authority.clone());
        entry.socket = Some(socket);
        entry.is_full = false;
        entry.has_received = false;
        Ok(())
    }

    /// Returns whether a connection is open.
    pub(crate) fn is_open(&self, number: usize) -> bool {
        self.entries[number].socket.is_some()
    }

    /// Returns whether a connection is open and has received data. A starting server accepts
    /// connections before it serves them, so gRPC clients also wait for the first frame.
    pub(crate) fn is_ready(&self, number: usize) -> bool {
        self.is_open(number) && self.entries[number].has_received
    }

    /// Returns the number of connections.
    pub(crate) fn connections(&self) -> usize {
        self.entries.len()
    }

    /// Returns the sending half of the n-th client's connection. Requests queued on it are sent by
    /// the next [`Pool::poll`].
    pub(crate) fn streams(&mut self, n: usize) -> &mut Streams {
        let len = self.entries.len();
        &mut self.entries[n % len].connection.streams
    }

    /// Sends the queued requests, waits until data arrives or the deadline passes, and passes each
    /// event to `on_event`.
    pub(crate) fn poll(
        &mut self,
        until: Instant,
        on_event: &mut impl FnMut(Event<'_>, &mut Streams),
    ) -> Result<(), BenchError> {
        let disconnects = self.poll_with_disconnects(until, on_event)?;
        disconnects.into_iter().next().map_or(Ok(()), |disconnect| Err(disconnect.reason))
    }

    /// Like [`Pool::poll`], but for clients that outlive a server: broken connections are closed
    /// and returned, instead of causing an error. Call [`Pool::reopen`] before using such a
    /// connection again.
    pub(crate) fn poll_with_disconnects(
        &mut self,
        until: Instant,
        on_event: &mut impl FnMut(Event<'_>, &mut Streams),
    ) -> Result<Vec<Disconnect>, BenchError> {
        let mut disconnects = Vec::new();
        for number in 0..self.entries.len() {
            if let Err(reason) = self.flush(number) {
                disconnects.push(self.close(number, reason));
            }
        }
        // Return early, so that the caller can handle the lost calls before waiting for more
        // events.
        if !disconnects.is_empty() {
            return Ok(disconnects);
        }
        self.arm_timer(until)?;
        self.ready.clear();
        match epoll::wait(&self.epoll, spare_capacity(&mut self.ready), None) {
            Ok(_) => {}
            Err(rustix::io::Errno::INTR) => return Ok(disconnects),
            Err(error) => return Err(io::Error::from(error).into()),
        }
        for at in 0..self.ready.len() {
            let number = self.ready[at].data.u64();
            if number == TIMER {
                // The timer stays readable until it is armed again, so it need not be read.
                continue;
            }
            let number = number as usize;
            if let Err(reason) = self.receive(number, on_event).and_then(|()| self.flush(number)) {
                disconnects.push(self.close(number, reason));
            }
        }
        Ok(disconnects)
    }

    fn receive(
        &mut self,
        number: usize,
        on_event: &mut impl FnMut(Event<'_>, &mut Streams),
    ) -> Result<(), BenchError> {
        let entry = &mut self.entries[number];
        let Some(socket) = &mut entry.socket else { return Ok(()) };
        // One read is enough, because epoll reports the socket again as long as it has data.
        match socket.read(&mut self.buffer) {
            Ok(0) => Err(BenchError(format!("{} closed the connection", entry.authority))),
            Ok(len) => {
                entry.has_received = true;
                entry.connection.receive(&self.buffer[..len], on_event)
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn close(&mut self, number: usize, reason: BenchError) -> Disconnect {
        let entry = &mut self.entries[number];
        // Closing a socket also removes it from epoll.
        entry.socket = None;
        Disconnect { reason, tokens: entry.connection.streams.tokens() }
    }

    /// Makes one call, and returns its last response message. No other call may be in flight,
    /// because this function does not tell their events apart.
    pub(crate) fn call(
        &mut self,
        path: &'static str,
        message: &[u8],
        timeout: Duration,
    ) -> Result<Vec<u8>, BenchError> {
        let deadline = Instant::now() + timeout;
        let mut response = Vec::new();
        let mut end = None;
        self.streams(0).call(path, message, 0);
        while end.is_none() && Instant::now() < deadline {
            self.poll(deadline, &mut |event, _| match event {
                Event::Message { body, .. } => body.clone_into(&mut response),
                Event::Ended { result, .. } => end = Some(result),
            })?;
        }
        let end =
            end.ok_or_else(|| BenchError(format!("{path}: no response within {timeout:?}")))?;
        end.map(|()| response).map_err(|failure| BenchError(format!("{path}: {failure}")))
    }

    /// Waits until the first connection's member has processed all earlier requests, including
    /// those of other clients. This uses a linearizable get, whose response is ordered after all
    /// earlier puts.
    ///
    /// # Errors
    ///
    /// Fails if no get succeeds within a minute.
    pub(crate) fn settle(&mut self) -> Result<(), BenchError> {
        let started = Instant::now();
        while let Err(failure) = self.call(RANGE, &probe_get(), SETTLE_TIMEOUT) {
            if started.elapsed() > SETTLE_TIMEOUT {
                let reason = format!("no successful get within {SETTLE_TIMEOUT:?}: {failure}");
                return Err(BenchError(reason));
            }
        }
        Ok(())
    }

    /// Sets the timer to expire at `until`.
    fn arm_timer(&mut self, until: Instant) -> Result<(), BenchError> {
        if self.armed == Some(until) {
            return Ok(());
        }
        // A value of zero would disarm the timer.
        let left = until.saturating_duration_since(Instant::now()).max(Duration::from_nanos(1));
        let once = Itimerspec {
            it_interval: Timespec::default(),
            it_value: Timespec::try_from(left).map_err(|error| BenchError(error.to_string()))?,
        };
        timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &once).map_err(io::Error::from)?;
        self.armed = Some(until);
        Ok(())
    }

    /// Writes a connection's queued requests to its socket, without reading responses.
    pub(crate) fn flush(&mut self, number: usize) -> Result<(), BenchError> {
        let entry = &mut self.entries[number];
        let Some(socket) = &mut entry.socket else { return Ok(()) };
        let unsent = entry.connection.streams.unsent();
        let mut sent = 0;
        while sent < unsent.len() {
            match socket.write(&unsent[sent..]) {
                Ok(len) => sent += len,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error.into()),
            }
        }
        let is_full = sent < unsent.len();
        unsent.drain(..sent);
        if is_full != entry.is_full {
            entry.is_full = is_full;
            let out = if is_full { epoll::EventFlags::OUT } else { epoll::EventFlags::empty() };
            let number = epoll::EventData::new_u64(number as u64);
            epoll::modify(&self.epoll, &*socket, number, epoll::EventFlags::IN | out)
                .map_err(io::Error::from)?;
        }
        Ok(())
    }
}

fn dial(source: Option<Ipv4Addr>, address: SocketAddr) -> io::Result<TcpStream> {
    let Some(source) = source else { return TcpStream::connect_timeout(&address, CONNECT_TIMEOUT) };
    let socket = socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    let socket = TcpStream::from(socket);
    // Linux applies this timeout to `connect`, too.
    socket.set_write_timeout(Some(CONNECT_TIMEOUT))?;
    bind(&socket, &SocketAddr::from((source, 0)))?;
    connect(&socket, &address)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    use super::Pool;

    #[test]
    fn connections_come_from_the_chosen_address() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let endpoint = format!("http://{}", listener.local_addr().expect("it is bound"));
        let source = Ipv4Addr::new(127, 0, 0, 2);
        let _pool = Pool::open_from(Some(source), &[endpoint], 1).expect("the port listens");
        let (_, peer) = listener.accept().expect("a connection waits");
        assert_eq!(peer.ip(), source);
    }
}
