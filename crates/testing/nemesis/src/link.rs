//! Simulates members that are far from each other. The traffic between them passes a router that
//! drops and delays packets. The kernel can do this too (`netem`), but not every machine has that
//! module.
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

/// Packet loss and delay between members.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Weather {
    /// The percentage of packets that are lost, in each direction.
    pub lost_percent: u32,
    /// The delay of a packet, in each direction.
    pub delay: Duration,
    /// The seed for the choice of lost packets.
    pub seed: u64,
}

impl Weather {
    /// 2 % packet loss and a round trip of 50 ms.
    pub const BAD: Self = Self { lost_percent: 2, delay: Duration::from_millis(25), seed: 2_024 };
    /// Neither loss nor delay.
    pub const CALM: Self = Self { lost_percent: 0, delay: Duration::ZERO, seed: 0 };
    /// No packet arrives.
    pub const CUT: Self = Self { lost_percent: 100, ..Self::CALM };
}

/// Networks for the members of a cluster. Dropping it removes them. All processes in them must have
/// ended before.
#[derive(Debug)]
pub struct Link {
    /// The number of the first network. Names and addresses are made from these numbers.
    first: usize,
    places: Vec<MemberNetwork>,
    router: Arc<Router>,
    threads: Vec<JoinHandle<()>>,
}

/// The MTU after [`Link::widen`]: that of jumbo frames. The default is 1,500.
const PACKET_BYTES_MAX: usize = 9_000;

/// The packets in the queue of a device after [`Link::widen`]: more than all windows of TCP.
const WIDE_QUEUE_LEN: usize = 10_000;

/// How often each thread checks whether it must end.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// How many packets the router stores. It drops further ones, like any router with a full queue.
const UNDER_WAY_MAX: usize = 100_000;

impl Link {
    /// Creates a network for each member. This needs root privileges, the program `ip` and
    /// `/dev/net/tun`.
    ///
    /// # Errors
    ///
    /// If one of them is missing.
    pub fn make(members: usize, weather: Weather) -> io::Result<Self> {
        Self::make_from(0, members, weather)
    }

    /// As [`Link::make`], with networks that are numbered from `first`. Links that exist at the
    /// same time need different numbers, all below 64.
    pub fn make_from(first: usize, members: usize, weather: Weather) -> io::Result<Self> {
        let (places, threads) = (Vec::new(), Vec::new());
        let mut this = Self { first, places, router: Arc::default(), threads };
        let mut devices = Vec::new();
        for member in 0..members {
            devices.push(Arc::new(this.add(member)?));
        }
        for member in 0..members {
            let (router, devices) = (Arc::clone(&this.router), devices.clone());
            let rng = Rng::with_seed(weather.seed + member as u64);
            let listen = move || router.listen(member, &devices, weather, rng);
            this.threads.push(thread::Builder::new().name("link-in".into()).spawn(listen)?);
        }
        let router = Arc::clone(&this.router);
        let carry = move || router.carry(&devices);
        this.threads.push(thread::Builder::new().name("link-out".into()).spawn(carry)?);
        Ok(this)
    }

    /// The network and the addresses of each member.
    pub fn places(&self) -> &[MemberNetwork] {
        &self.places
    }

    /// Enlarges packets and queues, so that the router loses no burst and takes less CPU time.
    ///
    /// # Errors
    ///
    /// If `ip` fails.
    pub fn widen(&self) -> io::Result<()> {
        let (mtu, queue) = (PACKET_BYTES_MAX.to_string(), WIDE_QUEUE_LEN.to_string());
        (self.first..self.first + self.places.len()).map(name).try_for_each(|name| {
            ip(&["-n", &name, "link", "set", &name, "mtu", &mtu, "txqueuelen", &queue])
        })
    }

    /// Drops all further packets between this member and the others. The generator still reaches
    /// it.
    pub fn cut_off(&self, member: usize) {
        self.set(Weather::CUT, |from, to| from == member || to == member);
    }

    /// Resets the TCP connections between this member and the others.
    ///
    /// # Errors
    ///
    /// If `ss` fails.
    pub fn reset_connections(&self, member: usize) -> io::Result<()> {
        let (name, host) = (name(self.first + member), &self.places[member].peer_host);
        ip(&["netns", "exec", &name, "ss", "--kill", "--tcp", "--numeric", "src", host])
    }

    /// Changes the loss and the delay for each sender and receiver that `applies` accepts.
    pub fn set(&self, weather: Weather, applies: impl Fn(usize, usize) -> bool) {
        self.router.set(self.places.len(), weather, applies);
    }

    /// Creates a network with one device to the router and one to the generator.
    fn add(&mut self, member: usize) -> io::Result<Device> {
        let (name, near) = (name(self.first + member), near(self.first + member));
        // The router finds a member by this address. Only the networks of this link contain it.
        let (far, ..) = addresses(member);
        let (_, here, there) = addresses(self.first + member);
        ip(&["netns", "add", &name])?;
        let prefix = ["ip", "netns", "exec", &name].map(str::to_owned).to_vec();
        let (client_host, peer_host) = (there.to_string(), far.to_string());
        // `drop` removes the networks in `places`, also if one of the following steps fails.
        self.places.push(MemberNetwork { prefix, client_host, peer_host });
        ip(&["-n", &name, "link", "set", "lo", "up"])?;
        ip(&["link", "add", &near, "type", "veth", "peer", "name", "near", "netns", &name])?;
        ip(&["addr", "add", &format!("{here}/30"), "dev", &near])?;
        ip(&["link", "set", &near, "up"])?;
        ip(&["-n", &name, "addr", "add", &format!("{there}/30"), "dev", "near"])?;
        ip(&["-n", &name, "link", "set", "near", "up"])?;
        let mut configuration = Configuration::default();
        let device = tun::create(configuration.tun_name(&name)).map_err(io::Error::other)?;
        ip(&["link", "set", &name, "netns", &name])?;
        ip(&["-n", &name, "addr", "add", &format!("{far}/24"), "dev", &name])?;
        ip(&["-n", &name, "link", "set", &name, "up"])?;
        Ok(device)
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.router.ended.store(true, Ordering::Relaxed);
        self.router.more.notify_all();
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                eprintln!("a thread of the simulated network panicked");
            }
        }
        for member in self.first..self.first + self.places.len() {
            // Deleting the namespace also deletes its devices, but later. The next `Link` uses the
            // same names, so the device is deleted first.
            let gone = ip(&["link", "del", &near(member)]);
            if let Err(error) = gone.and(ip(&["netns", "del", &name(member)])) {
                eprintln!("cannot remove the network {}: {error}", name(member));
            }
        }
    }
}

/// The name of a member's network. It contains the process ID, so that two runs at the same time do
/// not collide.
fn name(member: usize) -> String {
    format!("ed{:x}-{member}", id() & 0xff_ffff)
}

/// The generator's device for a member. The name of a device has at most 15 bytes.
fn near(member: usize) -> String {
    format!("{}-n", name(member))
}

/// Three addresses: the member's address for other members, the generator's address for this
/// member, and the member's address for the generator.
fn addresses(member: usize) -> (Ipv4Addr, Ipv4Addr, Ipv4Addr) {
    let member = u8::try_from(member).expect("a cluster has fewer than 256 members");
    let net = id().to_be_bytes()[3];
    let near = |host| Ipv4Addr::new(10, 232, net, 4 * member + host);
    (Ipv4Addr::new(10, 231, net, member + 1), near(1), near(2))
}

fn ip(arguments: &[&str]) -> io::Result<()> {
    let output = Command::new("ip").args(arguments).output()?;
    if output.status.success() {
        return Ok(());
    }
    let words = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("ip {}: {}", arguments.join(" "), words.trim())))
}

/// Stores packets until they are due.
#[derive(Debug, Default)]
struct Router {
    under_way: Mutex<BinaryHeap<Reverse<Packet>>>,
    more: Condvar,
    /// The weather by sender and receiver, where it has changed.
    changed: Mutex<BTreeMap<(usize, usize), Weather>>,
    ended: AtomicBool,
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
    /// Receives the packets that a member sends.
    fn listen(&self, from: usize, devices: &[Arc<Device>], weather: Weather, mut rng: Rng) {
        let mut buffer = [0; PACKET_BYTES_MAX];
        let mut number = 0;
        while !self.ended.load(Ordering::Relaxed) {
            let Ok(len) = devices[from].recv_timeout(&mut buffer, LOOK_EVERY) else { continue };
            let Some(to) = receiver(&buffer[..len]) else { continue };
            let weather = self.changed.lock().get(&(from, to)).copied().unwrap_or(weather);
            if rng.u32(..100) < weather.lost_percent {
                continue;
            }
            // On a busy machine, one thread for all packets would fall behind by seconds.
            if weather.delay.is_zero() {
                deliver(devices, to, &buffer[..len]);
                continue;
            }
            number += 1;
            let due = Instant::now() + weather.delay;
            let packet = Packet { due, number, to, bytes: buffer[..len].to_vec() };
            let mut under_way = self.under_way.lock();
            if under_way.len() < UNDER_WAY_MAX {
                under_way.push(Reverse(packet));
                self.more.notify_one();
            }
        }
    }

    fn set(&self, members: usize, weather: Weather, applies: impl Fn(usize, usize) -> bool) {
        let pairs = (0..members).flat_map(|from| (0..members).map(move |to| (from, to)));
        let pairs = pairs.filter(|&(from, to)| from != to && applies(from, to));
        self.changed.lock().extend(pairs.map(|pair| (pair, weather)));
    }

    /// Delivers packets when they are due.
    fn carry(&self, devices: &[Arc<Device>]) {
        let mut under_way = self.under_way.lock();
        while !self.ended.load(Ordering::Relaxed) {
            let now = Instant::now();
            let due = under_way.peek().map(|Reverse(packet)| packet.due);
            if due.is_some_and(|due| due <= now) {
                let Some(Reverse(packet)) = under_way.pop() else { continue };
                // The threads that receive packets need this lock while the packet is sent.
                drop(under_way);
                deliver(devices, packet.to, &packet.bytes);
                under_way = self.under_way.lock();
                continue;
            }
            let wait = due.map_or(LOOK_EVERY, |due| due - now).min(LOOK_EVERY);
            self.more.wait_for(&mut under_way, wait);
        }
    }
}

fn deliver(devices: &[Arc<Device>], to: usize, packet: &[u8]) {
    if let Some(device) = devices.get(to) {
        // IP does not guarantee delivery, so an error only means a lost packet.
        drop(device.send(packet));
    }
}

/// The position of the member to which an IPv4 packet is addressed. `None` for other packets.
fn receiver(packet: &[u8]) -> Option<usize> {
    const VERSION_4: u8 = 4;
    let host = (packet.first()? >> 4 == VERSION_4).then(|| packet.get(19).copied())??;
    usize::from(host).checked_sub(1)
}

#[cfg(test)]
mod tests {
    use super::{Packet, Router, Weather, receiver};
    use std::cmp::Reverse;
    use std::collections::BinaryHeap;
    use std::time::{Duration, Instant};

    #[test]
    fn packets_go_where_they_are_addressed() {
        let mut packet = [0; 20];
        packet[0] = 0x45;
        packet[16..].copy_from_slice(&[10, 231, 7, 3]);
        assert_eq!(receiver(&packet), Some(2));
        packet[0] = 0x60;
        assert_eq!(receiver(&packet), None, "an IPv6 packet");
        assert_eq!(receiver(&packet[..10]), None);
        assert_eq!(receiver(&[]), None);
    }

    #[test]
    fn a_cut_affects_only_the_chosen_directions() {
        let router = Router::default();
        router.set(3, Weather::CUT, |_, to| to == 1);
        assert_eq!(*router.changed.lock(), [((0, 1), Weather::CUT), ((2, 1), Weather::CUT)].into());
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
