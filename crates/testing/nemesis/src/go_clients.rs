//! Controls the workload process, whose clients use etcd's Go library.
//! `integration/clients/nemesis/main.go` lists its flags and commands.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use harness::{Process, WAIT_MAX, installed};

/// The process that runs the Go clients. Dropping this value kills the process.
#[derive(Debug)]
pub struct GoClients {
    process: Process,
    response_count: usize,
}

/// A record of a client call, of a write arriving at a watcher, or of a watcher's error.
#[derive(Clone, Debug)]
pub struct GoCall {
    /// The index of the watcher, or `None` for a call.
    pub watcher: Option<usize>,
    /// The start time of the call, since the Unix epoch.
    pub started_at: Duration,
    /// The time from the start of the call until the response, event or error.
    pub latency: Duration,
    /// The quoted error message, if any.
    pub error: Option<String>,
}

impl GoClients {
    /// Starts the process, which records its calls in `dir`. The clients stay idle until the
    /// `begin` command.
    pub fn spawn(dir: &Path, flags: &[String]) -> Self {
        Self::spawn_binary("bin/client-nemesis", dir, flags)
    }

    /// Like [`Self::spawn`], but with the traffic and the validators of etcd's robustness tests.
    pub fn spawn_robustness(dir: &Path) -> Self {
        Self::spawn_binary("bin/client-robustness", dir, &[])
    }

    fn spawn_binary(binary: &str, dir: &Path, flags: &[String]) -> Self {
        let mut command = Command::new(installed(binary));
        command.arg("--folder").arg(dir).args(flags);
        let process = Process::spawn(&mut command, Some(&dir.join("clients.log")));
        Self { process, response_count: 0 }
    }

    /// Sends a command, and waits for its result.
    ///
    /// # Errors
    ///
    /// Fails if the command fails, or if the clients have observed a violated guarantee.
    pub fn run_command(&mut self, command: &str) -> Result<String, String> {
        self.process.write_line(command);
        // A command may wait several times, each time with its own timeout.
        let response = self.process.lines_from(self.response_count, 5 * WAIT_MAX).join("\n");
        self.response_count += 1;
        let result = response.strip_prefix("ok").map(|result| result.trim().to_owned());
        result.ok_or_else(|| format!("{command}: {response}"))
    }
}

impl GoCall {
    /// Reads the complete rows that [`GoClients`] has written to `dir` so far.
    pub fn read_all(dir: &Path) -> Vec<Self> {
        let text = fs::read_to_string(dir.join("calls.tsv")).unwrap_or_default();
        text.lines().filter_map(Self::parse).collect()
    }

    fn parse(row: &str) -> Option<Self> {
        let [kind, started_at, ended, error, _] =
            row.split('\t').collect::<Vec<_>>().try_into().ok()?;
        let [started_at, ended] =
            [started_at, ended].map(|time| time.parse().map(Duration::from_micros).ok());
        Some(Self {
            watcher: kind.strip_prefix("watch").and_then(|number| number.parse().ok()),
            started_at: started_at?,
            latency: ended?.saturating_sub(started_at?),
            error: (!error.is_empty()).then(|| error.to_owned()),
        })
    }
}
