//! Gives a member under test its addresses, its temporary directory and its flags.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU16, Ordering};

use tempfile::TempDir;

use crate::process::Process;
use crate::wait::WAIT_MAX;

/// The log message with which etcdd, and etcd 3.5 or later, report that they are serving clients.
pub const READY_LINE: &str = "ready to serve client requests";

/// The first port that [`free_address`] returns. Linux's ephemeral ports start at 32,768.
const FIRST_PORT: u16 = 10_000;

/// The name, directory and URLs that a member needs to start, whether embedded or as a child
/// process. Dropping the setup removes the member's data.
#[derive(Debug)]
pub struct MemberSetup {
    /// The member's name.
    pub name: String,
    /// A temporary directory that contains the data directory.
    pub dir: TempDir,
    /// The client URL.
    pub client_url: String,
    /// The peer URL.
    pub peer_url: String,
}

impl MemberSetup {
    /// Creates a setup with free addresses and an empty temporary directory.
    pub fn new(name: &str) -> Self {
        let dir = TempDir::with_prefix("etcdd-test-").expect("a folder can be created");
        let [client_url, peer_url] = [(); 2].map(|()| format!("http://{}", free_address()));
        Self { name: name.to_owned(), dir, client_url, peer_url }
    }

    /// Returns the path of the data directory, which the member creates when it starts.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Returns the member's `name=URL` entry for `--initial-cluster`.
    pub fn initial_cluster_entry(&self) -> String {
        format!("{}={}", self.name, self.peer_url)
    }

    /// Returns the member's flags, with `cluster` as the value of `--initial-cluster`.
    pub fn flags(&self, cluster: &str) -> Vec<String> {
        let mut flags =
            member_flags(&self.name, &self.data_dir(), &self.client_url, &self.peer_url);
        flags.push(format!("--initial-cluster={cluster}"));
        flags
    }

    /// Spawns a server binary as a single-member cluster.
    pub fn spawn(&self, server: &mut Command) -> Process {
        Process::spawn(server.args(self.flags(&self.initial_cluster_entry())), None)
    }

    /// Like [`Self::spawn`], but also waits until the member serves clients.
    ///
    /// # Panics
    ///
    /// Panics if the process exits first, or the wait times out.
    pub fn start(&self, server: &mut Command) -> Process {
        let process = self.spawn(server);
        process.wait_for_line(READY_LINE, WAIT_MAX).unwrap_or_else(|error| panic!("{error}"));
        process
    }
}

/// Returns the flags that set a member's name, data directory and URLs.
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

/// Returns the flags for mutual TLS with clients and peers. The member uses `NAME.pem` and
/// `NAME-key.pem` in `dir`, and requires certificates signed by `ca.pem`.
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

/// Returns the `etcdctl` flags for the file layout of [`member_tls_flags`]. The first flag is
/// `--cacert`.
pub fn client_tls_flags(dir: &Path, name: &str) -> Vec<String> {
    let dir = dir.display();
    vec![
        format!("--cacert={dir}/ca.pem"),
        format!("--cert={dir}/{name}.pem"),
        format!("--key={dir}/{name}-key.pem"),
    ]
}

/// Returns a `host:port` address that no other process uses, even while nothing listens on it.
///
/// Each test process allocates increasing ports on its [own loopback address](loopback_ip), so the
/// port of a stopped member stays free. Outgoing connections cannot take it either, because the
/// kernel binds them to 127.0.0.1.
pub fn free_address() -> String {
    static NEXT: AtomicU16 = AtomicU16::new(FIRST_PORT);
    let port = NEXT.fetch_add(1, Ordering::Relaxed);
    assert!(port >= FIRST_PORT, "this test process has used all its ports");
    format!("{}:{port}", loopback_ip())
}

/// Returns a loopback IP address that is unique to this test process, derived from its PID.
pub fn loopback_ip() -> String {
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    format!("127.{}.{middle}.{low}", 64 + high % 64)
}
