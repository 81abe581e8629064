//! The servers that take part in a comparison, and their clusters.

use std::env;
use std::path::PathBuf;

use clap::Args;
use integration::{Cluster, Member, MemberNetwork, Server, Tools};

use crate::wire::BenchError;

/// The version of etcd that is the reference by default.
pub(crate) const ETCD: &str = "3.7";

/// Flags for all servers. etcd and etcdd reject puts above 2 GiB by default, which is too little
/// for some loads. etcd accepts more than 8 GiB with a warning.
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

    /// These references, and then the server to test.
    pub(crate) fn with_references<'a>(
        &self,
        references: impl IntoIterator<Item = &'a str>,
    ) -> Result<Vec<Contender>, BenchError> {
        references.into_iter().map(Contender::find).chain([self.contender()]).collect()
    }
}

/// A server that takes part in a comparison.
#[derive(Clone, Debug)]
pub(crate) struct Contender {
    /// Its name in the table.
    pub(crate) name: String,
    pub(crate) server: Server,
    /// Flags for this server only.
    pub(crate) flags: Vec<String>,
    /// Whether authentication is enabled. A user with a role then makes all requests of the loads.
    pub(crate) authenticated: bool,
}

impl Contender {
    /// Finds the server that an argument names: `NAME=PATH`, `PATH`, or a version of genuine etcd.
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
            // etcdd reports the version of the etcd that it replaces, which is not its own.
            None if file == "etcdd" => file.into_owned(),
            None => format!("{file} {major}.{minor}.{patch}"),
        };
        Ok(Self { name, server, flags: Vec::new(), authenticated: false })
    }

    /// The usual path of the server's tool: in the server's folder, or in `bin` below it.
    pub(crate) fn tool(&self, name: &str) -> PathBuf {
        let in_bin = self.server.path.with_file_name("bin").join(name);
        if in_bin.is_file() { in_bin } else { self.server.path.with_file_name(name) }
    }

    /// Starts a cluster with the flags of all servers and of this one, and waits for its leader.
    pub(crate) fn start(&self, members: usize) -> Cluster {
        self.start_at(&[], members, &[], |_, _| ())
    }

    /// As [`Contender::start`], in these networks and with more flags. `prepare` receives each member
    /// with its position before the start.
    pub(crate) fn start_at(
        &self,
        networks: &[MemberNetwork],
        members: usize,
        extra_flags: &[&str],
        prepare: impl Fn(usize, &mut Member),
    ) -> Cluster {
        let own = self.flags.iter().map(String::as_str);
        let flags: Vec<&str> = FLAGS.iter().chain(extra_flags).copied().chain(own).collect();
        // The disk may still write the data of the previous server, which would delay the syncs of
        // this one.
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

/// The endpoints of all members. The leader comes first, so that a single client is connected to
/// it.
pub(crate) fn leader_first(cluster: &mut Cluster) -> Vec<String> {
    let mut endpoints = cluster.endpoints();
    endpoints.rotate_left(cluster.leader());
    endpoints
}

pub(crate) fn pids(cluster: &mut Cluster) -> Vec<u32> {
    cluster.members.iter_mut().map(|member| member.process().pid()).collect()
}
