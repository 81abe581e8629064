//! Times shell commands that use the `etcdctl` and `etcdutl` belonging to one server.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Instant;

use integration::{Cluster, succeed};

use crate::contender::{Contender, leader_first, pids};
use crate::metric::{Goal, Metric};
use crate::runner::Runner;
use crate::threads::ThreadUsage;
use crate::wire::BenchError;

/// Runs commands with `sh` in a cluster's directory. `etcdctl` connects to the leader.
pub(crate) struct Shell {
    directory: PathBuf,
    environment: BTreeMap<&'static str, String>,
    /// The members whose CPU time is reported.
    pub(crate) pids: Vec<u32>,
    pub(crate) goal: Goal,
}

impl Shell {
    pub(crate) fn new(contender: &Contender, cluster: &mut Cluster) -> Result<Self, BenchError> {
        let tools = contender.tool("etcdctl").canonicalize()?.with_file_name("");
        let environment = BTreeMap::from([
            ("PATH", format!("{}:/usr/bin:/bin", tools.display())),
            ("ETCDCTL_ENDPOINTS", leader_first(cluster).swap_remove(0)),
            ("ETCDCTL_COMMAND_TIMEOUT", "10m".to_owned()),
        ]);
        let directory = cluster.path().to_owned();
        Ok(Self { directory, environment, pids: pids(cluster), goal: Goal::Cost })
    }

    /// Sets an environment variable for later commands.
    pub(crate) fn set_env(&mut self, name: &'static str, value: impl ToString) {
        self.environment.insert(name, value.to_string());
    }

    /// Runs a command without measuring it, and returns its output.
    pub(crate) fn output(&self, line: &str) -> String {
        succeed(&mut self.command(line)).trim().to_owned()
    }

    /// Measures each line of a script, and adds it to the report.
    pub(crate) fn time(&self, runner: &mut Runner, script: &str) {
        for line in script.lines().map(str::trim) {
            self.time_as(runner, &format!("`{line}`"), line);
        }
    }

    /// Measures one command, and reports it under `name`.
    pub(crate) fn time_as(&self, runner: &mut Runner, name: &str, line: &str) {
        self.measure(runner, name, || {
            let output = self.command(line).stdout(Stdio::null()).output()?;
            let error = || BenchError(String::from_utf8_lossy(&output.stderr).into_owned());
            output.status.success().then_some(()).ok_or_else(error)
        });
    }

    /// Measures a command that does not exit by itself, until it has printed `lines` lines.
    pub(crate) fn time_until(&self, runner: &mut Runner, line: &str, lines: usize) {
        self.measure(runner, &format!("`{line}`"), || {
            let mut child = self.command(&format!("exec {line}")).stdout(Stdio::piped()).spawn()?;
            let mut output = BufReader::new(child.stdout.take().expect("it is piped")).split(b'\n');
            let last = output.nth(lines - 1);
            child.kill()?;
            child.wait()?;
            last.transpose()?.map(drop).ok_or_else(|| BenchError("it has exited early".to_owned()))
        });
    }

    /// Runs `work`, and reports its duration and the members' CPU time during it.
    pub(crate) fn measure(
        &self,
        runner: &mut Runner,
        name: &str,
        work: impl FnOnce() -> Result<(), BenchError>,
    ) {
        runner.run_step(name, |runner| {
            // Dirty pages from earlier commands would delay this command's fsync calls.
            rustix::fs::sync();
            let usage = (!self.pids.is_empty()).then(|| ThreadUsage::start(&self.pids));
            let began = Instant::now();
            work()?;
            runner.add(name, &[Metric("ms", began.elapsed().as_secs_f64() * 1e3, self.goal)]);
            if let Some(usage) = usage {
                runner.add(name, &[Metric("server CPU ms", usage?.cpu_ms()?, self.goal)]);
            }
            Ok(())
        });
    }

    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", line]).env_clear().envs(&self.environment);
        command.current_dir(&self.directory).stdin(Stdio::null());
        command
    }
}
