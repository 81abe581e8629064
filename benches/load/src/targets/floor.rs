//! The *floor*: a minimal server that does only what any durable, replicated server built on
//! etcdd's libraries must do. It gives a lower bound for latency and CPU time.
//!
//! Each member is an `etcdd-load` process that serves gRPC with the `listen` crate. It does not
//! decode requests. It has no keys, elections or validation, and its responses are constant. It
//! responds to a write once a majority has synced the request's bytes, and to a get after a round
//! trip to another member.
//!
//! If even the floor misses a target, then the generator, HTTP/2, the kernel and the disk already
//! take more time than the target allows.

mod replica;
mod service;

use std::env;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::Command;
use std::sync::mpsc;

use clap::Args;
use integration::{Process, WAIT_MAX};
use tempfile::TempDir;

use crate::wire::BenchError;
use replica::{FloorMember, LogFile, ThreadGroup};

/// The size of a member's log file, which matches etcd's WAL segments. It is many times the size of
/// all requests in flight.
const FILE_BYTES: usize = 64 << 20;

/// The prefixes of the lines in which a member prints its addresses.
const PEERS_AT: &str = "peers at ";
const CLIENTS_AT: &str = "clients at ";

/// Runs a member of the floor for `targets`, on free ports of the loopback interface.
#[derive(Args, Debug)]
pub struct FloorOptions {
    /// A file that does not exist yet.
    #[arg(long)]
    file: PathBuf,
    /// Lead so many followers. They must start one after the other.
    #[arg(long, default_value_t = 0)]
    followers: usize,
    /// Follow the leader at this address instead.
    #[arg(long)]
    leader: Option<SocketAddr>,
}

impl FloorOptions {
    /// Prints the member's addresses, and serves until the log file or a peer connection fails.
    pub fn run(&self) -> Result<bool, BenchError> {
        let file = LogFile::create(&self.file, FILE_BYTES)?;
        let (failures, failed) = mpsc::channel();
        let threads = ThreadGroup { failures };
        let replica = match self.leader {
            None => {
                let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
                println!("{PEERS_AT}{}", listener.local_addr()?);
                FloorMember::start_leader(file, &listener, self.followers, &threads)?
            }
            Some(leader) => FloorMember::start_follower(file, leader, &threads)?,
        };
        threads.spawn("accept", move || {
            service::serve(replica, |address| println!("{CLIENTS_AT}http://{address}"))
        })?;
        Err(failed.recv().map_or_else(|error| BenchError(error.to_string()), BenchError::from))
    }
}

/// A running cluster of floor members. They are killed on drop.
pub(super) struct FloorCluster {
    /// The leader comes first.
    members: Vec<Process>,
    _directory: TempDir,
}

impl FloorCluster {
    pub(super) fn start(size: usize) -> Result<Self, BenchError> {
        let binary = env::current_exe()?;
        let directory = TempDir::with_prefix("etcdd-floor-")?;
        let spawn = |number: usize, role: String| {
            let file = format!("--file={}", directory.path().join(number.to_string()).display());
            Process::spawn(Command::new(&binary).arg("floor").arg(file).arg(role), None)
        };
        let leader = spawn(0, format!("--followers={}", size - 1));
        let address = wait_for_address(&leader, PEERS_AT)?;
        let mut members = vec![leader];
        for number in 1..size {
            let follower = spawn(number, format!("--leader={address}"));
            wait_for_address(&follower, CLIENTS_AT)?;
            members.push(follower);
        }
        Ok(Self { members, _directory: directory })
    }

    /// Returns the client URLs, with the leader's first.
    pub(super) fn endpoints(&self) -> Result<Vec<String>, BenchError> {
        self.members.iter().map(|member| wait_for_address(member, CLIENTS_AT)).collect()
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.members.iter().map(Process::pid).collect()
    }
}

/// Waits until the member prints a line that starts with `prefix`, and returns the rest of the
/// line.
fn wait_for_address(member: &Process, prefix: &str) -> Result<String, BenchError> {
    let line = member.wait_for_line(prefix, WAIT_MAX).map_err(BenchError)?;
    Ok(line.trim_start_matches(prefix).to_owned())
}
