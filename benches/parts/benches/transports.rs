//! Benchmarks each peer transport by sending frames and snapshots between two members on this
//! machine.

use std::net::{SocketAddr, UdpSocket};
use std::num::NonZeroU64;
use std::sync::{Arc, OnceLock, Weak};
use std::thread::yield_now;
use std::time::Duration;

use axum::Router;
use bytes::Bytes;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use parking_lot::{Condvar, Mutex};
use server::tls::{Settings, self_made};
use server::{Carrier, Parts, Scheme, TransportOptions, TransportPart, TransportSite};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};
use transport::memory::Network;
use transport::{
    CallError, CallTicket, Lane, Peer, Responder, Sink, Source, Transport, UnreadableSnapshot,
};
use units::{ClusterId, NodeId};

/// The number of frames sent at once. A busy member has about this many queued for a peer.
const BATCH: usize = 100;

/// The size of a frame with one entry that puts a 256-byte value.
const FRAME_BYTES: usize = 300;

/// The size of a heartbeat frame.
const HEARTBEAT_BYTES: usize = 30;

/// The size and the number of a snapshot's chunks.
const CHUNK_BYTES: usize = 1 << 20;
const CHUNKS: usize = 32;

/// The flow-control window of a stream and of a connection, as on a member's peer port.
const WINDOW_BYTES: u32 = 4 << 20;

/// How long to wait for bytes to arrive before the benchmark fails.
const TIMEOUT: Duration = Duration::from_secs(30);

const CLUSTER: ClusterId = ClusterId(1);
const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);

/// Two members that are connected by a transport.
struct MemberPair {
    one: Arc<dyn Transport>,
    _two: Arc<dyn Transport>,
    sink_of_one: Arc<CountingSink>,
    sink_of_two: Arc<CountingSink>,
    _runtimes: Option<[Runtime; 2]>,
}

/// The receiving side of a member, which counts the bytes that arrive. If `echo_via` is set,
/// heartbeats are echoed to their sender instead.
#[derive(Default)]
struct CountingSink {
    received: ByteCounter,
    echo_via: OnceLock<Weak<dyn Transport>>,
}

impl Sink for CountingSink {
    fn frame(&self, from: NodeId, lane: Lane, frame: Bytes) {
        match self.echo_via.get().and_then(Weak::upgrade) {
            Some(transport) if lane == Lane::Heartbeat => transport.send(from, lane, frame),
            _ => self.received.add(frame.len()),
        }
    }

    fn snapshot(
        &self,
        _from: NodeId,
        _header: Bytes,
        source: &mut dyn Source,
    ) -> Result<(), UnreadableSnapshot> {
        while let Some(chunk) = source.next()? {
            self.received.add(chunk.len());
        }
        Ok(())
    }

    fn snapshot_sent(&self, _to: NodeId, arrived: bool) {
        assert!(arrived, "a snapshot did not arrive");
        self.received.add(1);
    }

    fn call(&self, _from: NodeId, _request: Bytes, _responder: Box<dyn Responder>) {}
    fn called(&self, _ticket: CallTicket, _result: Result<Bytes, CallError>) {}
    fn unreachable(&self, _peer: NodeId) {}
    fn removed(&self, _by: NodeId) {}
}

/// Counts the bytes that a member has received, and lets another thread wait for them.
#[derive(Debug, Default)]
struct ByteCounter {
    count: Mutex<ByteCounts>,
    enough: Condvar,
}

#[derive(Debug, Default)]
struct ByteCounts {
    received: usize,
    expected: usize,
}

impl ByteCounter {
    /// Adds received bytes.
    fn add(&self, bytes: usize) {
        let mut count = self.count.lock();
        count.received += bytes;
        if count.received >= count.expected {
            self.enough.notify_one();
        }
    }

    /// Waits for `bytes` more bytes, in addition to those that earlier calls waited for.
    fn wait_for(&self, bytes: usize) {
        let mut count = self.count.lock();
        count.expected += bytes;
        self.enough.wait_while_for(&mut count, |count| count.received < count.expected, TIMEOUT);
        assert!(count.received >= count.expected, "bytes are missing after {TIMEOUT:?}: {count:?}");
    }
}

/// A snapshot source that yields the same chunk repeatedly.
struct RepeatedChunks {
    chunk: Bytes,
    left: usize,
}

impl Source for RepeatedChunks {
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        Ok(Some(self.chunk.clone()))
    }
}

impl MemberPair {
    /// Sends frames, and waits until they have arrived.
    fn send(&self, frames: &[Bytes]) {
        for frame in frames {
            self.one.send(TWO, Lane::Append, frame.clone());
        }
        self.sink_of_two.received.wait_for(frames.iter().map(Bytes::len).sum());
    }

    /// Sends a heartbeat, and waits until the other member has echoed it.
    fn round_trip(&self, frame: &Bytes) {
        self.one.send(TWO, Lane::Heartbeat, frame.clone());
        self.sink_of_one.received.wait_for(frame.len());
    }

    /// Sends a snapshot, and waits until both members know that it has arrived.
    fn send_snapshot(&self, chunk: &Bytes, chunks: usize) {
        let source = RepeatedChunks { chunk: chunk.clone(), left: chunks };
        self.one.send_snapshot(TWO, Bytes::from_static(b"header"), Box::new(source));
        self.sink_of_two.received.wait_for(chunks * chunk.len());
        self.sink_of_one.received.wait_for(1);
    }

    /// Starts two members with this transport, and connects them.
    fn start_with(component: &dyn TransportPart) -> Self {
        let directory = TempDir::new().expect("a temporary directory can be created");
        let own = self_made(directory.path(), &["127.0.0.1"], 1);
        let own = own.expect("a certificate can be created");
        let tls = Settings { own: Some(own), trusts_any_server: true, ..Settings::default() };
        let sinks = [(); 2].map(|()| Arc::<CountingSink>::default());
        // A real member has one thread for all peer traffic.
        let runtime = |()| Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtimes = [(); 2].map(runtime).map(|built| built.expect("a thread can be started"));
        let start = |id, sink: &Arc<CountingSink>, runtime| {
            start(component, id, Arc::clone(sink), &tls, runtime)
        };
        let (one, at_one) = start(ONE, &sinks[0], &runtimes[0]);
        let (two, at_two) = start(TWO, &sinks[1], &runtimes[1]);
        let [peer_one, peer_two] =
            [(ONE, at_one), (TWO, at_two)].map(|(id, url)| Peer { id, urls: vec![url] });
        one.set_peers(&[peer_two]);
        two.set_peers(&[peer_one]);
        Self::connect([one, two], sinks, Some(runtimes))
    }

    fn in_memory() -> Self {
        let network = Network::default();
        let sinks = [(); 2].map(|()| Arc::<CountingSink>::default());
        let join = |id, sink: &Arc<CountingSink>| network.join(CLUSTER, id, Arc::clone(sink) as _);
        let ends: [Arc<dyn Transport>; 2] =
            [Arc::new(join(ONE, &sinks[0])), Arc::new(join(TWO, &sinks[1]))];
        for (end, peer) in ends.iter().zip([TWO, ONE]) {
            end.set_peers(&[Peer { id: peer, urls: Vec::new() }]);
        }
        Self::connect(ends, sinks, None)
    }

    fn connect(
        [one, two]: [Arc<dyn Transport>; 2],
        [sink_of_one, sink_of_two]: [Arc<CountingSink>; 2],
        runtimes: Option<[Runtime; 2]>,
    ) -> Self {
        while one.connected(TWO).is_none() || two.connected(ONE).is_none() {
            yield_now();
        }
        let result = sink_of_two.echo_via.set(Arc::downgrade(&two));
        assert!(result.is_ok(), "`back` was already set");
        Self { one, _two: two, sink_of_one, sink_of_two, _runtimes: runtimes }
    }
}

/// Starts a member without peers, and returns its URL.
fn start(
    component: &dyn TransportPart,
    id: NodeId,
    sink: Arc<CountingSink>,
    tls: &Settings,
    runtime: &Runtime,
) -> (Arc<dyn Transport>, String) {
    let over_quic = component.schemes().contains(&Scheme::Quic);
    let socket = over_quic.then(|| UdpSocket::bind("127.0.0.1:0").expect("a port is free"));
    let bound = socket.as_ref().map(|socket| socket.local_addr().expect("the socket is bound"));
    let options = TransportOptions {
        cluster: CLUSTER,
        id,
        urls: bound.iter().map(|address| format!("quic://{address}")).collect(),
        frame_bytes_max: 64 << 20,
        call_timeout: Duration::from_secs(7),
        connect_timeout: Duration::from_secs(2),
        snapshot_bytes_per_second: NonZeroU64::MAX,
        local_address: None,
    };
    let site = TransportSite {
        options,
        sockets: socket.into_iter().collect(),
        tls: tls.clone(),
        revocations: None,
        runtime: runtime.handle().clone(),
    };
    let Carrier { transport, routes, .. } =
        component.start(site, sink).expect("the transport starts");
    let url = match bound {
        Some(address) => format!("quic://{address}"),
        None => format!("http://{}", serve(runtime, routes)),
    };
    (transport, url)
}

/// Serves `router` over HTTP/2 on a free port of this machine, and returns the address.
fn serve(runtime: &Runtime, router: Router) -> SocketAddr {
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port is free");
    let address = listener.local_addr().expect("the socket is bound");
    runtime.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            stream.set_nodelay(true).expect("TCP sockets support this option");
            let mut builder = auto::Builder::new(TokioExecutor::new());
            builder
                .http2()
                .initial_stream_window_size(WINDOW_BYTES)
                .initial_connection_window_size(WINDOW_BYTES);
            let service = TowerToHyperService::new(router.clone());
            tokio::spawn(async move {
                drop(builder.serve_connection(TokioIo::new(stream), service).await);
            });
        }
    });
    address
}

fn measure(criterion: &mut Criterion, name: &str, pair: &MemberPair) {
    let frames = vec![Bytes::from(vec![b'x'; FRAME_BYTES]); BATCH];
    let mut group = criterion.benchmark_group("send a hundred frames");
    group.throughput(Throughput::Elements(BATCH as u64));
    group.bench_function(name, |bencher| bencher.iter(|| pair.send(&frames)));
    group.finish();
    let heartbeat = Bytes::from(vec![b'x'; HEARTBEAT_BYTES]);
    let mut group = criterion.benchmark_group("there and back");
    group.bench_function(name, |bencher| bencher.iter(|| pair.round_trip(&heartbeat)));
    group.finish();
    let chunk = Bytes::from(vec![b'x'; CHUNK_BYTES]);
    let mut group = criterion.benchmark_group("pass a snapshot of 32 MiB");
    group.throughput(Throughput::Bytes((CHUNKS * CHUNK_BYTES) as u64));
    group.sample_size(20);
    group.bench_function(name, |bencher| bencher.iter(|| pair.send_snapshot(&chunk, CHUNKS)));
    group.finish();
}

fn transports(criterion: &mut Criterion) {
    let parts = Parts::compiled_in();
    for name in parts.transports.names() {
        let component = parts.transports.get(name).expect("`names` returns existing parts");
        measure(criterion, name, &MemberPair::start_with(&*component));
    }
    measure(criterion, "memory", &MemberPair::in_memory());
}

criterion_group!(benches, transports);
criterion_main!(benches);
