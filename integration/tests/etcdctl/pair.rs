//! Runs a command with our `etcdctl` and with etcd's, each against its own member, and compares the
//! results.

use std::path::PathBuf;
use std::process::Command;

use harness::Process;
use prost::Message;
use proto::etcdserverpb::MemberListResponse;

use crate::process::{LONG_TIMEOUTS, Member, Outcome, our_etcdctl, run};

/// The text before and after each measured value, such as a remaining TTL, a duration or a memory
/// size. These values are removed before the comparison.
const MEASUREMENT_DELIMITERS: [(&str, &str); 6] = [
    ("memory used : ", " MB."),
    ("remaining(", "s)"),
    ("\"ttl\":", ","),
    ("took = ", "\n"),
    ("]. took ", "\n"),
    ("\"took\":\"", "\""),
];

/// Output that differs between `etcdctl` 3.5 and 3.7. The first text is replaced with the second.
const RELEASE_DIFFERENCES: [(&str, &str); 4] = [
    ("\"Revision\" : 0\n", ""),
    ("clientURLs", "clientURLS"),
    ("Lease\" : 0000000000000000", "Lease\" : 0"),
    (",\"CancelReason\":\"\"", ""),
];

/// The start of the usage text that `etcdctl` 3.5 prints to standard output.
const USAGE_OF_3_5: &str = "NAME:\n";

/// One side of the comparison: an `etcdctl` binary and the member that it talks to.
pub(crate) struct ComparisonSide {
    pub(crate) binary: PathBuf,
    pub(crate) member: Member,
    /// Values that differ between the sides, and the placeholders that replace them. The longest
    /// values come first, because a shorter one may occur inside them.
    placeholders: Vec<(String, &'static str)>,
    lease: String,
}

impl ComparisonSide {
    fn new(binary: PathBuf) -> Self {
        let member = Member::start();
        let mut side = Self { binary, placeholders: Vec::new(), lease: String::new(), member };
        let list = run(side.command(&["member", "list", "-w", "protobuf"]), "");
        let list =
            MemberListResponse::decode(&list.out[..]).expect("the output is the encoded message");
        let header = list.header.expect("members answer with a header");
        let peer = list.members[0].peer_urls[0].clone();
        side.placeholders = vec![
            (peer, "PEER"),
            (side.member.endpoint.clone(), "ENDPOINT"),
            (header.cluster_id.to_string(), "CLUSTER"),
            (header.member_id.to_string(), "MEMBER"),
            (format!("{:x}", header.cluster_id), "CLUSTER"),
            (format!("{:x}", header.member_id), "MEMBER"),
        ];
        side
    }

    /// Builds an `etcdctl` command. The placeholders `LEASE`, `MEMBER` and `ENDPOINT` in the
    /// arguments are replaced with this side's values.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command.arg("--endpoints").arg(&self.member.endpoint).args(LONG_TIMEOUTS);
        let member = self.placeholders.iter().rev().find(|(_, name)| *name == "MEMBER");
        let member = member.map_or("", |(id, _)| id);
        command.args(arguments.iter().map(|argument| {
            argument
                .replace("LEASE", &self.lease)
                .replace("MEMBER", member)
                .replace("ENDPOINT", &self.member.endpoint)
        }));
        command
    }

    pub(crate) fn run(&self, arguments: &[&str], input: &str) -> Outcome {
        run(self.command(arguments), input)
    }

    /// Starts a command that does not exit by itself.
    pub(crate) fn spawn(&self, arguments: &[&str]) -> Process {
        Process::spawn_without_stderr(self.command(arguments))
    }

    /// Replaces everything in the output that differs between the sides with placeholders.
    pub(crate) fn normalize(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (value, name) in &self.placeholders {
            text = text.replace(value, name);
        }
        for (from, to) in RELEASE_DIFFERENCES {
            text = text.replace(from, to);
        }
        for (before, after) in MEASUREMENT_DELIMITERS {
            text = remove_between(&text, before, after);
        }
        text
    }

    /// Records the lease ID from the output of `lease grant` as the value of `LEASE`.
    fn record_lease(&mut self, granted: &str) {
        let id = granted.split_whitespace().nth(1).expect("the output names the lease");
        let number = i64::from_str_radix(id, 16).expect("the id is hexadecimal");
        self.lease = id.to_owned();
        self.placeholders.retain(|(_, name)| *name != "LEASE");
        self.placeholders.push((id.to_owned(), "LEASE"));
        self.placeholders.push((number.to_string(), "LEASE"));
    }
}

/// Removes the text between `before` and `after`, wherever they occur.
fn remove_between(text: &str, before: &str, after: &str) -> String {
    let mut segments = text.split(before);
    let mut result = segments.next().unwrap_or_default().to_owned();
    for segment in segments {
        let end = segment.find(after).unwrap_or_default();
        result.push_str(before);
        result.push_str(&segment[end..]);
    }
    result
}

/// Our `etcdctl` and etcd's, each with its own member.
pub(crate) struct EtcdctlPair {
    pub(crate) ours: ComparisonSide,
    pub(crate) theirs: ComparisonSide,
}

impl EtcdctlPair {
    pub(crate) fn start() -> Self {
        Self {
            ours: ComparisonSide::new(our_etcdctl()),
            theirs: ComparisonSide::new(harness::installed("etcd-3.5.1/bin/etcdctl")),
        }
    }

    /// Asserts that both binaries print the same output and the same errors, and exit with the same
    /// code. Returns the output.
    #[track_caller]
    pub(crate) fn assert_same(&self, arguments: &[&str]) -> String {
        self.assert_same_with_input(arguments, "")
    }

    /// Like [`Self::assert_same`], for several commands in order.
    #[track_caller]
    pub(crate) fn assert_same_for_each(&self, commands: &[&[&str]]) {
        for arguments in commands {
            self.assert_same(arguments);
        }
    }

    /// Like [`Self::assert_same`], in each output format that both releases print alike.
    #[track_caller]
    pub(crate) fn assert_same_in_all_formats(&self, arguments: &[&str]) {
        for format in ["simple", "json", "fields"] {
            self.assert_same(&[arguments, &["-w", format]].concat());
            self.assert_same(&[arguments, &["--hex", "--write-out", format]].concat());
        }
    }

    #[track_caller]
    pub(crate) fn assert_same_with_input(&self, arguments: &[&str], input: &str) -> String {
        let [ours, theirs] = self.outcomes(arguments, input);
        assert_eq!(ours, theirs, "etcdctl {} (left: ours)", arguments.join(" "));
        ours.1
    }

    /// Runs a command on both sides, ours first. Returns the exit code, the normalized output and
    /// the error messages of each.
    pub(crate) fn outcomes(
        &self,
        arguments: &[&str],
        input: &str,
    ) -> [(Option<i32>, String, Vec<String>); 2] {
        [&self.ours, &self.theirs].map(|side| {
            let outcome = side.run(arguments, input);
            let mut out = side.normalize(&String::from_utf8_lossy(&outcome.out));
            if out.starts_with(USAGE_OF_3_5) {
                out.clear();
            }
            (outcome.code, out, error_messages(&side.normalize(&outcome.err)))
        })
    }

    /// Grants a lease on both sides. Later commands refer to it as `LEASE`.
    pub(crate) fn grant(&mut self, ttl: &str) {
        for side in [&mut self.ours, &mut self.theirs] {
            let outcome = side.run(&["lease", "grant", ttl], "");
            let granted = String::from_utf8_lossy(&outcome.out).into_owned();
            side.record_lease(&granted);
            let expected = format!("lease LEASE granted with TTL({ttl}s)\n");
            assert_eq!(side.normalize(&granted), expected);
        }
    }

    /// Starts a command that does not exit by itself, such as a watch, on both sides.
    pub(crate) fn start_both(&self, arguments: &[&str]) -> [Process; 2] {
        [&self.ours, &self.theirs].map(|side| side.spawn(arguments))
    }

    /// Asserts that the next lines of two running commands are the same, and returns them.
    #[track_caller]
    pub(crate) fn assert_same_lines(&self, running: &[Process; 2], count: usize) -> String {
        let [ours, theirs] = running;
        let [ours, theirs] =
            [ours, theirs].map(|running| running.next_lines(count).join("\n") + "\n");
        let ours = self.ours.normalize(&ours);
        assert_eq!(ours, self.theirs.normalize(&theirs), "(left: ours)");
        ours
    }
}

/// Extracts the error messages from standard error. Log lines and usage texts are left out, and so
/// are repeated messages, because 3.5 prints some of them twice.
fn error_messages(err: &str) -> Vec<String> {
    let lines = err.lines().filter(|line| line.starts_with("Error: "));
    let mut messages: Vec<String> = lines.map(str::to_owned).collect();
    messages.dedup();
    messages
}
