//! The transports' libraries: streams between two endpoints on this machine, each with its own
//! thread.

use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use tokio::runtime::{Builder, Runtime};

pub use self::grpc::serve;

mod grpc;
mod quic;

/// How long to wait for sent bytes before the benchmark fails.
const PATIENCE: Duration = Duration::from_secs(30);

/// The operations that the benchmarks of transports measure.
pub trait Way {
    /// Sends frames to the other endpoint, and waits until they have arrived.
    fn send(&mut self, frames: &[Bytes]);
    /// Sends a frame, and waits until the other endpoint has sent it back.
    fn ask(&mut self, frame: &Bytes);
    /// Sends `piece` as often as `pieces` says on a separate stream, and waits until all have
    /// arrived.
    fn pass(&mut self, piece: &Bytes, pieces: usize);
}

/// Connects two endpoints by the library that the transport with this name uses. `None` if there is
/// none. The settings are those of the transport.
pub fn connect(transport: &str) -> Option<Box<dyn Way>> {
    match transport {
        "grpc" => Some(Box::new(grpc::Tonic::connect())),
        "quic" => Some(Box::new(quic::Quinn::connect())),
        _ => None,
    }
}

/// The runtime of an endpoint. It has one thread, because a member also has one thread for all
/// traffic with its peers.
pub fn thread() -> Runtime {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
    runtime.expect("a thread can be started")
}

/// Counts the bytes that an endpoint has received.
#[derive(Debug, Default)]
pub struct Heard {
    count: Mutex<Count>,
    enough: Condvar,
}

#[derive(Debug, Default)]
struct Count {
    heard: usize,
    wanted: usize,
}

impl Heard {
    /// Adds received bytes.
    pub fn add(&self, bytes: usize) {
        let mut count = self.count.lock();
        count.heard += bytes;
        if count.heard >= count.wanted {
            self.enough.notify_one();
        }
    }

    /// Waits for this number of bytes, in addition to those of earlier calls.
    ///
    /// # Panics
    ///
    /// If they do not arrive within 30 seconds.
    pub fn wait_for(&self, bytes: usize) {
        let mut count = self.count.lock();
        count.wanted += bytes;
        self.enough.wait_while_for(&mut count, |count| count.heard < count.wanted, PATIENCE);
        assert!(count.heard >= count.wanted, "bytes are missing after {PATIENCE:?}: {count:?}");
    }
}
