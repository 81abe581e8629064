//! A cluster of server processes on this machine.

use std::env;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::thread;
use std::time::Duration;

use harness::{WAIT_MAX, eventually};
use tempfile::TempDir;

use crate::client::{Client, Consistency, Dialer, Status, User};
use crate::etcdctl::Etcdctl;
use crate::load::Ledger;
use crate::member::{Member, MemberNetwork};
use crate::retry::HAD_ELECTION;
use crate::tools::{Server, Tools};

/// How many lines of each member's log a failing test prints.
const TAIL_LINES: usize = 12;

/// Hashing gigabytes takes longer than other requests, and a retry would start from scratch.
const HASH_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// The members of one cluster, and the temporary directory with their data.
///
/// Dropping the cluster kills the processes and removes the directory. If the test panics, the tail
/// of each log is printed, and the logs are copied to a directory that is not removed. Set the
/// environment variable `ETCDD_KEEP` to keep the data too.
#[derive(Debug)]
pub struct Cluster {
    /// The members. Other methods identify a member by its position in this list, which stays the
    /// same after a member is removed from the cluster.
    pub members: Vec<Member>,
    /// The user for status requests, if authentication is enabled.
    pub user: Option<User>,
    server: Server,
    flags: Vec<String>,
    /// The TLS flags for `etcdctl`; empty if [`Cluster::secure_clients`] was not called.
    client_flags: Vec<String>,
    dir: Option<TempDir>,
}

/// The role in which a new member joins.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum JoinMode {
    /// As a learner, which has no vote until it is promoted.
    AsLearner,
    /// As a voter.
    AsVoter,
}

impl Cluster {
    /// Starts a cluster of the server under test.
    pub fn start(members: usize) -> Self {
        Self::start_with(members, &[])
    }

    /// Starts a cluster of the server under test, with additional flags.
    pub fn start_with(members: usize, flags: &[&str]) -> Self {
        Self::start_server(Server::under_test(), members, flags)
    }

    /// Starts a cluster that runs the given server binary, with additional flags.
    pub fn start_server(server: &Server, members: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::prepare(server, members, flags);
        cluster.start_all();
        cluster
    }

    /// Prepares a cluster without starting it.
    pub fn prepare(server: &Server, members: usize, flags: &[&str]) -> Self {
        Self::prepare_in_networks(&[], server, members, flags)
    }

    /// Prepares a cluster without starting it. The first members run in `networks`, one each, and
    /// any others run in the network of this process.
    pub fn prepare_in_networks(
        networks: &[MemberNetwork],
        server: &Server,
        members: usize,
        flags: &[&str],
    ) -> Self {
        Self::prepare_each(server, members, flags, |position, member| {
            if let Some(network) = networks.get(position) {
                member.move_to(network);
            }
        })
    }

    /// Prepares a cluster without starting it. Its members use TLS for client and peer traffic.
    pub fn prepare_secured(server: &Server, members: usize, flags: &[&str]) -> Self {
        Self::prepare_each(server, members, flags, |_, member| member.enable_tls())
    }

    /// Starts a cluster of upstream etcd. `release` names an installed release, such as `3.6`.
    pub fn start_genuine(release: &str, members: usize, flags: &[&str]) -> Self {
        let etcd = Server::at(Tools::installed().etcd(release));
        let mut cluster = Self::prepare(&etcd, members, flags);
        cluster.start_etcd();
        cluster
    }

    /// Starts members of the server under test that share a log in PostgreSQL (the journal) at
    /// `url`. The cluster name is `test`, unless `flags` overrides it.
    pub fn start_journaled(url: &str, members: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::prepare_journaled(url, members, flags);
        cluster.start_all();
        cluster
    }

    /// Prepares the members of [`Cluster::start_journaled`] without starting them. They need no
    /// quorum, so each can start and stop independently.
    pub fn prepare_journaled(url: &str, members: usize, flags: &[&str]) -> Self {
        let url = format!("--journal={url}");
        let journal = ["--consensus=journal", &url, "--journal-cluster=test"];
        let flags = [&journal[..], flags].concat();
        let mut cluster = Self::prepare(Server::under_test(), members, &flags);
        cluster.members.iter_mut().for_each(|member| member.remove_flags("--initial-cluster"));
        cluster
    }

    fn prepare_each(
        server: &Server,
        members: usize,
        flags: &[&str],
        prepare: impl Fn(usize, &mut Member),
    ) -> Self {
        let dir = TempDir::with_prefix("etcdd-integration-").expect("a temporary folder");
        let flags: Vec<String> = flags.iter().map(|&flag| flag.to_owned()).collect();
        let mut members: Vec<Member> = (0..members)
            .map(|position| Member::new(format!("m{position}"), server, dir.path(), &flags))
            .collect();
        for (position, member) in members.iter_mut().enumerate() {
            prepare(position, member);
        }
        let entries: Vec<String> = members.iter().map(Member::initial_cluster_entry).collect();
        for member in &mut members {
            member.add_flag(format!("--initial-cluster={}", entries.join(",")));
            member.add_flag("--initial-cluster-state=new".to_owned());
            member.add_flag("--initial-cluster-token=integration".to_owned());
        }
        let server = server.clone();
        let client_flags = Vec::new();
        Self { members, user: None, server, flags, client_flags, dir: Some(dir) }
    }

    /// Sets the TLS dialer for clients of a [secured](Self::prepare_secured) cluster, and the TLS
    /// flags for `etcdctl`. Members that are added later use TLS too.
    pub fn secure_clients(&mut self, dialer: &Dialer, etcdctl_flags: Vec<String>) {
        self.members.iter_mut().for_each(|member| member.dialer.clone_from(dialer));
        self.client_flags = etcdctl_flags;
    }

    /// Starts a new cluster of upstream etcd, and waits until each member has applied the cluster
    /// version. A member serves clients before that, but cannot be migrated to etcdd yet.
    pub fn start_etcd(&mut self) {
        self.start_all();
        let version = format!("\"{}\"", self.server.minor_version());
        for member in &mut self.members {
            member.wait_for_log(&["enabled capabilities for version", &version]);
            // Until etcd has logged this message, SIGTERM kills it without a graceful shutdown, and
            // the cluster version may not be on disk.
            if self.server.version >= (3, 5, 0) {
                member.wait_for_log(&["successfully notified init daemon"]);
            }
        }
    }

    /// Starts every member that is not running, and waits until they all serve clients.
    pub fn start_all(&mut self) {
        let stopped: Vec<usize> =
            (0..self.members.len()).filter(|&i| !self.members[i].is_running()).collect();
        self.start_members(&stopped);
    }

    /// Starts the members at these positions, and then waits until all of them serve clients.
    /// Members that need each other for a quorum must be started in one call.
    pub fn start_members(&mut self, positions: &[usize]) {
        for &position in positions {
            self.members[position].spawn();
        }
        for &position in positions {
            self.members[position].wait_until_ready();
        }
    }

    /// Returns the positions of the running members.
    pub fn running(&mut self) -> Vec<usize> {
        (0..self.members.len()).filter(|&i| self.members[i].is_running()).collect()
    }

    /// Returns the client URLs of all members, running or not.
    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(|member| member.client_url.clone()).collect()
    }

    /// Returns the value of `--initial-cluster` that lists all members.
    pub fn initial_cluster(&self) -> String {
        self.members.iter().map(Member::initial_cluster_entry).collect::<Vec<_>>().join(",")
    }

    /// Returns the client URLs of the running members.
    pub fn running_endpoints(&mut self) -> Vec<String> {
        let running = self.running();
        running.iter().map(|&position| self.members[position].client_url.clone()).collect()
    }

    /// Returns a client for all members, running or not.
    pub fn client(&self) -> Client {
        Client::new(self.endpoints()).with_dialer(self.members[0].dialer.clone())
    }

    /// Returns upstream etcd's `etcdctl` of this release, with all members as endpoints.
    pub fn etcdctl(&self, version: &str) -> Etcdctl {
        Etcdctl {
            path: Tools::installed().etcdctl(version),
            endpoints: self.endpoints(),
            flags: self.client_flags.clone(),
        }
    }

    /// Returns etcdd's `etcdctl` from the same build as the server under test, with all members as
    /// endpoints.
    pub fn own_etcdctl(&self) -> Etcdctl {
        let path = Server::under_test().sibling("etcdctl");
        Etcdctl { path, endpoints: self.endpoints(), flags: self.client_flags.clone() }
    }

    /// Returns the position and status of each running member.
    pub fn statuses(&mut self) -> Result<Vec<(usize, Status)>, String> {
        let mut statuses = Vec::new();
        for position in self.running() {
            let member = &self.members[position];
            let status = member.client().with_user(self.user).status();
            statuses.push((position, status.map_err(|why| format!("{}: {why}", member.name))?));
        }
        Ok(statuses)
    }

    /// Waits until all running members report the same running leader. Returns its position.
    pub fn leader(&mut self) -> usize {
        eventually(WAIT_MAX, "a leader that all members agree on", || {
            let statuses = self.statuses()?;
            let agreed = |id: u64| statuses.iter().all(|(_, status)| status.leader == id);
            statuses
                .iter()
                .find(|(_, status)| agreed(status.member_id))
                .map(|(position, _)| *position)
                .ok_or_else(|| format!("the members report {statuses:?}"))
        })
    }

    /// Transfers leadership to a member, and waits until all running members report it as the
    /// leader.
    pub fn make_leader(&mut self, position: usize) {
        let id = self.member_id(position);
        eventually(WAIT_MAX, "a transfer of the leadership", || {
            let leader = self.leader();
            if leader == position {
                return Ok(());
            }
            let member = &self.members[leader];
            let moved = member.client().with_user(self.user).move_leader(id);
            Err(format!("{} leads, and answers {moved:?}", member.name))
        });
    }

    /// Runs a check that needs a stable leader, and passes it the leader's position. On a slow
    /// machine a member can stall and cause an election, so a failed check is retried if the leader
    /// or the term has changed.
    ///
    /// # Panics
    ///
    /// Panics if the check fails although the term has not changed.
    pub fn within_one_term(&mut self, check: impl Fn(&mut Self, usize) -> Result<(), String>) {
        let leader_and_term = |cluster: &mut Self| {
            let leader = cluster.leader();
            let mut client = cluster.members[leader].client().with_user(cluster.user);
            (leader, eventually(WAIT_MAX, "a status", || client.status()).raft_term)
        };
        eventually(WAIT_MAX, "a term without an election", || {
            let before = leader_and_term(self);
            check(self, before.0)
                .inspect_err(|why| assert_ne!(leader_and_term(self), before, "{why}"))
        });
    }

    /// Whether a running member has lost leadership without a transfer, as happens to a stalled
    /// leader. A leader that the test has killed or stopped does not count.
    pub fn had_unplanned_election(&mut self) -> bool {
        let mut leaders = 0;
        for position in self.running() {
            let mut leads = false;
            for line in self.members[position].process().lines() {
                if leads && line.contains("became follower at term") {
                    return true;
                }
                leads |= line.contains("became leader at term");
                leads &= !line.contains("leadership transfer starting");
            }
            leaders += usize::from(leads);
        }
        // A leader that is still stalled has not noticed its successor.
        leaders > 1
    }

    /// Returns the ID of a running member.
    pub fn member_id(&mut self, position: usize) -> u64 {
        let mut client = self.members[position].client().with_user(self.user);
        eventually(WAIT_MAX, "a status", || client.status()).member_id
    }

    /// Kills the leader. Returns its position.
    pub fn kill_leader(&mut self) -> usize {
        let leader = self.leader();
        self.members[leader].kill();
        leader
    }

    /// Stops a member with SIGTERM, and waits until it has exited.
    pub fn terminate(&mut self, position: usize) -> ExitStatus {
        self.members[position].terminate()
    }

    /// Adds a member to the running cluster and starts it. Returns its position.
    pub fn add_and_start(&mut self, mode: JoinMode) -> usize {
        let position = self.add(mode);
        self.members[position].start();
        position
    }

    /// Adds a member to the running cluster without starting it. Returns its position.
    pub fn add(&mut self, mode: JoinMode) -> usize {
        let mut etcdctl = self.etcdctl("3.5.1").to(&self.running_endpoints());
        let name = format!("m{}", self.members.len());
        let mut member = Member::new(name.clone(), &self.server, self.path(), &self.flags);
        if !self.client_flags.is_empty() {
            member.enable_tls();
            member.dialer.clone_from(&self.members[0].dialer);
        }
        if member.peer_url.starts_with("quic") {
            // etcd's own `etcdctl` rejects URLs with this scheme.
            etcdctl.path = self.server.sibling("etcdctl");
        }
        let peer_urls = format!("--peer-urls={}", member.peer_url);
        let mut arguments = vec!["member", "add", &name, &peer_urls];
        if mode == JoinMode::AsLearner {
            arguments.push("--learner");
        }
        // Shortly after a membership change, the cluster rejects the next one as unhealthy.
        let output = eventually(WAIT_MAX, "member add", || etcdctl.try_run(&arguments));
        let initial_cluster = output
            .lines()
            .find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER="))
            .unwrap_or_else(|| panic!("member add printed {output:?}"));
        member.add_flag(format!("--initial-cluster={}", initial_cluster.trim_matches('"')));
        member.add_flag("--initial-cluster-state=existing".to_owned());
        self.members.push(member);
        self.members.len() - 1
    }

    /// Waits until all running members have applied the addition of the member at `position`. A
    /// joining etcd exits if it fetches the member list from a member that lags behind.
    pub fn wait_until_listed(&mut self, position: usize) {
        for endpoint in self.running_endpoints() {
            let etcdctl = self.own_etcdctl().to(&[endpoint]);
            eventually(WAIT_MAX, "the added member", || {
                let listed = etcdctl.try_run(&["member", "list", "--consistency=s"])?;
                listed.contains(&self.members[position].peer_url).then_some(()).ok_or(listed)
            });
        }
    }

    /// Promotes a learner to a voter, as soon as it has caught up with the leader.
    pub fn promote(&mut self, position: usize) {
        let etcdctl = self.etcdctl("3.5.1").to(&self.running_endpoints());
        self.promote_with(&etcdctl, position);
    }

    /// Like [`Cluster::promote`], but uses the given `etcdctl` and its endpoints.
    pub fn promote_with(&mut self, etcdctl: &Etcdctl, position: usize) {
        let id = format!("{:x}", self.member_id(position));
        let mut client = self.members[position].client().with_user(self.user);
        eventually(WAIT_MAX, "member promote", || {
            match etcdctl.try_run(&["member", "promote", &id]) {
                // An attempt that has timed out may have been executed.
                Err(error) if client.status().ok().is_none_or(|status| status.is_learner) => {
                    Err(error)
                }
                _ => Ok(()),
            }
        });
    }

    /// Removes a running member from the cluster, and waits until its process exits by itself.
    pub fn remove(&mut self, position: usize) -> ExitStatus {
        let id = format!("{:x}", self.member_id(position));
        let mut others = self.running_endpoints();
        others.retain(|url| *url != self.members[position].client_url);
        self.etcdctl("3.5.1").to(&others).remove_member(&id);
        self.members[position].wait_for_exit()
    }

    /// Waits until the running members have applied the same revision, and checks that their data
    /// is equal.
    ///
    /// # Panics
    ///
    /// Panics if their revisions do not converge before the timeout, or if their hashes differ.
    pub fn check_same_data(&mut self) {
        self.etcdctl("3.5.1").to(&self.running_endpoints()).check_same_data();
    }

    /// Checks that the data of the running members is equal up to the newest revision that all of
    /// them have applied. Clients may write meanwhile.
    ///
    /// # Panics
    ///
    /// Panics if their hashes differ.
    pub fn check_same_data_so_far(&mut self) {
        self.etcdctl("3.5.1").to(&self.running_endpoints()).check_same_data_so_far();
    }

    /// Waits until all running members have the same hash at the highest revision that any of them
    /// has applied. Clients may write meanwhile, and a compaction may be in progress.
    ///
    /// # Panics
    ///
    /// Panics if the hashes still differ at the timeout.
    pub fn wait_for_same_hashes(&mut self) {
        let statuses = eventually(WAIT_MAX, "the statuses of all members", || self.statuses());
        let revisions = statuses.iter().map(|(_, status)| status.revision);
        let revision = revisions.max().expect("a member is running");
        let client = |position: usize| {
            let member = &self.members[position];
            let client = Client::with_timeout(vec![member.client_url.clone()], HASH_TIMEOUT);
            client.with_dialer(member.dialer.clone()).with_user(self.user)
        };
        let mut clients: Vec<Client> = statuses.iter().map(|(at, _)| client(*at)).collect();
        eventually(WAIT_MAX, &format!("equal hashes at revision {revision}"), || {
            let hashes: Vec<_> = clients.iter_mut().map(|client| client.hash(revision)).collect();
            let are_equal = hashes.iter().all(|hash| hash.is_ok() && *hash == hashes[0]);
            if are_equal { Ok(()) } else { Err(format!("the running members have {hashes:?}")) }
        });
    }

    /// Checks that all members have the same data, and that each holds exactly the writes in
    /// `ledger`. The load must have used the prefix `load`.
    pub fn check_only_writes(&mut self, ledger: &Ledger) {
        self.check_same_data();
        for member in &self.members {
            ledger.check_exclusive("load/", &mut member.client(), Consistency::Serializable);
        }
    }

    /// Returns the directory with the data and logs of all members.
    pub fn path(&self) -> &std::path::Path {
        self.dir.as_ref().expect("the folder exists until the cluster is dropped").path()
    }

    fn save_logs(&self) -> std::io::Result<PathBuf> {
        let log_dir = env::temp_dir()
            .join("etcdd-integration-logs")
            .join(self.path().file_name().expect("a temporary folder has a name"));
        std::fs::create_dir_all(&log_dir)?;
        for entry in std::fs::read_dir(self.path())? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                std::fs::copy(entry.path(), log_dir.join(entry.file_name()))?;
            }
        }
        Ok(log_dir)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if thread::panicking() {
            HAD_ELECTION.set(HAD_ELECTION.get() || self.had_unplanned_election());
            // Print the logs before killing the members. Otherwise the last ones to be killed would
            // fill the tail of their logs with errors about lost connections.
            for member in &self.members {
                eprintln!("── {} ──\n{}", member.name, member.log_tail(TAIL_LINES));
            }
            match self.save_logs() {
                Ok(log_dir) => eprintln!("logs are kept in {}", log_dir.display()),
                Err(error) => eprintln!("logs cannot be kept: {error}"),
            }
        }
        for member in &mut self.members {
            member.kill();
        }
        if env::var_os("ETCDD_KEEP").is_some()
            && let Some(dir) = self.dir.take()
        {
            eprintln!("data is kept in {}", dir.keep().display());
        }
    }
}
