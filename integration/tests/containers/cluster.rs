//! Runs a cluster in Docker containers. Peers and clients use separate networks, so clients can
//! still reach a member that is partitioned from its peers.

use std::net::TcpListener;
use std::thread;

use integration::{Client, Etcdctl, WAIT_MAX, eventually};

use crate::docker::{Container, Network, attempt, docker, etcdctl, image, log};

/// A cluster of containers. Dropping it removes the containers and networks.
pub(crate) struct Cluster {
    pub(crate) members: Vec<Member>,
    prefix: String,
    flags: Vec<String>,
    transport: Transport,
    clients: Network,
    peers: Network,
}

/// A member in a container.
pub(crate) struct Member {
    pub(crate) name: String,
    /// The client URL, as published on the host.
    pub(crate) url: String,
    _container: Container,
}

/// The transport between members.
#[derive(Clone, Copy)]
pub(crate) enum Transport {
    Grpc,
    Quic,
}

impl Transport {
    /// Returns a member's peer URL, which contains its alias in the peer network.
    fn peer_url(self, name: &str) -> String {
        let scheme = self.scheme();
        format!("{scheme}://{name}.peer:2380")
    }

    /// Returns a member's entry in `--initial-cluster`.
    fn initial_cluster(self, name: &str) -> String {
        format!("{name}={}", self.peer_url(name))
    }

    fn scheme(self) -> &'static str {
        match self {
            Self::Grpc => "http",
            Self::Quic => "quic",
        }
    }
}

impl Cluster {
    /// Starts three members with these flags, and waits until they serve clients.
    pub(crate) fn start(topic: &str, transport: Transport, flags: &[&str]) -> Self {
        let prefix = format!("etcdd-{topic}-{}", std::process::id());
        let mut cluster = Self {
            members: Vec::new(),
            flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
            transport,
            clients: Network::create(format!("{prefix}-clients")),
            peers: Network::create(format!("{prefix}-peers")),
            prefix,
        };
        let names = ["a", "b", "c"].map(|name| format!("{}-{name}", cluster.prefix));
        let initial_cluster =
            names.each_ref().map(|name| transport.initial_cluster(name)).join(",");
        for name in names {
            cluster.run(name, &initial_cluster, "new");
        }
        cluster.wait_until_all_serve();
        cluster
    }

    /// Starts the container of a member, without waiting until it serves clients.
    fn run(&mut self, name: String, cluster: &str, state: &str) {
        let (image, tag) = image();
        let port = free_port();
        let url = format!("http://127.0.0.1:{port}");
        let mut command: Vec<String> = [
            "etcd".to_owned(),
            format!("--name={name}"),
            "--data-dir=/var/lib/etcd/data".to_owned(),
            "--listen-client-urls=http://0.0.0.0:2379".to_owned(),
            format!("--advertise-client-urls={url}"),
            format!("--listen-peer-urls={}://0.0.0.0:2380", self.transport.scheme()),
            format!("--initial-advertise-peer-urls={}", self.transport.peer_url(&name)),
            format!("--initial-cluster={cluster}"),
            format!("--initial-cluster-state={state}"),
        ]
        .into();
        command.extend(self.flags.iter().cloned());
        let network = format!("--network={}", self.clients.0);
        let published = format!("--publish=127.0.0.1:{port}:2379");
        let image = format!("{image}:{tag}");
        let mut arguments = vec![network.as_str(), &published, &image];
        arguments.extend(command.iter().map(String::as_str));
        let _container = Container::run(name.clone(), &arguments);
        self.members.push(Member { name, url, _container });
        self.connect_to_peers(self.members.len() - 1);
    }

    /// Connects a member to the peer network.
    pub(crate) fn connect_to_peers(&self, position: usize) {
        let name = &self.members[position].name;
        let alias = format!("--alias={name}.peer");
        docker(&["network", "connect", &alias, &self.peers.0, name]);
    }

    /// Disconnects a member from the peer network.
    pub(crate) fn partition(&self, position: usize) {
        docker(&["network", "disconnect", &self.peers.0, &self.members[position].name]);
    }

    /// Runs a Docker command on the container of a member: `pause`, `unpause`, `kill`, `start` or
    /// `restart`.
    pub(crate) fn docker_command(&self, verb: &str, position: usize) {
        docker(&[verb, &self.members[position].name]);
    }

    /// Removes a member with its container, and adds a new member without data.
    pub(crate) fn replace(&mut self, position: usize) {
        let removed = self.members.remove(position);
        let etcdctl = self.etcdctl();
        let mut client = Client::new(vec![removed.url.clone()]);
        let id = eventually(WAIT_MAX, "a status", || client.status()).member_id;
        let id = format!("{id:x}");
        eventually(WAIT_MAX, "member remove", || etcdctl.try_run(&["member", "remove", &id]));
        drop(removed);
        let name = format!("{}-{}", self.prefix, id);
        let peer_urls = format!("--peer-urls={}", self.transport.peer_url(&name));
        // Shortly after a membership change, a cluster rejects the next one as unhealthy.
        eventually(WAIT_MAX, "member add", || {
            let add = ["member", "add", &name, &peer_urls];
            match self.transport {
                Transport::Grpc => etcdctl.try_run(&add),
                // etcd's `etcdctl` rejects `quic://` URLs, so use the one in the etcdd image.
                Transport::Quic => {
                    attempt(&[&["exec", &self.members[0].name, "etcdctl"], &add[..]].concat())
                }
            }
        });
        let names = self.members.iter().map(|member| &member.name).chain([&name]);
        let initial_cluster =
            names.map(|name| self.transport.initial_cluster(name)).collect::<Vec<_>>().join(",");
        self.run(name, &initial_cluster, "existing");
        let Member { name, url, .. } = &self.members[self.members.len() - 1];
        let mut client = Client::new(vec![url.clone()]);
        eventually(WAIT_MAX, "a member that has joined", || {
            // The member exits if it starts before it is connected to the peer network. Restart it,
            // as an orchestrator would.
            attempt(&["start", name])?;
            client.status().map_err(|failure| failure.to_string())
        });
    }

    /// Waits until each member serves a linearizable read, which needs a quorum.
    pub(crate) fn wait_until_all_serve(&self) {
        for member in &self.members {
            let alone = self.etcdctl().to(std::slice::from_ref(&member.url));
            eventually(WAIT_MAX, "a member that serves", || alone.try_run(&["get", "nothing"]));
        }
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(|member| member.url.clone()).collect()
    }

    /// Returns etcd's `etcdctl`, with all members as endpoints.
    pub(crate) fn etcdctl(&self) -> Etcdctl {
        etcdctl(self.endpoints())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if thread::panicking() {
            for Member { name, .. } in &self.members {
                eprintln!("── {name} ──\n{}", log(name));
            }
        }
        // The containers must be removed before their networks.
        self.members.clear();
    }
}

/// Returns a free port on the host.
pub(crate) fn free_port() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("there are free ports");
    listener.local_addr().expect("a bound socket has an address").port()
}
