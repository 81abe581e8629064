//! Clients on etcd's own library. `integration/clients/nemesis/main.go` lists their flags and
//! commands.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use harness::{Process, WAIT_MAX, installed};

/// The program with the clients. Dropping it kills the program.
#[derive(Debug)]
pub struct GoClients {
    process: Process,
    response_count: usize,
}

/// A call, a write's arrival at a watcher, or the error of a watcher.
#[derive(Clone, Debug)]
pub struct GoCall {
    /// The number of the watcher; `None` for a call.
    pub watcher: Option<usize>,
    /// When the call began, since 1970.
    pub started_at: Duration,
    /// The time from then until the answer, the event or the error.
    pub latency: Duration,
    /// The error, in quotes.
    pub error: Option<String>,
}

impl GoClients {
    /// Starts the program, which records its calls in this folder. The command `begin` starts them.
    pub fn spawn(dir: &Path, flags: &[String]) -> Self {
        let mut command = Command::new(installed("bin/client-nemesis"));
        command.arg("--folder").arg(dir).args(flags);
        let process = Process::spawn(&mut command, Some(&dir.join("clients.log")));
        Self { process, response_count: 0 }
    }

    /// Sends a command, and waits for its result.
    ///
    /// # Errors
    ///
    /// If the command fails, or the clients have seen a violation of a guarantee.
    pub fn run_command(&mut self, command: &str) -> Result<String, String> {
        self.process.write_line(command);
        // A command has several waits, each with its own bound.
        let response = self.process.lines_from(self.response_count, 5 * WAIT_MAX).join("\n");
        self.response_count += 1;
        let result = response.strip_prefix("ok").map(|result| result.trim().to_owned());
        result.ok_or_else(|| format!("{command}: {response}"))
    }
}

impl GoCall {
    /// The complete rows that [`GoClients`] has written to this folder so far.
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
