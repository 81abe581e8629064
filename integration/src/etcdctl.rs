//! Runs `etcdctl` commands, each in its own process.

use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use harness::{Process, WAIT_MAX, eventually};
use serde_json::Value;

/// An `etcdctl` binary and the members that it connects to.
#[derive(Clone, Debug)]
pub struct Etcdctl {
    /// The path of the binary.
    pub path: PathBuf,
    /// The client URLs for `--endpoints`.
    pub endpoints: Vec<String>,
    /// Additional flags, such as `--cert`.
    pub flags: Vec<String>,
}

impl Etcdctl {
    /// Returns a copy that connects to other endpoints.
    pub fn to(&self, endpoints: &[String]) -> Self {
        Self { endpoints: endpoints.to_vec(), ..self.clone() }
    }

    /// Raises the timeout, for commands that wait for background work, such as `defrag`. Their
    /// duration grows with the machine's load, so the timeout only serves to fail a test that
    /// hangs.
    pub fn with_long_timeout(mut self) -> Self {
        self.flags.push("--command-timeout=10m".to_owned());
        self
    }

    /// Removes the member with this hexadecimal ID, retrying until the cluster accepts the change.
    pub fn remove_member(&self, id: &str) {
        let mut may_have_succeeded = false;
        eventually(WAIT_MAX, "member remove", || match self.try_run(&["member", "remove", id]) {
            // An attempt that has timed out may have been executed.
            Err(error) if !(may_have_succeeded && error.contains("member not found")) => {
                may_have_succeeded |= !error.contains("member not found");
                Err(error)
            }
            _ => Ok(()),
        });
    }

    /// Retries a membership change until it is rejected with `reason`. Shortly after an election or
    /// another change, the cluster rejects it as unhealthy instead, or Raft drops it without a
    /// response.
    ///
    /// # Panics
    ///
    /// Panics if the change succeeds, or is rejected for another reason.
    #[track_caller]
    pub fn wait_for_rejection(&self, arguments: &[&str], reason: &str) {
        eventually(WAIT_MAX, reason, || {
            let error = self.try_run(arguments).expect_err(reason);
            let expected = [reason, "unhealthy cluster", "deadline exceeded", "request timed out"];
            assert!(expected.iter().any(|text| error.contains(text)), "{arguments:?}: {error}");
            if error.contains(reason) { Ok(()) } else { Err(error) }
        });
    }

    /// Runs a command that must succeed. Returns its output.
    ///
    /// # Panics
    ///
    /// Panics if the command fails.
    #[track_caller]
    pub fn run(&self, arguments: &[&str]) -> String {
        self.run_with_input(arguments, "")
    }

    /// Runs a command that must succeed, with `input` on its standard input. Returns its output.
    ///
    /// # Panics
    ///
    /// Panics if the command fails.
    #[track_caller]
    pub fn run_with_input(&self, arguments: &[&str], input: &str) -> String {
        match self.try_run_with_input(arguments, input) {
            Ok(output) => output,
            Err(error) => panic!("etcdctl {arguments:?}: {error}"),
        }
    }

    /// Runs a command that may fail. Returns its output.
    ///
    /// # Errors
    ///
    /// Returns the exit status and the standard error text if the exit code is not 0.
    pub fn try_run(&self, arguments: &[&str]) -> Result<String, String> {
        self.try_run_with_input(arguments, "")
    }

    /// Runs a command that may fail, with `input` on its standard input. Returns its output.
    ///
    /// # Errors
    ///
    /// Fails in the same way as [`Etcdctl::try_run`].
    pub fn try_run_with_input(&self, arguments: &[&str], input: &str) -> Result<String, String> {
        let output = self.output(arguments, input);
        if output.status.success() {
            Ok(String::from_utf8_lossy(&output.stdout).into_owned())
        } else {
            Err(format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr)))
        }
    }

    /// Runs a command with `input` on its standard input. Returns its exit status, standard output
    /// and standard error.
    pub fn output(&self, arguments: &[&str], input: &str) -> Output {
        // No timeout is needed here, because `--command-timeout` limits the command.
        harness::output(&mut self.command(arguments), input, Duration::MAX)
    }

    /// Runs a command that must succeed. Returns the JSON that it prints.
    ///
    /// # Panics
    ///
    /// Panics if the command fails, or if its output is not JSON.
    #[track_caller]
    pub fn json(&self, arguments: &[&str]) -> Value {
        let output = self.run(&[&["--write-out=json"], arguments].concat());
        serde_json::from_str(&output)
            .unwrap_or_else(|error| panic!("etcdctl {arguments:?} printed {output:?}: {error}"))
    }

    /// Waits until the members have applied the same revision, and checks that their data is equal.
    ///
    /// # Panics
    ///
    /// Panics if their revisions do not converge before the timeout, or if their hashes differ.
    pub fn check_same_data(&self) {
        let revision = eventually(WAIT_MAX, "the same revision on all members", || {
            let revisions = self.revisions()?;
            let same = revisions.iter().all(|revision| *revision == revisions[0]);
            if same { Ok(revisions[0]) } else { Err(format!("revisions {revisions:?}")) }
        });
        self.check_same_hash(revision);
    }

    /// Checks that the data of the members is equal up to the newest revision that all of them have
    /// applied. Clients may write meanwhile.
    ///
    /// # Panics
    ///
    /// Panics if their hashes differ.
    pub fn check_same_data_so_far(&self) {
        let revisions = eventually(WAIT_MAX, "the revisions of all members", || self.revisions());
        self.check_same_hash(revisions.into_iter().min().expect("there is at least one endpoint"));
    }

    /// Returns the current revision of each member.
    fn revisions(&self) -> Result<Vec<i64>, String> {
        let output = self.try_run(&["--write-out=json", "endpoint", "status"])?;
        let output: Value = serde_json::from_str(&output).map_err(|error| error.to_string())?;
        let statuses = output.as_array().ok_or("endpoint status printed no list")?.iter();
        let revisions = statuses.map(|one| one["Status"]["header"]["revision"].as_i64());
        let revisions = revisions.collect::<Option<Vec<_>>>();
        let revisions = revisions.filter(|known| known.len() == self.endpoints.len());
        revisions.ok_or_else(|| format!("endpoint status printed {output}"))
    }

    /// Checks that all members have the same hash at a revision.
    fn check_same_hash(&self, revision: i64) {
        let revision = format!("--rev={revision}");
        let responses = self.json(&["endpoint", "hashkv", &revision]);
        let responses = responses.as_array().expect("hashkv prints a list");
        let hash = |at: usize| {
            let response = &responses[at]["HashKV"];
            (response["hash"].clone(), response["compact_revision"].clone())
        };
        assert!(responses.len() == self.endpoints.len() && hash(0).0.is_u64(), "{responses:?}");
        for at in 1..responses.len() {
            assert_eq!(hash(at), hash(0), "members differ at {revision}: {responses:?}");
        }
    }

    /// Starts a command that does not exit by itself, such as a watch.
    pub fn spawn(&self, arguments: &[&str]) -> Process {
        Process::spawn(&mut self.command(arguments), None)
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.path);
        let mut words = self.flags.iter().map(String::as_str).chain(arguments.iter().copied());
        if words.any(|word| word.starts_with("--user")) {
            // The dial timeout includes the password check, and its default is only 2 s.
            command.arg("--dial-timeout=30s");
        }
        command
            .env("ETCDCTL_API", "3")
            .arg(format!("--endpoints={}", self.endpoints.join(",")))
            .arg("--command-timeout=15s")
            .args(&self.flags)
            .args(arguments);
        command
    }
}
