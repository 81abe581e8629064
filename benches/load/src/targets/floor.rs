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
use integration::{PATIENCE, Process};
use tempfile::TempDir;

use crate::wire::Broken;
use replica::{FloorMember, LogFile, ThreadGroup};

/// The size of a member's file, as that of a segment of etcd's log. It is many times the bytes of
/// all requests in flight.
const FILE_BYTES: usize = 64 << 20;

/// A member prints these words before its addresses.
const PEERS_AT: &str = "peers at ";
const CLIENTS_AT: &str = "clients at ";

/// Runs a member of the floor for `targets`, on free ports of the loopback interface.
#[derive(Args, Debug)]
pub struct Floor {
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

impl Floor {
    /// Prints the member's addresses, and serves until the file or a connection to a peer fails.
    pub fn run(&self) -> Result<bool, Broken> {
        let file = LogFile::create(&self.file, FILE_BYTES)?;
        let (failures, failed) = mpsc::channel();
        let threads = ThreadGroup { failures };
        let replica = match self.leader {
            None => {
                let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
                println!("{PEERS_AT}{}", listener.local_addr()?);
                FloorMember::lead(file, &listener, self.followers, &threads)?
            }
            Some(leader) => FloorMember::follow(file, leader, &threads)?,
        };
        threads.spawn("accept", move || {
            service::serve(replica, |address| println!("{CLIENTS_AT}http://{address}"))
        })?;
        Err(failed.recv().map_or_else(|error| Broken(error.to_string()), Broken::from))
    }
}

/// The running members of the floor. They are killed when this is dropped.
pub(super) struct FloorCluster {
    /// The leader comes first.
    members: Vec<Process>,
    _folder: TempDir,
}

impl FloorCluster {
    pub(super) fn start(size: usize) -> Result<Self, Broken> {
        let (program, folder) = (env::current_exe()?, TempDir::with_prefix("etcdd-floor-")?);
        let spawn = |number: usize, role: String| {
            let file = format!("--file={}", folder.path().join(number.to_string()).display());
            Process::spawn(Command::new(&program).arg("floor").arg(file).arg(role), None)
        };
        let leader = spawn(0, format!("--followers={}", size - 1));
        let address = printed(&leader, PEERS_AT)?;
        let mut members = vec![leader];
        for number in 1..size {
            let follower = spawn(number, format!("--leader={address}"));
            printed(&follower, CLIENTS_AT)?;
            members.push(follower);
        }
        Ok(Self { members, _folder: folder })
    }

    /// The URLs for clients, with the leader's first.
    pub(super) fn endpoints(&self) -> Result<Vec<String>, Broken> {
        self.members.iter().map(|member| printed(member, CLIENTS_AT)).collect()
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.members.iter().map(Process::pid).collect()
    }
}

/// Waits for the line that begins with these words, and returns its rest.
fn printed(member: &Process, words: &str) -> Result<String, Broken> {
    let line = member.wait_for_line(words, PATIENCE).map_err(Broken)?;
    Ok(line.trim_start_matches(words).to_owned())
}
