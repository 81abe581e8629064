//! A member of a cluster: its flags, its data and its process.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use harness::{Process, WAIT_MAX, free_address, member_flags};
use rustix::process::Signal;

use crate::client::{Client, Dialer};
use crate::tools::Server;

/// A member, running or not.
#[derive(Debug)]
pub struct Member {
    /// The member's name, which is unique in the cluster.
    pub name: String,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The client URL.
    pub client_url: String,
    /// The peer URL.
    pub peer_url: String,
    pub(crate) dialer: Dialer,
    server: Server,
    flags: Vec<String>,
    /// The command prefix that wraps the server, for example to enter its [`MemberNetwork`]. Empty
    /// if the server is started directly.
    launcher: Vec<String>,
    log: PathBuf,
    process: Option<Process>,
}

/// A separate network for a member, such as a network namespace.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct MemberNetwork {
    /// The command prefix that runs a command in this network, such as `ip netns exec NAME`.
    pub prefix: Vec<String>,
    /// The address at which clients reach the member.
    pub client_host: String,
    /// The address at which other members reach the member.
    pub peer_host: String,
}

/// The ports of a member in its own network, where no other process uses them.
const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;

impl Member {
    /// Creates a member without starting it, with free addresses and a data directory in `dir`.
    pub(crate) fn new(name: String, server: &Server, dir: &Path, flags: &[String]) -> Self {
        let over_quic = flags.iter().any(|flag| flag == "--peer-transport=quic");
        let peer_scheme = if over_quic { "quic" } else { "http" };
        Self {
            data_dir: dir.join(&name),
            log: dir.join(format!("{name}.log")),
            client_url: format!("http://{}", free_address()),
            peer_url: format!("{peer_scheme}://{}", free_address()),
            dialer: Dialer::default(),
            server: server.clone(),
            flags: flags.to_vec(),
            launcher: Vec::new(),
            process: None,
            name,
        }
    }

    /// Moves the member to another network. Must be called before its first start.
    pub(crate) fn move_to(&mut self, network: &MemberNetwork) {
        self.launcher.clone_from(&network.prefix);
        let scheme = self.peer_url.split("://").next().unwrap_or_default();
        self.peer_url = format!("{scheme}://{}:{PEER_PORT}", network.peer_host);
        self.client_url = format!("http://{}:{CLIENT_PORT}", network.client_host);
    }

    /// Switches the member's URLs to HTTPS. Must be called before its first start.
    pub(crate) fn enable_tls(&mut self) {
        for url in [&mut self.client_url, &mut self.peer_url] {
            *url = url.replacen("http://", "https://", 1);
        }
    }

    /// Returns the member's entry in `--initial-cluster`.
    pub fn initial_cluster_entry(&self) -> String {
        format!("{}={}", self.name, self.peer_url)
    }

    /// Adds a flag for the next start.
    pub fn add_flag(&mut self, flag: String) {
        self.flags.push(flag);
    }

    /// Removes the flags that start with `prefix`, for the next start.
    pub fn remove_flags(&mut self, prefix: &str) {
        self.flags.retain(|flag| !flag.starts_with(prefix));
    }

    /// Sets a command prefix that wraps the server's command line in future starts.
    pub fn set_launcher(&mut self, prefix: &[&str]) {
        self.launcher = prefix.iter().map(|&word| word.to_owned()).collect();
    }

    /// Sets the server binary for future starts.
    pub fn replace_binary(&mut self, server: &Server) {
        self.server = server.clone();
    }

    /// Returns the member's server binary.
    pub fn server(&self) -> &Server {
        &self.server
    }

    /// Stops the member with SIGTERM, and starts another server binary with the same flags and
    /// data.
    pub fn restart_as(&mut self, server: &Server) {
        self.terminate();
        self.replace_binary(server);
        self.start();
    }

    /// Returns the number of snapshots from a leader that the current process has applied.
    pub fn snapshots_applied(&mut self) -> usize {
        self.process().lines().iter().filter(|line| line.contains("\"applied snapshot\"")).count()
    }

    /// Returns the number of snapshots that the current process has saved. The member trims its
    /// Raft log after each.
    pub fn snapshots_saved(&mut self) -> usize {
        self.process().lines().iter().filter(|line| line.contains("\"saved snapshot")).count()
    }

    /// Builds the command that starts the member.
    pub fn command(&self) -> Command {
        let mut words = self.launcher.iter().map(OsString::from).collect::<Vec<_>>();
        words.push(self.server.path.clone().into());
        let mut command = Command::new(&words[0]);
        command
            .args(&words[1..])
            .args(member_flags(&self.name, &self.data_dir, &self.client_url, &self.peer_url))
            .arg("--logger=zap")
            .args(&self.flags);
        command
    }

    /// Builds the command that restores a snapshot into the member's data directory, with `cluster`
    /// as `--initial-cluster`.
    pub fn restore_command(&self, etcdutl: &Path, file: &Path, cluster: &str) -> Command {
        let mut command = Command::new(etcdutl);
        command.args(["snapshot", "restore"]).arg(file).arg("--data-dir").arg(&self.data_dir);
        command.args(["--name", &self.name, "--initial-cluster", cluster]);
        command.args(["--initial-advertise-peer-urls", &self.peer_url]);
        command
    }

    /// Starts the process without waiting until it serves clients. It cannot serve before a
    /// majority of the members runs.
    pub fn spawn(&mut self) {
        assert!(!self.is_running(), "{} is already running", self.name);
        self.process = Some(Process::spawn(&mut self.command(), Some(&self.log)));
    }

    /// Waits until the member serves clients.
    pub fn wait_until_ready(&mut self) {
        let ready = self.server.ready_line();
        self.wait_for_log(&[ready]);
    }

    /// Waits until the current process has logged a line with all these texts. Returns the line.
    #[track_caller]
    pub fn wait_for_log(&mut self, texts: &[&str]) -> String {
        match self.process().wait_for_line_with(texts, WAIT_MAX) {
            Ok(line) => line,
            Err(reason) => panic!("{}: {reason}", self.name),
        }
    }

    /// Starts the member, and checks that it logs a line with all these texts and exits with a
    /// failure status.
    #[track_caller]
    pub fn fail_to_start(&mut self, texts: &[&str]) -> ExitStatus {
        self.spawn();
        self.wait_for_log(texts);
        let status = self.wait_for_exit();
        assert!(!status.success(), "{} has exited without a failure", self.name);
        status
    }

    /// Starts the member and waits until it serves clients.
    pub fn start(&mut self) {
        self.spawn();
        self.wait_until_ready();
    }

    /// Kills the member and starts it again.
    pub fn restart(&mut self) {
        self.kill();
        self.start();
    }

    /// Whether the member's process exists. A paused process counts as running.
    pub fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(|process| !process.has_exited())
    }

    /// Returns the member's process.
    ///
    /// # Panics
    ///
    /// Panics if the member was stopped or never started.
    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("the member was started and not stopped")
    }

    /// Kills the member with SIGKILL. Its log is kept.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill();
        }
    }

    /// Sends SIGTERM to the member and waits until it exits.
    pub fn terminate(&mut self) -> ExitStatus {
        self.process().terminate();
        let status = self.wait_for_exit();
        self.process = None;
        status
    }

    /// Waits until the member exits by itself.
    pub fn wait_for_exit(&mut self) -> ExitStatus {
        match self.process().wait(WAIT_MAX) {
            Ok(status) => status,
            Err(reason) => panic!("{}: {reason}", self.name),
        }
    }

    /// Pauses the process with SIGSTOP.
    pub fn pause(&mut self) {
        self.process().signal(Signal::STOP);
    }

    /// Resumes a paused process with SIGCONT.
    pub fn resume(&mut self) {
        self.process().signal(Signal::CONT);
    }

    /// Removes the member's data, as if its machine had been replaced by a new one.
    pub fn wipe(&mut self) {
        assert!(!self.is_running(), "{} is running and uses its data", self.name);
        fs::remove_dir_all(&self.data_dir)
            .unwrap_or_else(|error| panic!("{}: {error}", self.data_dir.display()));
    }

    /// Returns a client that connects to this member only.
    pub fn client(&self) -> Client {
        Client::new(vec![self.client_url.clone()]).with_dialer(self.dialer.clone())
    }

    /// Returns the last lines of the member's log file, which spans all its restarts.
    pub fn log_tail(&self, lines_max: usize) -> String {
        let text = fs::read(&self.log).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(lines_max)..].join("\n")
    }
}
