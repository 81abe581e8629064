//! Runs `script.txt` with one `etcdctl` and one server. The top of `script.txt` explains its
//! syntax.

use std::collections::BTreeMap;
use std::process::{Command, Output};

use integration::{Cluster, Etcdctl, Process, Server, Tools, WAIT_MAX, eventually};
use rustix::process::Signal;
use tempfile::TempDir;

/// The labels of values that differ between runs, and are therefore not compared.
const VOLATILE: [&str; 14] = [
    // Times.
    "took = ",
    "]. took ",
    "\"took\":\"",
    "remaining(",
    "\"ttl\":",
    // Lock and election keys, which end with a session's lease ID.
    "mutex/",
    "election/",
    // File sizes and memory usage.
    "\"dbSize\":",
    "\"dbSizeInUse\":",
    "\"totalSize\":",
    "memory used : ",
    // Raft indexes, because each server adds its own internal entries.
    "\"raftIndex\":",
    "\"raftAppliedIndex\":",
    // The patch release.
    "\"version\":\"3.7.",
];

/// A line of the script.
pub(super) struct ScriptStep {
    verb: &'static str,
    pub(super) command: &'static str,
    input: &'static str,
    expected: &'static str,
    ignored: &'static str,
}

impl ScriptStep {
    /// Parses a line. Returns `None` for comments, and for lines that are restricted to other tags.
    pub(super) fn parse(mut line: &'static str, tags: &[&str]) -> Option<Self> {
        if let Some((only, rest)) = line.strip_prefix('[').and_then(|line| line.split_once("] ")) {
            line = only.split(' ').any(|tag| tags.contains(&tag)).then_some(rest)?;
        }
        let [ignored, expected, input] = [" ~ ", " => ", " << "].map(|separator| {
            let (rest, end) = line.split_once(separator).unwrap_or((line, ""));
            line = rest;
            end
        });
        let (verb, command) = line.split_once(' ').unwrap_or((line, ""));
        (!matches!(verb, "" | "#")).then_some(Self { verb, command, input, expected, ignored })
    }

    pub(super) fn invokes(&self, leaf: &str) -> bool {
        format!("{} ", self.command).starts_with(&format!("{leaf} "))
    }
}

pub(super) struct ScriptSession<'a> {
    cluster: &'a mut Cluster,
    ctl: Etcdctl,
    variables: BTreeMap<String, String>,
    background: Vec<Process>,
}

impl<'a> ScriptSession<'a> {
    /// Runs all steps against `server`, and returns the normalized result of each.
    pub(super) fn run(
        cluster: &'a mut Cluster,
        server: &Server,
        release: &str,
        steps: &[ScriptStep],
    ) -> Vec<String> {
        let dir = TempDir::new_in(cluster.path()).expect("a temporary folder");
        let mut variables = BTreeMap::from([("$DIR".to_owned(), dir.path().display().to_string())]);
        for (position, member) in cluster.members.iter_mut().enumerate() {
            member.replace_binary(server);
            member.data_dir = dir.path().join(&member.name);
            variables.insert(format!("$URL{position}"), member.client_url.clone());
            variables.insert(format!("$PEER{position}"), member.peer_url.clone());
        }
        let flags = vec!["--dial-timeout=30s".to_owned()];
        let ctl = Etcdctl { flags, ..cluster.etcdctl(release) };
        let mut session = Self { cluster, ctl, variables, background: Vec::new() };
        let results = Vec::from_iter(steps.iter().map(|step| {
            let result = session.execute(step);
            session.normalize(step, &result)
        }));
        session.cluster.members.iter_mut().for_each(|member| member.kill());
        results
    }

    fn execute(&mut self, step: &ScriptStep) -> String {
        let command = self.expand(step.command);
        let arguments = Vec::from_iter(command.split(' ').map(|word| word.trim_matches('\'')));
        let position = || command.parse::<usize>().expect("the position of a member");
        match step.verb {
            "ok" | "fails" => return self.try_command(step, &arguments).expect(step.command),
            "retry" => {
                return eventually(WAIT_MAX, &command, || self.try_command(step, &arguments));
            }
            "await" => drop(eventually(WAIT_MAX, &command, || self.try_command(step, &arguments))),
            "storage-version" => {
                let newest = self.cluster.etcdctl("3.7").to(&self.ctl.endpoints);
                harness::until("the storage version", || {
                    newest.json(&["endpoint", "status"])[0]["Status"]["storageVersion"] == command
                });
            }
            "timed" => return self.run_check_perf(&arguments),
            "spawn" => self.background.push(self.ctl.spawn(&arguments)),
            "read" => {
                let process = self.background.last().expect("a command was spawned");
                process.wait_for_line(&command, WAIT_MAX).expect("the line is printed");
                return process.lines().join("\n");
            }
            "interrupt" => {
                let mut process = self.background.pop().expect("a command was spawned");
                process.signal(Signal::INT);
                return process.wait(WAIT_MAX).expect("the command ends").to_string();
            }
            "kill" => drop(self.background.pop().expect("a command was spawned")),
            "start" => {
                self.cluster.members[position()].start();
                let id = self.cluster.member_id(position());
                self.variables.insert(format!("$ID{command}"), format!("{id:x}"));
            }
            "use" => self.ctl.endpoints = vec![self.cluster.members[position()].client_url.clone()],
            verb => panic!("unknown verb {verb:?}"),
        }
        String::new()
    }

    /// Runs a command. Returns its exit status and output, as an error if the step expects
    /// something else.
    fn try_command(&mut self, step: &ScriptStep, arguments: &[&str]) -> Result<String, String> {
        let Output { status, stdout, stderr } = match arguments {
            ["etcdutl", arguments @ ..] => {
                let etcdutl = Tools::installed().etcdctl("3.7").with_file_name("etcdutl");
                Command::new(etcdutl).args(arguments).output().expect("etcdutl runs")
            }
            _ if step.input == "$LARGE" => self.ctl.output(arguments, &"x".repeat(1_200_000)),
            _ => self.ctl.output(arguments, &step.input.replace(';', "\n")),
        };
        let [out, err] = [&stdout, &stderr].map(|bytes| String::from_utf8_lossy(bytes));
        match Vec::from_iter(out.split_whitespace().take(3))[..] {
            ["lease", id, "granted"] => {
                let number = u64::from_str_radix(id, 16).expect("a lease's id is hexadecimal");
                self.variables.insert("$DECIMAL_LEASE".to_owned(), number.to_string());
                self.variables.insert("$LEASE".to_owned(), id.to_owned());
            }
            ["Member", id, "added"] => drop(self.variables.insert("$ID1".into(), id.into())),
            _ => {}
        }
        let result = format!("{status}\n{out}\nstderr:\n{err}");
        let is_expected = status.success() != (step.verb == "fails")
            && result.contains(&self.expand(step.expected));
        if is_expected { Ok(result) } else { Err(result) }
    }

    /// Runs `check perf`. Its verdict depends on the machine, so it is printed and not compared.
    fn run_check_perf(&self, arguments: &[&str]) -> String {
        let out = String::from_utf8_lossy(&self.ctl.output(arguments, "").stdout).into_owned();
        let lines = Vec::from_iter(out.lines().filter(|line| !is_noise(line)));
        let (rest, verdict) = lines.split_last_chunk::<4>().expect("a verdict has four lines");
        assert!(verdict[0].contains("Throughput"), "{out}");
        println!("{}: {verdict:?}", self.ctl.path.display());
        rest.join("\n")
    }

    fn expand(&self, text: &str) -> String {
        self.variables.iter().fold(text.to_owned(), |text, (name, it)| text.replace(name, it))
    }

    /// Removes the values that differ between two runs from a result.
    fn normalize(&self, step: &ScriptStep, result: &str) -> String {
        let mut text = result.to_owned();
        for (name, value) in &self.variables {
            text = text.replace(value, name);
        }
        // Some commands pad IDs with spaces.
        while text.contains("  $ID") {
            text = text.replace("  $ID", " $ID");
        }
        let is_value = |letter: char| letter.is_alphanumeric() || ".-".contains(letter);
        for label in VOLATILE.into_iter().chain(step.ignored.split_whitespace()) {
            let mut segments = Vec::from_iter(text.split(label));
            segments[1..]
                .iter_mut()
                .for_each(|segment| *segment = segment.trim_start_matches(is_value));
            text = segments.join(label);
        }
        let mut lines = Vec::from_iter(text.lines().filter(|line| !is_noise(line)));
        if step.ignored == "order" {
            lines = lines.iter().flat_map(|line| line.split([',', '"'])).collect();
            lines.sort_unstable();
        }
        lines.join("\n")
    }
}

/// Whether a line is a log message of `etcdctl`, or a progress bar.
fn is_noise(line: &str) -> bool {
    line.starts_with("{\"level\":")
        || line.contains("\tinfo\t")
        || (line.contains(" / ") && line.contains('%'))
}
