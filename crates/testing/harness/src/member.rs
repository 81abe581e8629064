//! The addresses, the folder and the flags of a member.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU16, Ordering};

use tempfile::TempDir;

use crate::process::Process;
use crate::wait::WAIT_MAX;

/// What etcdd, and etcd from 3.5 on, log when they serve clients.
pub const READY_LINE: &str = "ready to serve client requests";

/// The first port of [`free_address`]. Linux assigns ports from 32,768 on by itself.
const FIRST_PORT: u16 = 10_000;

/// What a member needs to start, in this process or as a program. Dropping it removes its data.
#[derive(Debug)]
pub struct MemberSetup {
    /// The member's name.
    pub name: String,
    /// A temporary folder that contains the data directory.
    pub dir: TempDir,
    /// The URL for clients.
    pub client_url: String,
    /// The URL for the other members.
    pub peer_url: String,
}

impl MemberSetup {
    /// A member with free addresses and an empty folder.
    pub fn new(name: &str) -> Self {
        let dir = TempDir::with_prefix("etcdd-test-").expect("a folder can be created");
        let [client_url, peer_url] = [(); 2].map(|()| format!("http://{}", free_address()));
        Self { name: name.to_owned(), dir, client_url, peer_url }
    }

    /// The data directory. The member creates it.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// The member's entry in `--initial-cluster`.
    pub fn initial_cluster_entry(&self) -> String {
        format!("{}={}", self.name, self.peer_url)
    }

    /// The member's flags, with `cluster` as `--initial-cluster`.
    pub fn flags(&self, cluster: &str) -> Vec<String> {
        let mut flags =
            member_flags(&self.name, &self.data_dir(), &self.client_url, &self.peer_url);
        flags.push(format!("--initial-cluster={cluster}"));
        flags
    }

    /// Runs a server program as the only member of a cluster.
    pub fn spawn(&self, server: &mut Command) -> Process {
        Process::spawn(server.args(self.flags(&self.initial_cluster_entry())), None)
    }

    /// As [`Self::spawn`], and waits until the member serves clients.
    ///
    /// # Panics
    ///
    /// If the program exits first.
    pub fn start(&self, server: &mut Command) -> Process {
        let process = self.spawn(server);
        process.wait_for_line(READY_LINE, WAIT_MAX).unwrap_or_else(|error| panic!("{error}"));
        process
    }
}

/// The flags that give a member its name, its data directory and its addresses.
pub fn member_flags(name: &str, data_dir: &Path, client_url: &str, peer_url: &str) -> Vec<String> {
    vec![
        format!("--name={name}"),
        format!("--data-dir={}", data_dir.display()),
        format!("--listen-client-urls={client_url}"),
        format!("--advertise-client-urls={client_url}"),
        format!("--listen-peer-urls={peer_url}"),
        format!("--initial-advertise-peer-urls={peer_url}"),
    ]
}

/// The flags with which a member uses the files `NAME.pem` and `NAME-key.pem` of a folder, and
/// requires certificates that `ca.pem` has signed from clients and peers.
pub fn member_tls_flags(dir: &Path, name: &str) -> Vec<String> {
    let dir = dir.display();
    let flags_with_prefix = |side| {
        [
            format!("--{side}cert-file={dir}/{name}.pem"),
            format!("--{side}key-file={dir}/{name}-key.pem"),
            format!("--{side}trusted-ca-file={dir}/ca.pem"),
            format!("--{side}client-cert-auth"),
        ]
    };
    ["", "peer-"].map(flags_with_prefix).concat()
}

/// The flags with which `etcdctl` uses such files. The first one names the authority.
pub fn client_tls_flags(dir: &Path, name: &str) -> Vec<String> {
    let dir = dir.display();
    vec![
        format!("--cacert={dir}/ca.pem"),
        format!("--cert={dir}/{name}.pem"),
        format!("--key={dir}/{name}-key.pem"),
    ]
}

/// An address that no other process uses, even while its owner does not listen on it.
///
/// Each test process counts the ports of its [own host](loopback_ip) upwards, so the port of a stopped
/// member stays free. The kernel takes the local ends of outgoing connections from 127.0.0.1.
pub fn free_address() -> String {
    static NEXT: AtomicU16 = AtomicU16::new(FIRST_PORT);
    let port = NEXT.fetch_add(1, Ordering::Relaxed);
    assert!(port >= FIRST_PORT, "this test process has used all its ports");
    format!("{}:{port}", loopback_ip())
}

/// The loopback address of this test process. It is made from the process id.
pub fn loopback_ip() -> String {
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    format!("127.{}.{middle}.{low}", 64 + high % 64)
}
