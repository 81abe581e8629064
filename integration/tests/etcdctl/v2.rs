//! Compares our `etcdctl` with that of etcd 3.4.23, both with `ETCDCTL_API=2`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::{MemberSetup, Process, WAIT_MAX, eventually, free_address, installed, output};
use tls::authority::{Authority, Subject};

use crate::process::{etcdd, our_etcdctl};

const UPSTREAM_ETCDCTL: &str = "etcd-3.4.23/bin/etcdctl";
const UPSTREAM_ETCD: &str = "etcd-3.4.23/bin/etcd";

/// Returns the servers against which our `etcdctl` must print what etcd's prints against etcd.
fn servers() -> Vec<PathBuf> {
    vec![installed(UPSTREAM_ETCD), etcdd()]
}

/// One command per line. The word after ` < ` is standard input, and `''` is an empty argument.
/// `MEMBER`, `PEER` and `ENDPOINT` are placeholders for the server's values. The first write has
/// index 4.
const SCRIPT: &str = "\
set /a one
set /a two --ttl 1000
-o json set --ttl=1000 /a <&>
-o extended set /a three
set /a four --swap-with-value wrong
set /a four --swap-with-index 1
set /a four --swap-with-index -1
set /a --swap-with-value three four
set /minus -5
set -- /minus --ttl
set /empty ''
set /input < piped
set /ü+%?#/x a+b&c=%41
set /a
set
set / x
get a
get -q //x/../a
get /ü+%?#/x
get /missing
get /
-o json get /missing
-o extended get /a
-o other set /other-format a
rm /other-format
mk /a x
mk /new x
mk /a/below x
-o json mk --in-order /queue first
mk --in-order /queue second
update /missing x
update /new y
mkdir /d
mkdir /d
setdir /d
-o json setdir /d/e
-o extended updatedir /d
updatedir /missing
set /d/_hidden x
ls --sort
ls / -r -p --sort
ls /a
-o json ls --sort -r /queue
-o extended ls /d
watch /a --after-index 4
-o json watch --after-index 5 /a
watch -r --after-index 8 /
rm /a --with-value wrong
rm /a --with-value four
rm /new
rm /d
rmdir /d
rm --dir /d/e
-o extended rm -r /d
-o json rmdir /empty
rm /missing
exec-watch /a
--debug set /debug a/b --ttl 1000
--debug --no-sync rm /debug
-C ignored ls /minus
cluster-health
member list
member list x
member add m1
member add m1 no-url
member add m1 PEER
member update MEMBER PEER
member update 1 http://127.0.0.1:1
member update MEMBER
member remove 1
member remove
user list
role list
auth enable
user add root:secret
user add ann < first
user add absent:
user passwd ann < second
user get ann
user get absent
user get
role add readers
role add readers
role grant readers --path /pub/* --read
role grant readers --path /pub/* --read
role grant readers --path /both --rw
role grant readers --path pub/../x/ --read
role grant readers --path /x --read --write
role grant readers --read
role grant missing --path /x --read
role revoke readers --path /both --write
role revoke readers --path /never --read
role get readers
role list
user grant ann
user grant ann --roles readers
user grant ann --roles readers
user get ann
user list
auth enable
-u root:secret role revoke guest --path /* --rw
-u root:secret set /pub/k v
get /pub/k
-u ann get /pub/k < second
-u ann:first get /pub/k
-u ann:second set /pub/k w
user list
role list
member update MEMBER PEER
auth disable
-u root:secret user revoke ann --roles readers
-u root:secret auth disable
user remove ann
user remove ann
role remove readers
--version
--help
help set
rm --help
rmdir -h
member
member add -h
role grant --help
unknown
member unknown
--unknown
--timeout soon ls
ls -rp
ls --sort=maybe
set /a b --ttl soon
mkdir --ttl
";

/// One side of the comparison: an `etcdctl` binary and the server that it talks to.
struct V2ComparisonSide {
    binary: PathBuf,
    /// Values that differ between the sides, and the placeholders that replace them.
    placeholders: Vec<(String, &'static str)>,
    server: Process,
    setup: MemberSetup,
}

impl V2ComparisonSide {
    fn start(binary: PathBuf, server: &Path) -> Self {
        let setup = MemberSetup::new("m0");
        let server = setup.start(Command::new(server).arg("--enable-v2"));
        let placeholders =
            vec![(setup.client_url.clone(), "ENDPOINT"), (setup.peer_url.clone(), "PEER")];
        let mut side = Self { binary, placeholders, server, setup };
        // etcd stores the cluster version in the background, and that write raises the v2 index.
        eventually(WAIT_MAX, "the server has finished its own writes", || {
            let (_, out, err) = side.run("-o extended ls");
            if out.contains("\nIndex: 3\n") { Ok(()) } else { Err(out + &err) }
        });
        let (_, list, _) = side.run("member list");
        let (id, _) = list.split_once(':').expect("the list starts with an ID");
        side.placeholders.push((id.to_owned(), "MEMBER"));
        side
    }

    fn ours() -> Self {
        Self::start(our_etcdctl(), &installed(UPSTREAM_ETCD))
    }

    fn command(&self, line: &str) -> Command {
        let mut line = line.to_owned();
        for (value, name) in &self.placeholders {
            line = line.replace(name, value);
        }
        etcdctl(&self.binary, &self.setup.client_url, &line)
    }

    /// Runs a line of the script. Returns the exit code, standard output and standard error.
    fn run(&self, line: &str) -> (Option<i32>, String, String) {
        let (line, input) = line.split_once(" < ").unwrap_or((line, ""));
        let (code, out, err) = outcome(self.command(line), input);
        (code, self.normalize(&out), self.normalize(&err))
    }

    /// Replaces everything that differs between the sides.
    fn normalize(&self, text: &str) -> String {
        // etcd's `etcdctl` runs `stty` before it reads a password, even from a pipe.
        let lines = text.split_inclusive('\n').filter(|line| !line.starts_with("stty: "));
        let mut text = lines.collect::<String>().replace("3.4.23", proto::ETCD_VERSION);
        for (value, name) in &self.placeholders {
            text = text.replace(value, name);
        }
        // The expiration time and the TTL are the last fields of a node.
        while let Some((before, rest)) = text.split_once("\"expiration\":") {
            let (_, after) = rest.split_once('}').expect("the node ends");
            text = format!("{before}EXPIRES}}{after}");
        }
        text
    }
}

fn etcdctl(binary: &Path, endpoints: &str, line: &str) -> Command {
    let mut command = Command::new(binary);
    command.env("ETCDCTL_API", "2").env("ETCDCTL_ENDPOINTS", endpoints);
    command.args(["--endpoints", endpoints, "--timeout=1m", "--total-timeout=1m"]);
    command.args(line.split(' ').map(|word| if word == "''" { "" } else { word }));
    command
}

fn outcome(mut command: Command, input: &str) -> (Option<i32>, String, String) {
    let finished = output(&mut command, input, 2 * WAIT_MAX);
    let [out, err] = [finished.stdout, finished.stderr]
        .map(|text| String::from_utf8(text).expect("the output is text"));
    (finished.status.code(), out, err)
}

#[test]
fn command_output_matches_etcd() {
    let theirs = V2ComparisonSide::start(installed(UPSTREAM_ETCDCTL), &installed(UPSTREAM_ETCD));
    let expected: Vec<_> = SCRIPT.lines().map(|line| theirs.run(line)).collect();
    for server in servers() {
        let ours = V2ComparisonSide::start(our_etcdctl(), &server);
        for (line, expected) in SCRIPT.lines().zip(&expected) {
            assert_eq!(&ours.run(line), expected, "{line} (left: ours, {})", server.display());
        }
    }
}

#[test]
fn a_closed_port_is_reported_as_in_etcd() {
    let endpoint = format!("http://{}", free_address());
    for line in ["ls", "--no-sync set /a b", "--no-sync member list", "cluster-health"] {
        let [ours, theirs] = [our_etcdctl(), installed(UPSTREAM_ETCDCTL)]
            .map(|binary| outcome(etcdctl(&binary, &endpoint, line), ""));
        assert_eq!(ours, theirs, "{line} (left: ours)");
    }
}

/// Runs our `etcdctl` with `ETCDCTL_API=2`, as if that were left over in the environment. The
/// endpoint has no scheme, and no v2 flag is passed.
fn run_with_api_2(setup: &MemberSetup, line: &str) -> (Option<i32>, String, String) {
    let mut command = Command::new(our_etcdctl());
    command.env("ETCDCTL_API", "2").env("ETCDCTL_COMMAND_TIMEOUT", "1m");
    command.env("ETCDCTL_ENDPOINTS", setup.client_url.trim_start_matches("http://"));
    command.env("ETCDCTL_USERNAME", "root:hidden").args(line.split(' '));
    outcome(command, "")
}

#[test]
fn etcdctl_api_2_is_ignored_if_the_member_lacks_the_v2_api() {
    let only_grpc = format!("--listen-client-http-urls=http://{}", free_address());
    for flag in ["--enable-v2=false", &only_grpc] {
        let setup = MemberSetup::new("m0");
        let _server = setup.start(Command::new(etcdd()).arg(flag));
        for (line, printed) in [
            ("put /a/b one", "OK\n"),
            ("get /a/b", "/a/b\none\n"),
            ("get --prefix /a --print-value-only", "one\n"),
            ("member list", ", started, m0, "),
            ("endpoint status -w fields", "\"IsLearner\" : false"),
        ] {
            let (code, out, err) = run_with_api_2(&setup, line);
            assert!(code == Some(0) && out.contains(printed), "{flag}: {line}: {out}{err}");
            assert!(err.contains("unrecognized environment variable"), "{flag}: {line}: {err}");
            assert!(!err.contains("hidden"), "{err}");
        }
        for line in ["put --help", "help get"] {
            assert!(run_with_api_2(&setup, line).1.contains(" [options] <key>"), "{flag}: {line}");
        }
        // A command that only the v2 API has must not change anything.
        assert_eq!(run_with_api_2(&setup, "rm /a/b").0, Some(4));
        assert_eq!(run_with_api_2(&setup, "get /a/b").1, "/a/b\none\n");
    }
}

#[test]
fn etcdctl_api_2_applies_if_the_member_has_the_v2_api() {
    let setup = MemberSetup::new("m0");
    let _server = setup.start(Command::new(etcdd()).arg("--enable-v2"));
    assert_eq!(run_with_api_2(&setup, "set /a/b one").0, Some(0));
    assert_eq!(run_with_api_2(&setup, "get /a/b"), (Some(0), "one\n".to_owned(), String::new()));
    assert!(run_with_api_2(&setup, "member list").1.contains(": name=m0 "));
    assert_eq!(run_with_api_2(&setup, "put /a/b two").0, Some(3));
    assert_eq!(run_with_api_2(&setup, "completion bash").0, Some(0));
}

#[test]
fn watches_continue_until_a_signal() {
    let side = V2ComparisonSide::ours();
    let watch = Process::spawn_without_stderr(side.command("watch -f -r --after-index 3 /d"));
    let exec = side.command("exec-watch -r --after-index 3 /d -- printenv ETCD_WATCH_VALUE");
    let exec = Process::spawn_without_stderr(exec);
    for value in ["one", "two"] {
        side.run(&format!("mkdir /d/{value}"));
        side.run(&format!("set /d/k {value}"));
        assert_eq!(watch.next_lines(2), ["[set] /d/k", value]);
        assert_eq!(exec.next_lines(1), [value]);
    }
    for running in [watch, exec] {
        running.terminate();
        assert_eq!(running.wait_for_exit(), Some(0));
    }
    let (code, _, err) = side.run("exec-watch --after-index 3 /d/k -- /missing/program");
    assert!(code == Some(1) && err.starts_with("fork/exec"), "{err}");
}

#[test]
fn invalid_commands_change_nothing() {
    let side = V2ComparisonSide::ours();
    side.run("set /a kept");
    for (line, message) in [
        ("rm /a --with-valeu other", "not defined: -with-valeu"),
        ("set /a b --swap-with-indx=1", "not defined: -swap-with-indx"),
        ("user passwd absent < secret", "absent"),
        ("backup --data-dir d --backup-dir b", "etcdctl snapshot save"),
    ] {
        let (code, _, err) = side.run(line);
        assert!(code == Some(1) && err.contains(message), "{line}: {err}");
    }
    assert!(side.run("-o extended get /a").1.ends_with("Index: 4\n\nkept\n"));
}

#[test]
fn an_added_member_that_has_not_started_is_not_healthy() {
    let mut side = V2ComparisonSide::ours();
    let url = format!("http://{}", free_address());
    let (code, out, _) = side.run(&format!("member add m1 {url}"));
    assert_eq!(code, Some(0));
    for text in ["\n\nETCD_NAME=\"m1\"\n", "m0=PEER", &format!("m1={url}")] {
        assert!(out.contains(text), "{out}");
    }
    let (code, out, _) = side.run("cluster-health");
    assert!(code == Some(5) && out.contains("no available published client urls"), "{out}");
    side.server.kill();
    assert_eq!(side.run("cluster-health").0, Some(4));
}

#[test]
fn certificates_come_from_flags_and_environment_variables() {
    let mut setup = MemberSetup::new("m0");
    setup.client_url = setup.client_url.replace("http:", "https:");
    let directory = setup.dir.path();
    let issuer = Authority::new("ours");
    fs::write(directory.join("ca.pem"), issuer.certificate()).unwrap();
    let hosts = [&*harness::loopback_ip()];
    issuer.certify(Subject { hosts: &hosts, ..Subject::here("both") }).write(directory, "both");
    let [ca, cert, key] = ["ca.pem", "both.pem", "both-key.pem"]
        .map(|name| directory.join(name).display().to_string());
    let files = format!("--cert-file={cert} --key-file={key}");
    let mut etcd = Command::new(installed(UPSTREAM_ETCD));
    etcd.args(["--enable-v2", "--client-cert-auth", "--trusted-ca-file", &ca]);
    let _server = setup.start(etcd.args(files.split(' ')));

    let run = |line: &str| {
        let mut command = etcdctl(&our_etcdctl(), &setup.client_url, line);
        command.env("ETCDCTL_CA_FILE", &ca);
        outcome(command, "")
    };
    assert_eq!(run(&format!("{files} set /a b")), (Some(0), "b\n".to_owned(), String::new()));
    assert_ne!(run("get /a").0, Some(0));
}
