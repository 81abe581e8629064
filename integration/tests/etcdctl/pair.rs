//! Runs a command with our `etcdctl` and with etcd's, each on a member of its own, and compares the
//! results.

use std::path::PathBuf;
use std::process::Command;

use harness::Process;
use prost::Message;
use proto::etcdserverpb::MemberListResponse;

use crate::program::{Member, Outcome, PATIENT, our_etcdctl, run};

/// The texts before and after a measurement: remaining seconds, durations and memory.
const MEASURED: [(&str, &str); 6] = [
    ("memory used : ", " MB."),
    ("remaining(", "s)"),
    ("\"ttl\":", ","),
    ("took = ", "\n"),
    ("]. took ", "\n"),
    ("\"took\":\"", "\""),
];

/// Texts of one release, and the texts that the other release prints in their place.
const RELEASES: [(&str, &str); 4] = [
    ("\"Revision\" : 0\n", ""),
    ("clientURLs", "clientURLS"),
    ("Lease\" : 0000000000000000", "Lease\" : 0"),
    (",\"CancelReason\":\"\"", ""),
];

/// The start of the usage text of 3.5, which it prints to standard output.
const USAGE_OF_3_5: &str = "NAME:\n";

/// One of the two programs, and its member.
pub(crate) struct Side {
    pub(crate) program: PathBuf,
    pub(crate) member: Member,
    /// Values that differ between the sides, and the names that replace them. The longest values
    /// come first, because a shorter one may occur inside them.
    names: Vec<(String, &'static str)>,
    lease: String,
}

impl Side {
    fn new(program: PathBuf) -> Self {
        let member = Member::start();
        let mut side = Self { program, names: Vec::new(), lease: String::new(), member };
        let list = run(side.command(&["member", "list", "-w", "protobuf"]), "");
        let list =
            MemberListResponse::decode(&list.out[..]).expect("the output is the encoded message");
        let header = list.header.expect("members answer with a header");
        let peer = list.members[0].peer_urls[0].clone();
        side.names = vec![
            (peer, "PEER"),
            (side.member.endpoint.clone(), "ENDPOINT"),
            (header.cluster_id.to_string(), "CLUSTER"),
            (header.member_id.to_string(), "MEMBER"),
            (format!("{:x}", header.cluster_id), "CLUSTER"),
            (format!("{:x}", header.member_id), "MEMBER"),
        ];
        side
    }

    /// A call of the program. The names `LEASE`, `MEMBER` and `ENDPOINT` in the arguments are
    /// replaced by the values of this side.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.arg("--endpoints").arg(&self.member.endpoint).args(PATIENT);
        let member = self.names.iter().rev().find(|(_, name)| *name == "MEMBER");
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

    /// Replaces everything that differs between the sides in a printed text by names.
    pub(crate) fn normal(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (value, name) in &self.names {
            text = text.replace(value, name);
        }
        for (of_one, of_other) in RELEASES {
            text = text.replace(of_one, of_other);
        }
        for (before, after) in MEASURED {
            text = blanked(&text, before, after);
        }
        text
    }

    /// Remembers the lease that was granted as `LEASE`.
    fn learn_lease(&mut self, granted: &str) {
        let id = granted.split_whitespace().nth(1).expect("the output names the lease");
        let number = i64::from_str_radix(id, 16).expect("the id is hexadecimal");
        self.lease = id.to_owned();
        self.names.retain(|(_, name)| *name != "LEASE");
        self.names.push((id.to_owned(), "LEASE"));
        self.names.push((number.to_string(), "LEASE"));
    }
}

/// Removes the text between `before` and `after`, wherever they occur.
fn blanked(text: &str, before: &str, after: &str) -> String {
    let mut pieces = text.split(before);
    let mut blanked = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let end = piece.find(after).unwrap_or_default();
        blanked.push_str(before);
        blanked.push_str(&piece[end..]);
    }
    blanked
}

/// Our `etcdctl` and etcd's.
pub(crate) struct Pair {
    pub(crate) ours: Side,
    pub(crate) genuine: Side,
}

impl Pair {
    pub(crate) fn start() -> Self {
        Self {
            ours: Side::new(our_etcdctl()),
            genuine: Side::new(harness::installed("etcd-3.5.1/bin/etcdctl")),
        }
    }

    /// Checks that both programs print the same output and the same errors, and exit with the same
    /// code. Returns the output.
    #[track_caller]
    pub(crate) fn same(&self, arguments: &[&str]) -> String {
        self.same_with_input(arguments, "")
    }

    /// As [`Self::same`], for several commands in their order.
    #[track_caller]
    pub(crate) fn same_for_each(&self, commands: &[&[&str]]) {
        for arguments in commands {
            self.same(arguments);
        }
    }

    /// As [`Self::same`], in all formats that are the same in both releases.
    #[track_caller]
    pub(crate) fn same_in_all_formats(&self, arguments: &[&str]) {
        for format in ["simple", "json", "fields"] {
            self.same(&[arguments, &["-w", format]].concat());
            self.same(&[arguments, &["--hex", "--write-out", format]].concat());
        }
    }

    #[track_caller]
    pub(crate) fn same_with_input(&self, arguments: &[&str], input: &str) -> String {
        let [ours, genuine] = self.outcomes(arguments, input);
        assert_eq!(ours, genuine, "etcdctl {} (left: ours)", arguments.join(" "));
        ours.1
    }

    /// The exit code, the output and the errors of our program and of etcd's.
    pub(crate) fn outcomes(
        &self,
        arguments: &[&str],
        input: &str,
    ) -> [(Option<i32>, String, Vec<String>); 2] {
        [&self.ours, &self.genuine].map(|side| {
            let outcome = side.run(arguments, input);
            let mut out = side.normal(&String::from_utf8_lossy(&outcome.out));
            if out.starts_with(USAGE_OF_3_5) {
                out.clear();
            }
            (outcome.code, out, complaints(&side.normal(&outcome.err)))
        })
    }

    /// Grants a lease on both sides. Later commands refer to it as `LEASE`.
    pub(crate) fn grant(&mut self, ttl: &str) {
        for side in [&mut self.ours, &mut self.genuine] {
            let outcome = side.run(&["lease", "grant", ttl], "");
            let granted = String::from_utf8_lossy(&outcome.out).into_owned();
            side.learn_lease(&granted);
            let normal = format!("lease LEASE granted with TTL({ttl}s)\n");
            assert_eq!(side.normal(&granted), normal);
        }
    }

    /// Starts a command that does not exit by itself, such as a watch, on both sides.
    pub(crate) fn start_both(&self, arguments: &[&str]) -> [Process; 2] {
        [&self.ours, &self.genuine].map(|side| side.spawn(arguments))
    }

    /// Checks that the next lines of two running commands are the same, and returns them.
    #[track_caller]
    pub(crate) fn same_lines(&self, running: &[Process; 2], count: usize) -> String {
        let [ours, genuine] = running;
        let [ours, genuine] =
            [ours, genuine].map(|running| running.next_lines(count).join("\n") + "\n");
        let ours = self.ours.normal(&ours);
        assert_eq!(ours, self.genuine.normal(&genuine), "(left: ours)");
        ours
    }
}

/// The error messages on standard error. Log lines and usage texts are left out, and so are
/// repeated messages, because 3.5 prints some of them twice.
fn complaints(err: &str) -> Vec<String> {
    let said = err.lines().filter(|line| line.starts_with("Error: "));
    let mut complaints: Vec<String> = said.map(str::to_owned).collect();
    complaints.dedup();
    complaints
}
