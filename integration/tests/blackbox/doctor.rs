//! Tests `etcdctl doctor`. The submodules cause each finding in a running cluster, and check that a
//! healthy cluster has none.

mod advice;
mod data;
mod healthy;
mod journal;
pub(crate) mod members;
pub(crate) mod piloted;
mod scaled;

use std::process::Command;

use harness::output;
use integration::{Cluster, Etcdctl, Member, Server, WAIT_MAX, eventually};
use serde_json::Value;

/// A minimal interval between the two samples that `doctor` takes. A later flag overrides it.
const INTERVAL: &str = "--interval=100ms";

/// The output of `etcdctl doctor -w json`.
#[derive(Debug)]
pub(crate) struct Report(Value);

impl Report {
    /// Runs `etcdctl doctor`. Checks its exit code, and that each finding has evidence and a
    /// suggested command.
    pub(crate) fn run(etcdctl: &Etcdctl, flags: &[&str]) -> Result<Self, String> {
        let output =
            etcdctl.output(&[&["doctor", "--write-out=json", INTERVAL], flags].concat(), "");
        let Some(code @ (0 | 1)) = output.status.code() else { return Err(format!("{output:?}")) };
        let json = serde_json::from_slice(&output.stdout);
        let report = Self(json.unwrap_or_else(|error| panic!("{error}: {output:?}")));
        for finding in report.findings() {
            let texts = [&finding["summary"], &finding["evidence"][0], &finding["command"]];
            let is_text = |text: &&Value| text.as_str().is_some_and(|text| !text.is_empty());
            assert!(texts.iter().all(is_text), "{finding:#}");
        }
        let needs_action = report.findings().iter().any(|finding| finding["severity"] != "info");
        assert_eq!(code == 1, needs_action, "{:#}", report.0);
        assert_eq!(report.0["actionNeeded"], needs_action, "{:#}", report.0);
        Ok(report)
    }

    /// Reruns `etcdctl doctor` until the findings match all patterns. A pattern is a finding ID,
    /// followed by members that the finding must name. If a pattern starts with `!`, no finding may
    /// match it.
    #[track_caller]
    pub(crate) fn wait_for(etcdctl: &Etcdctl, flags: &[&str], patterns: &[&str]) -> Self {
        eventually(WAIT_MAX, &patterns.join(", "), || {
            let report = Self::run(etcdctl, flags)?;
            let holds = |pattern: &str| match pattern.strip_prefix('!') {
                Some(pattern) => report.find(pattern).is_none(),
                None => report.find(pattern).is_some(),
            };
            match patterns.iter().find(|pattern| !holds(pattern)) {
                Some(pattern) => Err(format!("{pattern:?} does not match {:#}", report.0)),
                None => Ok(report),
            }
        })
    }

    fn findings(&self) -> &[Value] {
        self.0["findings"].as_array().expect("the findings are a list")
    }

    fn find(&self, pattern: &str) -> Option<&Value> {
        let (id, members) = pattern.split_once(' ').unwrap_or((pattern, ""));
        self.findings().iter().find(|finding| {
            let named = finding["members"].as_array().expect("the members are a list");
            let is_named = |member: &str| named.iter().any(|name| name == member);
            finding["id"] == id && members.split_whitespace().all(is_named)
        })
    }

    #[track_caller]
    fn finding(&self, pattern: &str) -> &Value {
        self.find(pattern).unwrap_or_else(|| panic!("no {pattern} in {:#}", self.0))
    }

    /// Checks that the summary or evidence of a finding contains `text`.
    #[track_caller]
    pub(crate) fn check_mentions(&self, pattern: &str, text: &str) {
        let finding = self.finding(pattern);
        let reported = format!("{} {}", finding["summary"], finding["evidence"]);
        assert!(reported.contains(text), "no {text:?} in {finding:#}");
    }

    /// Returns the commands that a finding suggests: its `command` field, and then those quoted in
    /// backticks in its advice.
    #[track_caller]
    fn commands(&self, pattern: &str) -> Vec<&str> {
        let text = |field: &str| self.finding(pattern)[field].as_str().expect("it is a text");
        [text("command")].into_iter().chain(commands_in(text("advice"))).collect()
    }

    /// Returns the finding's first command that contains `text`, with its placeholders filled in.
    #[track_caller]
    pub(crate) fn command(
        &self,
        pattern: &str,
        text: &str,
        placeholders: &[(&str, &str)],
    ) -> String {
        let command = self.commands(pattern).into_iter().find(|command| command.contains(text));
        let command = command.unwrap_or_else(|| panic!("no {text} in {:#}", self.finding(pattern)));
        placeholders.iter().fold(command.to_owned(), |line, (name, word)| line.replace(name, word))
    }

    /// Runs the finding's first command that contains `text` in a shell, and returns its output.
    #[track_caller]
    pub(crate) fn follow(&self, pattern: &str, text: &str) -> String {
        run_in_shell(&self.command(pattern, text, &[]))
    }

    /// Restarts the running members, one at a time, with the flags from the finding's command that
    /// contains `text`.
    #[track_caller]
    fn restart_all(&self, pattern: &str, text: &str, cluster: &mut Cluster) {
        for position in cluster.running() {
            restart(&mut cluster.members[position], &self.command(pattern, text, &[]));
        }
    }
}

/// Restarts a member with the flags from a suggested command of the form `etcdd ... FLAGS`.
fn restart(member: &mut Member, command: &str) {
    let flags = command.strip_prefix("etcdd ... ").unwrap_or_else(|| panic!("{command}"));
    flags.split(' ').for_each(|flag| member.add_flag(flag.to_owned()));
    member.restart();
}

/// Runs each `&&`-separated command in `line`, and retries it until it succeeds. Returns the output
/// of the last one.
#[track_caller]
pub(crate) fn run_in_shell(line: &str) -> String {
    // The input for a password prompt and its confirmation.
    const TYPED: &str = "root\nroot\n";
    line.split(" && ").fold(String::new(), |_, call| {
        eventually(WAIT_MAX, call, || {
            let output = output(&mut shell(call), TYPED, WAIT_MAX);
            let printed = String::from_utf8_lossy(&output.stdout).into_owned();
            if output.status.success() { Ok(printed) } else { Err(format!("{output:?}")) }
        })
    })
}

/// Returns the commands that are quoted in backticks in `text`.
pub(crate) fn commands_in(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// Builds a command that runs `line` in Bash, with our `etcdctl` in `PATH`.
pub(crate) fn shell(line: &str) -> Command {
    let binary = Server::under_test().sibling("etcdctl");
    let directory = binary.parent().expect("a program is in a folder").display();
    let mut command = Command::new("bash");
    command.args(["-c", line]).env("PATH", format!("{directory}:/usr/bin:/bin"));
    command
}
