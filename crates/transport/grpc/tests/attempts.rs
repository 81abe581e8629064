//! Tests how the transport dials a peer that is down.

use std::io::{ErrorKind, Read};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::time::Duration;

use links::suite::Timeouts;
use tls::Settings;
use tokio::runtime::{Builder, Runtime};
use transport::suite::Recorder;
use transport::{Peer, Transport};
use transport_grpc::{Grpc, Options};
use units::{ClusterId, NodeId};

const LOCAL: NodeId = NodeId(1);
const PEER: NodeId = NodeId(2);

/// How long the peer may take to respond. It is long enough that all of the transport's connections
/// to the peer are waiting to dial before the first attempt times out.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);

/// Returns whether the other side has closed the connection.
fn is_closed(mut stream: &TcpStream) -> bool {
    stream.set_nonblocking(true).expect("a stream can be made nonblocking");
    loop {
        match stream.read(&mut [0; 1024]) {
            Ok(0) => return true,
            Ok(_) => {}
            Err(error) => return error.kind() != ErrorKind::WouldBlock,
        }
    }
}

/// Binds a socket that stands in for a proxy: it accepts connections for a peer that is down.
fn bind_proxy() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").expect("a loopback port is free")
}

/// Starts a member whose only peer is behind the proxy. It connects from `local_address`.
fn start_member(proxy: &TcpListener, local_address: Option<IpAddr>) -> (Grpc, Runtime) {
    // Use one worker. With two, the next attempt could start before the background task has closed
    // the previous connection.
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.expect("a runtime can be built");
    let address = proxy.local_addr().expect("the listener is bound");
    let options = Timeouts::Unlimited.options(ClusterId(0xc1), LOCAL, Vec::new());
    let options = Options { connect_timeout: CONNECT_TIMEOUT, local_address, ..options };
    let sink = Recorder::new();
    let grpc = Grpc::new(options, &Settings::default(), runtime.handle().clone(), sink);
    grpc.set_peers(&[Peer { id: PEER, urls: vec![format!("http://{address}")] }]);
    (grpc, runtime)
}

#[test]
fn one_connection_is_tried_at_a_time() {
    let proxy = bind_proxy();
    let (grpc, runtime) = start_member(&proxy, None);
    let mut previous: Option<TcpStream> = None;
    for _ in 0..4 {
        let (stream, _) = proxy.accept().expect("the member dials again");
        assert!(previous.is_none_or(|previous| is_closed(&previous)), "two connections are open");
        previous = Some(stream);
    }
    drop(grpc);
    runtime.shutdown_background();
}

#[test]
fn connections_come_from_the_local_address() {
    let proxy = bind_proxy();
    let from = IpAddr::from([127, 0, 0, 3]);
    let (grpc, runtime) = start_member(&proxy, Some(from));
    let (_, address) = proxy.accept().expect("the member dials the peer");
    assert_eq!(address.ip(), from);
    drop(grpc);
    runtime.shutdown_background();
}
