//! The floor: the least that a durable, replicated server on etcdd's libraries must do.
//!
//! Each member is a process of this program, and serves gRPC with the crate `listen`. It does not
//! decode requests. It has no keys, no elections and no checks, and its answers are constant. A
//! write is answered when a majority has synced its bytes. A get is answered after a round trip to
//! another member. If the floor misses a target, the generator, HTTP/2, the kernel and the disk
//! already take more time than the target allows.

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

/// The size of a member's file, as that of a segment of etcd's log. It is many times the bytes of
/// all requests in flight.
const FILE_BYTES: usize = 64 << 20;

/// A member prints these words before its addresses.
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
    /// Prints the member's addresses, and serves until the file or a connection to a peer fails.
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

/// The running members of the floor. They are killed when this is dropped.
pub(super) struct FloorCluster {
    /// The leader comes first.
    members: Vec<Process>,
    _directory: TempDir,
}

impl FloorCluster {
    pub(super) fn start(size: usize) -> Result<Self, BenchError> {
        let (binary, directory) = (env::current_exe()?, TempDir::with_prefix("etcdd-floor-")?);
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

    /// The URLs for clients, with the leader's first.
    pub(super) fn endpoints(&self) -> Result<Vec<String>, BenchError> {
        self.members.iter().map(|member| wait_for_address(member, CLIENTS_AT)).collect()
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.members.iter().map(Process::pid).collect()
    }
}

/// Waits for the line that begins with these words, and returns its rest.
fn wait_for_address(member: &Process, prefix: &str) -> Result<String, BenchError> {
    let line = member.wait_for_line(prefix, WAIT_MAX).map_err(BenchError)?;
    Ok(line.trim_start_matches(prefix).to_owned())
}
