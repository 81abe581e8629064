//! A simulated wide-area network between members. Peer traffic passes through a user-space router
//! that drops and delays packets. The kernel's `netem` can do the same, but not every machine has
//! that module. Clients, such as the load generator, bypass the router.
//!
//! ```text
//!   member 0 ── tun ──┐                 ┌── tun ── member 1      each in its own network namespace
//!            └─ veth ─┼── the router ───┼─ veth ─┘
//!                     └── generator ────┘                        connects to members without delay
//! ```

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::io;
use std::net::Ipv4Addr;
use std::process::{Command, id};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use fastrand::Rng;
use integration::MemberNetwork;
use parking_lot::{Condvar, Mutex};
use tun::{Configuration, Device};

/// The packet loss and delay of a link between members.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct LinkQuality {
    /// The percentage of packets that are lost, in each direction.
    pub lost_percent: u32,
    /// The delay of a packet, in each direction.
    pub delay: Duration,
    /// The seed that decides which packets are lost.
    pub seed: u64,
}

impl LinkQuality {
    /// 2 % packet loss and a round trip of 50 ms.
    pub const BAD: Self = Self { lost_percent: 2, delay: Duration::from_millis(25), seed: 2_024 };
    /// Neither loss nor delay.
    pub const PERFECT: Self = Self { lost_percent: 0, delay: Duration::ZERO, seed: 0 };
    /// All packets are lost.
    pub const DOWN: Self = Self { lost_percent: 100, ..Self::PERFECT };
}

/// One network namespace per member, and the router that connects them. Dropping this value removes
/// the namespaces, so all processes in them must have exited by then.
#[derive(Debug)]
pub struct SimulatedNetwork {
    /// The number of the first namespace. Names and addresses are derived from these numbers.
    first: usize,
    namespaces: Vec<MemberNetwork>,
    router: Arc<Router>,
    threads: Vec<JoinHandle<()>>,
}

/// The MTU after [`SimulatedNetwork::enable_jumbo_frames`]. The default MTU is 1,500.
const PACKET_BYTES_MAX: usize = 9_000;

/// The transmit queue length with jumbo frames, in packets. It exceeds all TCP windows.
const LARGE_QUEUE_LEN: usize = 10_000;

/// How often each router thread checks whether it must exit.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The most packets that the router queues. It drops any more, like a real router with a full
/// queue.
const IN_FLIGHT_MAX: usize = 100_000;

impl SimulatedNetwork {
    /// Creates a network namespace for each member. This needs root privileges, the `ip` command
    /// and `/dev/net/tun`.
    ///
    /// # Errors
    ///
    /// Fails if one of these requirements is not met.
    pub fn create(members: usize, quality: LinkQuality) -> io::Result<Self> {
        Self::create_from(0, members, quality)
    }

    /// Like [`Self::create`], but numbers the namespaces from `first`. Networks that exist at the
    /// same time must use different numbers, all below 64.
    pub fn create_from(first: usize, members: usize, quality: LinkQuality) -> io::Result<Self> {
        let namespaces = Vec::new();
        let threads = Vec::new();
        let mut this = Self { first, namespaces, router: Arc::default(), threads };
        let mut devices = Vec::new();
        for member in 0..members {
            devices.push(Arc::new(this.add_namespace(member)?));
        }
        for member in 0..members {
            let router = Arc::clone(&this.router);
            let devices = devices.clone();
            let rng = Rng::with_seed(quality.seed + member as u64);
            let listen = move || router.listen(member, &devices, quality, rng);
            this.threads.push(thread::Builder::new().name("link-in".into()).spawn(listen)?);
        }
        let router = Arc::clone(&this.router);
        let deliver = move || router.deliver_delayed(&devices);
        this.threads.push(thread::Builder::new().name("link-out".into()).spawn(deliver)?);
        Ok(this)
    }

    /// Returns the namespace and addresses of each member.
    pub fn namespaces(&self) -> &[MemberNetwork] {
        &self.namespaces
    }

    /// Raises the MTU and the queue length, so that the router drops no bursts and uses less CPU
    /// time.
    ///
    /// # Errors
    ///
    /// Fails if the `ip` command fails.
    pub fn enable_jumbo_frames(&self) -> io::Result<()> {
        let mtu = PACKET_BYTES_MAX.to_string();
        let queue = LARGE_QUEUE_LEN.to_string();
        (self.first..self.first + self.namespaces.len()).map(name).try_for_each(|name| {
            ip(&["-n", &name, "link", "set", &name, "mtu", &mtu, "txqueuelen", &queue])
        })
    }

    /// Partitions `member` from all other members. Clients can still reach it.
    pub fn isolate(&self, member: usize) {
        self.set(LinkQuality::DOWN, |from, to| from == member || to == member);
    }

    /// Resets the TCP connections between `member` and the other members.
    ///
    /// # Errors
    ///
    /// Fails if the `ss` command fails.
    pub fn reset_connections(&self, member: usize) -> io::Result<()> {
        let name = name(self.first + member);
        let host = &self.namespaces[member].peer_host;
        ip(&["netns", "exec", &name, "ss", "--kill", "--tcp", "--numeric", "src", host])
    }

    /// Sets the loss and delay of every direction for which `applies(from, to)` returns true.
    pub fn set(&self, quality: LinkQuality, applies: impl Fn(usize, usize) -> bool) {
        self.router.set(self.namespaces.len(), quality, applies);
    }

    /// Creates a member's namespace, with a TUN device to the router and a veth pair to the
    /// clients.
    fn add_namespace(&mut self, member: usize) -> io::Result<Device> {
        let name = name(self.first + member);
        let veth = veth_name(self.first + member);
        // The router derives the member's index from this address. The address exists only inside
        // this network's namespaces, so it need not be offset by `first`.
        let (peer_ip, ..) = addresses(member);
        let (_, host_ip, client_ip) = addresses(self.first + member);
        ip(&["netns", "add", &name])?;
        let prefix = ["ip", "netns", "exec", &name].map(str::to_owned).to_vec();
        let client_host = client_ip.to_string();
        let peer_host = peer_ip.to_string();
        // Record the namespace now, so that `drop` removes it even if a later step fails.
        self.namespaces.push(MemberNetwork { prefix, client_host, peer_host });
        ip(&["-n", &name, "link", "set", "lo", "up"])?;
        ip(&["link", "add", &veth, "type", "veth", "peer", "name", "near", "netns", &name])?;
        ip(&["addr", "add", &format!("{host_ip}/30"), "dev", &veth])?;
        ip(&["link", "set", &veth, "up"])?;
        ip(&["-n", &name, "addr", "add", &format!("{client_ip}/30"), "dev", "near"])?;
        ip(&["-n", &name, "link", "set", "near", "up"])?;
        let mut configuration = Configuration::default();
        let device = tun::create(configuration.tun_name(&name)).map_err(io::Error::other)?;
        ip(&["link", "set", &name, "netns", &name])?;
        ip(&["-n", &name, "addr", "add", &format!("{peer_ip}/24"), "dev", &name])?;
        ip(&["-n", &name, "link", "set", &name, "up"])?;
        Ok(device)
    }
}

impl Drop for SimulatedNetwork {
    fn drop(&mut self) {
        self.router.is_stopped.store(true, Ordering::Relaxed);
        self.router.packet_queued.notify_all();
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                eprintln!("a thread of the simulated network panicked");
            }
        }
        for member in self.first..self.first + self.namespaces.len() {
            // Deleting the namespace also deletes its devices, but asynchronously. The next network
            // uses the same names, so the device is deleted explicitly first.
            let deleted = ip(&["link", "del", &veth_name(member)]);
            if let Err(error) = deleted.and(ip(&["netns", "del", &name(member)])) {
                eprintln!("cannot remove the network {}: {error}", name(member));
            }
        }
    }
}

/// Returns the name of a member's namespace. It contains the process ID, so that concurrent runs do
/// not collide.
fn name(member: usize) -> String {
    format!("ed{:x}-{member}", id() & 0xff_ffff)
}

/// Returns the name of the host's end of a member's veth pair. Device names are limited to 15
/// bytes.
fn veth_name(member: usize) -> String {
    format!("{}-n", name(member))
}

/// Returns a member's peer address, the address of the host's end of its veth pair, and its client
/// address.
fn addresses(member: usize) -> (Ipv4Addr, Ipv4Addr, Ipv4Addr) {
    let member = u8::try_from(member).expect("a cluster has fewer than 256 members");
    let net = id().to_be_bytes()[3];
    let veth_ip = |host| Ipv4Addr::new(10, 232, net, 4 * member + host);
    (Ipv4Addr::new(10, 231, net, member + 1), veth_ip(1), veth_ip(2))
}

fn ip(arguments: &[&str]) -> io::Result<()> {
    let output = Command::new("ip").args(arguments).output()?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("ip {}: {}", arguments.join(" "), stderr.trim())))
}

/// Forwards packets between members, and queues delayed packets until they are due.
#[derive(Debug, Default)]
struct Router {
    in_flight: Mutex<BinaryHeap<Reverse<Packet>>>,
    packet_queued: Condvar,
    /// The link quality by sender and receiver, for directions that have been set explicitly.
    overrides: Mutex<BTreeMap<(usize, usize), LinkQuality>>,
    is_stopped: AtomicBool,
}

/// A packet. The order of the fields matters: packets are sorted by `due`, then by `number`.
#[derive(Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Packet {
    due: Instant,
    number: u64,
    to: usize,
    bytes: Vec<u8>,
}

impl Router {
    /// Receives the packets that member `from` sends, and drops, delivers or queues each one.
    fn listen(&self, from: usize, devices: &[Arc<Device>], quality: LinkQuality, mut rng: Rng) {
        let mut buffer = [0; PACKET_BYTES_MAX];
        let mut number = 0;
        while !self.is_stopped.load(Ordering::Relaxed) {
            let Ok(len) = devices[from].recv_timeout(&mut buffer, STOP_CHECK_INTERVAL) else {
                continue;
            };
            let Some(to) = destination(&buffer[..len]) else { continue };
            let quality = self.overrides.lock().get(&(from, to)).copied().unwrap_or(quality);
            if rng.u32(..100) < quality.lost_percent {
                continue;
            }
            // Deliver undelayed packets directly. On a busy machine, a single delivery thread for
            // all packets would fall seconds behind.
            if quality.delay.is_zero() {
                deliver(devices, to, &buffer[..len]);
                continue;
            }
            number += 1;
            let due = Instant::now() + quality.delay;
            let packet = Packet { due, number, to, bytes: buffer[..len].to_vec() };
            let mut in_flight = self.in_flight.lock();
            if in_flight.len() < IN_FLIGHT_MAX {
                in_flight.push(Reverse(packet));
                self.packet_queued.notify_one();
            }
        }
    }

    fn set(&self, members: usize, quality: LinkQuality, applies: impl Fn(usize, usize) -> bool) {
        let pairs = (0..members).flat_map(|from| (0..members).map(move |to| (from, to)));
        let pairs = pairs.filter(|&(from, to)| from != to && applies(from, to));
        self.overrides.lock().extend(pairs.map(|pair| (pair, quality)));
    }

    /// Delivers packets when they are due.
    fn deliver_delayed(&self, devices: &[Arc<Device>]) {
        let mut in_flight = self.in_flight.lock();
        while !self.is_stopped.load(Ordering::Relaxed) {
            let now = Instant::now();
            let due = in_flight.peek().map(|Reverse(packet)| packet.due);
            if due.is_some_and(|due| due <= now) {
                let Some(Reverse(packet)) = in_flight.pop() else { continue };
                // Release the lock while sending, because the receiving threads need it.
                drop(in_flight);
                deliver(devices, packet.to, &packet.bytes);
                in_flight = self.in_flight.lock();
                continue;
            }
            let wait = due.map_or(STOP_CHECK_INTERVAL, |due| due - now).min(STOP_CHECK_INTERVAL);
            self.packet_queued.wait_for(&mut in_flight, wait);
        }
    }
}

fn deliver(devices: &[Arc<Device>], to: usize, packet: &[u8]) {
    if let Some(device) = devices.get(to) {
        // IP does not guarantee delivery, so an error only means a lost packet.
        drop(device.send(packet));
    }
}

/// Returns the index of the member to which an IPv4 packet is addressed, or `None` for other
/// packets.
fn destination(packet: &[u8]) -> Option<usize> {
    const VERSION_4: u8 = 4;
    let host = (packet.first()? >> 4 == VERSION_4).then(|| packet.get(19).copied())??;
    usize::from(host).checked_sub(1)
}

#[cfg(test)]
mod tests {
    use super::{LinkQuality, Packet, Router, destination};
    use std::cmp::Reverse;
    use std::collections::BinaryHeap;
    use std::time::{Duration, Instant};

    #[test]
    fn packets_are_routed_by_ipv4_destination() {
        let mut packet = [0; 20];
        packet[0] = 0x45;
        packet[16..].copy_from_slice(&[10, 231, 7, 3]);
        assert_eq!(destination(&packet), Some(2));
        packet[0] = 0x60;
        assert_eq!(destination(&packet), None, "an IPv6 packet");
        assert_eq!(destination(&packet[..10]), None);
        assert_eq!(destination(&[]), None);
    }

    #[test]
    fn a_partition_affects_only_the_chosen_directions() {
        let router = Router::default();
        router.set(3, LinkQuality::DOWN, |_, to| to == 1);
        assert_eq!(
            *router.overrides.lock(),
            [((0, 1), LinkQuality::DOWN), ((2, 1), LinkQuality::DOWN)].into()
        );
    }

    #[test]
    fn packets_are_sorted_by_due_time() {
        let now = Instant::now();
        let packet = |ms, number| {
            let due = now + Duration::from_millis(ms);
            Reverse(Packet { due, number, to: 0, bytes: Vec::new() })
        };
        let mut packets: BinaryHeap<_> = [packet(2, 1), packet(1, 3), packet(1, 2)].into();
        let mut next = || packets.pop().map(|Reverse(packet)| packet.number);
        assert_eq!([next(), next(), next(), next()], [Some(2), Some(3), Some(1), None]);
    }
}
