//! The servers that a benchmark compares: finds their binaries, and starts clusters of them.

use std::env;
use std::path::PathBuf;

use clap::Args;
use integration::{Cluster, Member, MemberNetwork, Server, Tools};

use crate::wire::BenchError;

/// The etcd version that is the default reference.
pub(crate) const ETCD: &str = "3.7";

/// Flags for all servers. By default, etcd and etcdd reject puts once the database exceeds 2 GiB,
/// which is too little for some workloads. etcd accepts a quota above 8 GiB with a warning.
pub(crate) const FLAGS: [&str; 1] = ["--quota-backend-bytes=34359738368"];

/// The argument that names the server to test.
#[derive(Args, Debug)]
pub(crate) struct TestedServer {
    /// The server to test; default: the etcdd beside this program.
    #[arg(long, value_name = "[NAME=]PATH")]
    bin: Option<String>,
}

impl TestedServer {
    pub(crate) fn contender(&self) -> Result<Contender, BenchError> {
        let sibling = env::current_exe()?.with_file_name("etcdd").display().to_string();
        Contender::find(self.bin.as_ref().unwrap_or(&sibling))
    }

    /// Returns the reference servers, followed by the server under test.
    pub(crate) fn with_references<'a>(
        &self,
        references: impl IntoIterator<Item = &'a str>,
    ) -> Result<Vec<Contender>, BenchError> {
        references.into_iter().map(Contender::find).chain([self.contender()]).collect()
    }
}

/// One of the servers that a benchmark compares.
#[derive(Clone, Debug)]
pub(crate) struct Contender {
    /// The server's name in the report.
    pub(crate) name: String,
    pub(crate) server: Server,
    /// Flags for this server only.
    pub(crate) flags: Vec<String>,
    /// Whether authentication is enabled. If so, workloads send all requests as a non-root user
    /// with a role.
    pub(crate) authenticated: bool,
}

impl Contender {
    /// Finds the server that a command-line argument names: `NAME=PATH`, `PATH`, or a version of
    /// upstream etcd.
    pub(crate) fn find(text: &str) -> Result<Self, BenchError> {
        let (name, path) = match text.split_once('=') {
            Some((name, path)) => (Some(name), PathBuf::from(path)),
            None if text == ETCD => (None, Tools::installed().etcd_3_7()),
            None if text.starts_with(|first: char| first.is_ascii_digit()) => {
                (None, Tools::installed().etcd(text))
            }
            None => (None, PathBuf::from(text)),
        };
        if !path.is_file() {
            return Err(BenchError(format!("no server program at {}", path.display())));
        }
        let server = Server::at(path);
        let (major, minor, patch) = server.version;
        let file = server.path.file_name().unwrap_or_default().to_string_lossy();
        let name = match name {
            Some(name) => name.to_owned(),
            // etcdd reports the etcd version that it is compatible with, so that version is left
            // out of its name.
            None if file == "etcdd" => file.into_owned(),
            None => format!("{file} {major}.{minor}.{patch}"),
        };
        Ok(Self { name, server, flags: Vec::new(), authenticated: false })
    }

    /// Returns the path of one of the server's tools, which is in the server's directory or its
    /// `bin` subdirectory.
    pub(crate) fn tool(&self, name: &str) -> PathBuf {
        let in_bin = self.server.path.with_file_name("bin").join(name);
        if in_bin.is_file() { in_bin } else { self.server.path.with_file_name(name) }
    }

    /// Starts a cluster with the common flags and this server's own flags, and waits for a leader.
    pub(crate) fn start(&self, members: usize) -> Cluster {
        self.start_at(&[], members, &[], |_, _| ())
    }

    /// Like [`Contender::start`], but in the given networks and with extra flags. `prepare` is
    /// called with each member and its position before the start.
    pub(crate) fn start_at(
        &self,
        networks: &[MemberNetwork],
        members: usize,
        extra_flags: &[&str],
        prepare: impl Fn(usize, &mut Member),
    ) -> Cluster {
        let own = self.flags.iter().map(String::as_str);
        let flags: Vec<&str> = FLAGS.iter().chain(extra_flags).copied().chain(own).collect();
        // The disk may still be writing the previous server's data, which would delay this server's
        // fsync calls.
        rustix::fs::sync();
        let mut cluster = Cluster::prepare_in_networks(networks, &self.server, members, &flags);
        for (position, member) in cluster.members.iter_mut().enumerate() {
            prepare(position, member);
        }
        cluster.start_all();
        cluster.leader();
        cluster
    }
}

pub(crate) fn names(contenders: &[Contender]) -> Vec<String> {
    contenders.iter().map(|contender| contender.name.clone()).collect()
}

/// Returns the endpoints of all members. The leader comes first, so that a single client connects
/// to it.
pub(crate) fn leader_first(cluster: &mut Cluster) -> Vec<String> {
    let mut endpoints = cluster.endpoints();
    endpoints.rotate_left(cluster.leader());
    endpoints
}

pub(crate) fn pids(cluster: &mut Cluster) -> Vec<u32> {
    cluster.members.iter_mut().map(|member| member.process().pid()).collect()
}
