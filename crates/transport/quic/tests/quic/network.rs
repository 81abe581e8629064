//! A UDP relay in front of a member, which can drop and delay datagrams, and change their source
//! address.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{self, Instant};

/// The faults that the relay injects.
#[derive(Clone, Copy)]
pub(crate) struct RelayFaults {
    pub(crate) seed: u64,
    /// The percentage of datagrams to the member that are dropped.
    pub(crate) loss_to_member: u8,
    /// The percentage of datagrams from the member that are dropped.
    pub(crate) loss_from_member: u8,
    /// How long the relay delays each datagram.
    pub(crate) delay: Duration,
}

impl RelayFaults {
    pub(crate) const NONE: Self =
        Self { seed: 0, loss_to_member: 0, loss_from_member: 0, delay: Duration::ZERO };
}

/// The relay. Dropping it stops it.
pub(crate) struct UdpRelay {
    address: SocketAddr,
    rebind_signal: Arc<Notify>,
    runtime: Option<Runtime>,
}

impl UdpRelay {
    pub(crate) fn in_front_of(member: SocketAddr, faults: RelayFaults) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime can be built");
        let front = runtime.block_on(bind());
        let address = front.local_addr().expect("the socket is bound");
        let rebind_signal = Arc::new(Notify::new());
        runtime.spawn(relay(front, member, faults, Arc::clone(&rebind_signal)));
        Self { address, rebind_signal, runtime: Some(runtime) }
    }

    pub(crate) fn url(&self) -> String {
        format!("quic://{}", self.address)
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Changes the source address that the member sees, like a NAT that has dropped a mapping. From
    /// then on the relay drops handshakes, so that only existing connections work.
    pub(crate) fn rebind(&self) {
        self.rebind_signal.notify_one();
    }
}

impl Drop for UdpRelay {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

async fn bind() -> Arc<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await;
    Arc::new(socket.expect("a loopback port is free"))
}

async fn relay(
    front: Arc<UdpSocket>,
    member: SocketAddr,
    faults: RelayFaults,
    rebind_signal: Arc<Notify>,
) {
    let mut random = fastrand::Rng::with_seed(faults.seed);
    let mut back = bind().await;
    let mut sender = None;
    let mut has_rebound = false;
    let mut in_flight = JoinSet::new();
    let mut to_member = vec![0; 1 << 16];
    let mut from_member = vec![0; 1 << 16];
    loop {
        while in_flight.try_join_next().is_some() {}
        let (socket, to, datagram, loss_percent) = tokio::select! {
            Ok((length, from)) = front.recv_from(&mut to_member) => {
                sender = Some(from);
                (&back, member, to_member[..length].to_vec(), faults.loss_to_member)
            }
            Ok((length, _)) = back.recv_from(&mut from_member) => {
                let Some(sender) = sender else { continue };
                (&front, sender, from_member[..length].to_vec(), faults.loss_from_member)
            }
            () = rebind_signal.notified() => {
                back = bind().await;
                has_rebound = true;
                continue;
            }
        };
        // Only handshake packets have long headers (RFC 9000, §17.2).
        let is_handshake = datagram.first().is_some_and(|byte| byte & 0x80 != 0);
        if random.u8(0..100) < loss_percent || has_rebound && is_handshake {
            continue;
        }
        let socket = Arc::clone(socket);
        in_flight.spawn(async move {
            if !faults.delay.is_zero() {
                time::interval_at(Instant::now() + faults.delay, faults.delay).tick().await;
            }
            // If the receiver is gone, the datagram is lost.
            drop(socket.send_to(&datagram, to).await);
        });
    }
}
