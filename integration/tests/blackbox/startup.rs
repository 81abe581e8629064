//! Tests which flags, environment variables and data directories the server accepts at startup, and
//! how it rejects the others.

use std::fs;
use std::path::Path;
use std::process::Command;

use integration::{Cluster, Consistency, Process, Server, WAIT_MAX, eventually};

use crate::migration::put;
use crate::remedies::check_has_key;

/// Runs the server with only these flags, in an empty directory, until it exits. Returns its exit
/// code and its output.
fn run(flags: &[&str]) -> (Option<i32>, String) {
    run_with_env(&[], flags)
}

fn run_with_env(environment: &[(&str, &str)], flags: &[&str]) -> (Option<i32>, String) {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let mut command = Command::new(&Server::under_test().path);
    command.envs(environment.iter().copied()).args(flags).current_dir(dir.path());
    let mut process = Process::spawn(&mut command, None);
    let status = process.wait(WAIT_MAX).unwrap_or_else(|reason| panic!("{flags:?}: {reason}"));
    (status.code(), process.lines().join("\n"))
}

#[test]
fn a_member_and_the_tools_report_their_release_and_commit() {
    let mut cluster = Cluster::start(1);
    let (_, version) = run(&["--version"]);
    let release = version.lines().find_map(|line| line.strip_prefix("Git SHA: etcdd-"));
    let release = release.expect("the server names its release");
    // A build from a source tree without Git metadata has no commit.
    let (number, commit) = release.split_once('+').unwrap_or((release, ""));
    assert_eq!(number, env!("CARGO_PKG_VERSION"));
    let has_git = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.git")).exists();
    assert!(!has_git || !commit.is_empty(), "{release}");

    cluster.members[0].wait_for_log(&[&format!(r#""git-sha":"etcdd-{release}""#)]);
    let (_, metrics) =
        eventually(WAIT_MAX, "metrics", || cluster.members[0].client().http_get("metrics"));
    let series = format!("etcdd_build_info{{commit=\"{commit}\",release=\"{number}\"}} 1\n");
    assert!(metrics.contains(&series), "{metrics}");

    let printed = |line: &str| {
        let output = cluster.own_etcdctl().output(&Vec::from_iter(line.split(' ')), "");
        [output.stdout, output.stderr].map(|text| String::from_utf8(text).expect("it is text"))
    };
    let runs = format!("{} runs etcdd {release}\n", cluster.members[0].client_url);
    for (line, remark) in [
        ("version", format!("etcdd release: {release}\n").as_str()),
        ("endpoint status -w table --dial-timeout=1m", &runs),
        ("endpoint status --release --dial-timeout=1m", &runs),
        ("endpoint status", ""),
        ("endpoint status -w json", ""),
    ] {
        let [out, err] = printed(line);
        assert!(!out.is_empty() && !out.contains("etcdd"), "{line}: {out}");
        assert_eq!(err, remark, "{line}");
    }
    let [report, _] = printed("doctor --interval=100ms");
    assert!(report.contains(&format!("etcdd {release} runs on m0\n")), "{report}");
}

#[test]
fn help_and_version_are_printed() {
    let (code, text) = run(&["--version"]);
    assert_eq!(code, Some(0), "{text}");
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines.len(), 4, "{text}");
    for (line, prefix) in
        lines.iter().zip(["etcd Version: ", "Git SHA: ", "Go Version: ", "Go OS/Arch: "])
    {
        assert!(line.starts_with(prefix), "{line}");
    }
    for flag in ["-h", "--help"] {
        let (code, text) = run(&[flag]);
        assert_eq!(code, Some(0), "{text}");
        for known in ["--name", "--data-dir", "--initial-cluster-state", "--snapshot-count"] {
            assert!(text.contains(known), "{known} is not in:\n{text}");
        }
    }
    println!("--version, -h, --help");
}

#[test]
fn bad_flags_are_refused() {
    let rows = bad_flags();
    for (flags, code, text) in &rows {
        let (actual, printed) = run(flags);
        assert_eq!(actual, Some(*code), "{flags:?}:\n{printed}");
        // Log lines escape quotes.
        assert!(
            printed.replace("\\\"", "\"").contains(text),
            "{flags:?}: not {text:?}:\n{printed}"
        );
    }
    println!("{} bad flags are refused with etcd's words and exit codes", rows.len());
}

/// The flags, the exit code, and a text that the output must contain.
type BadFlags = (&'static [&'static str], i32, &'static str);

const CLIENT: &str = "--listen-client-urls=http://127.0.0.1:0";
const PEER: &str = "--listen-peer-urls=http://127.0.0.1:0";
const OTHER_CLUSTER: &str = "--initial-cluster=b=http://127.0.0.1:1";
const ADVERTISE: &str = "--advertise-client-urls=http://127.0.0.1:1";

fn bad_flags() -> Vec<BadFlags> {
    let required =
        "--advertise-client-urls is required when --listen-client-urls is set explicitly";
    vec![
        (&["--no-such-flag"], 2, "flag provided but not defined: -no-such-flag"),
        (&["--heartbeat-interval=often"], 2, "invalid value"),
        (&["--initial-cluster-state=old"], 2, "invalid value"),
        (&["stray"], 1, "is not a valid flag"),
        (&[CLIENT], 1, required),
        (&[CLIENT], 1, "advertise client URLs are not set"),
        (&["--name=default", OTHER_CLUSTER, CLIENT, ADVERTISE, PEER], 1, "use default name"),
        (&[OTHER_CLUSTER, CLIENT, ADVERTISE, PEER], 1, "'data-dir' was empty; using default"),
        (&["--heartbeat-interval=0"], 1, "--heartbeat-interval must be >0 (set to 0ms)"),
        (&["--election-timeout=0"], 1, "--election-timeout must be >0 (set to 0ms)"),
        (
            &["--heartbeat-interval=100", "--election-timeout=300"],
            1,
            "--election-timeout[300ms] should be at least as 5 times as --heartbeat-interval",
        ),
        (
            &["--election-timeout=60000"],
            1,
            "--election-timeout[60000ms] is too long, and should be set less than 50000ms",
        ),
        (&["--auto-compaction-mode=sometimes"], 1, "unknown auto-compaction-mode \"sometimes\""),
        (
            &["--auto-compaction-retention=often"],
            1,
            "error parsing CompactionRetention: time: invalid duration \"often\"",
        ),
        (
            &["--name=a", OTHER_CLUSTER, CLIENT, ADVERTISE, PEER],
            1,
            "couldn't find local name \"a\" in the initial cluster configuration",
        ),
        (
            &[
                "--name=a",
                "--initial-cluster=a=http://127.0.0.1:1,b=http://127.0.0.1:1",
                "--initial-advertise-peer-urls=http://127.0.0.1:1",
                CLIENT,
                ADVERTISE,
                PEER,
            ],
            1,
            "has duplicate url",
        ),
        (
            &[
                "--name=a",
                "--initial-cluster=a=http://127.0.0.1:1",
                "--initial-advertise-peer-urls=http://127.0.0.1:2",
                CLIENT,
                ADVERTISE,
                PEER,
            ],
            1,
            "--initial-cluster has a=http://127.0.0.1:1 but missing from \
             --initial-advertise-peer-urls=http://127.0.0.1:2",
        ),
        (&["--listen-peer-urls=http://example.com:2380"], 1, "expected IP in URL for binding"),
        (
            &["--listen-client-urls=https://127.0.0.1:0", ADVERTISE],
            1,
            "TLS key/cert (--cert-file, --key-file) must be provided for client url",
        ),
        (&["--logger=capnslog"], 1, "capnslog"),
        (&["--config-file=/no/such/file"], 1, "/no/such/file"),
    ]
}

/// An environment variable can be used instead of its flag. Setting both is an error.
#[test]
fn environment_variables_can_replace_flags() {
    let start = |flags: &[&str]| run_with_env(&[("ETCD_ELECTION_TIMEOUT", "60000")], flags);
    let (code, text) = start(&[]);
    assert!(code == Some(1) && text.contains("--election-timeout[60000ms] is too long"), "{text}");
    let (code, text) = start(&["--election-timeout=1000"]);
    assert!(
        code == Some(1) && text.contains("is shadowed by corresponding command-line flag"),
        "{text}"
    );
    println!("ETCD_… variables");
}

#[test]
fn a_second_server_cannot_use_a_locked_data_dir() {
    let mut cluster = Cluster::start(1);
    cluster.client().put("first", "here").expect("put");

    // A second server with the same data directory and other addresses must not serve clients. It
    // may exit, or log that it waits for the lock.
    let mut second = Cluster::prepare(Server::under_test(), 1, &[]);
    second.members[0].data_dir = cluster.members[0].data_dir.clone();
    second.members[0].spawn();
    eventually(WAIT_MAX, "the second server to exit or to log that it waits", || {
        let has_exited = second.members[0].process().has_exited();
        let text = second.members[0].process().lines().join("\n");
        assert!(
            !text.contains("ready to serve client requests"),
            "two servers use one folder:\n{text}"
        );
        if has_exited || text.contains("by another process") { Ok(()) } else { Err(text) }
    });
    if second.members[0].process().has_exited() {
        assert!(!second.members[0].wait_for_exit().success());
    }
    cluster.client().put("second", "here").expect("the first server still works");
    second.members[0].kill();

    cluster.members[0].kill();
    cluster.start_all();
    for key in ["first", "second"] {
        let read = cluster.client().get(key, Consistency::Linearizable);
        assert!(matches!(read, Ok(Some(_))), "{key}: {read:?}");
    }
    println!("rejected: a second server on a data directory");
}

#[test]
fn foreign_data_dirs_are_refused() {
    let refuses = |texts: &[&str], prepare: &dyn Fn(&Path)| {
        let mut cluster = Cluster::prepare(Server::under_test(), 1, &[]);
        prepare(&cluster.members[0].data_dir);
        cluster.members[0].fail_to_start(texts);
    };
    refuses(&[], &|dir| fs::write(dir, "not a folder").expect("a file"));
    refuses(&["invalid datadir"], &|dir| {
        fs::create_dir_all(dir.join("member")).expect("a folder");
        fs::create_dir_all(dir.join("proxy")).expect("a folder");
    });
    refuses(&[], &|dir| {
        let wal = dir.join("member/wal");
        fs::create_dir_all(&wal).expect("a folder");
        let name = wal.join("0000000000000000-0000000000000000.wal");
        fs::write(name, "certainly not a write-ahead log, but long enough to look at")
            .expect("a file");
    });
    println!("rejected: a file, the folder of a proxy, an invalid log");
}

/// The first WAL record contains the cluster ID and the member ID. Flags cannot change them.
#[test]
fn the_initial_flags_apply_only_to_the_first_start() {
    let mut cluster = Cluster::start(1);
    cluster.client().put("key", "value").expect("put");
    let id = cluster.member_id(0);
    cluster.members[0].kill();
    cluster.members[0].add_flag("--initial-cluster-token=another".to_owned());
    cluster.members[0].add_flag("--initial-cluster-state=existing".to_owned());
    cluster.start_all();
    assert_eq!(cluster.member_id(0), id);
    let read = cluster.client().get("key", Consistency::Linearizable);
    assert!(matches!(read, Ok(Some(_))), "{read:?}");

    // Without its data, the member has a new ID, which the existing cluster does not know.
    cluster.members[0].kill();
    cluster.members[0].wipe();
    let status = cluster.members[0].fail_to_start(&["cannot fetch cluster info from peer urls"]);
    assert_eq!(status.code(), Some(1), "{status}");
    println!("the flags --initial-* only apply to the first start");
}

#[test]
fn addresses_in_use_are_refused() {
    let first = Cluster::start(1);
    let mut second = Cluster::prepare(Server::under_test(), 1, &[]);
    second.members[0].add_flag(format!("--listen-client-urls={}", first.members[0].client_url));
    let status = second.members[0].fail_to_start(&["address already in use"]);
    assert_eq!(status.code(), Some(1), "{status}");
    println!("rejected: an address in use");
}

#[test]
fn a_waiting_member_exits_if_the_data_is_moved_away() {
    let old = Cluster::start(1);
    let mut new = Cluster::prepare(Server::under_test(), 1, &[]);
    let member = &mut new.members[0];
    member.data_dir.clone_from(&old.members[0].data_dir);
    member.spawn();
    member.wait_for_log(&["is in use by another process; waiting"]);
    fs::rename(&member.data_dir, old.path().join("moved")).expect("it exists");
    member.wait_for_log(&["has disappeared while this member waited"]);
}

/// Starts a member on the data directory of the running cluster `old`, and then stops that.
fn check_takeover(mut old: Cluster) {
    let mut new = Cluster::prepare(Server::under_test(), 1, &[]);
    let member = &mut new.members[0];
    member.data_dir.clone_from(&old.members[0].data_dir);
    member.spawn();
    member.wait_for_log(&["is in use by another process; waiting"]);
    assert!(member.terminate().success(), "a signal must end the wait");
    member.spawn();
    member.wait_for_log(&["is in use by another process; waiting"]);
    put(&old.members[0], "last");
    old.terminate(0);
    member.wait_until_ready();
    check_has_key(member, "last");
}

#[test]
fn a_member_waits_for_its_data_directory_and_then_takes_over() {
    check_takeover(Cluster::start(1));
    check_takeover(Cluster::start_genuine("3.7", 1, &[]));
}

#[test]
fn a_member_waits_for_a_data_directory_that_release_0_1_5_uses() {
    check_takeover(Cluster::start_server(&Server::of_previous_release(), 1, &[]));
}

/// The calls of systemd's `@resources` and `@chown` groups. Hardened units for etcd forbid them,
/// and kill the process.
const FORBIDDEN_CALLS: &str = "ioprio_set,mbind,migrate_pages,move_pages,?nice,sched_setaffinity,\
    sched_setattr,sched_setparam,sched_setscheduler,set_mempolicy,setpriority,?setrlimit,?chown,\
    fchown,fchownat,?lchown";

#[test]
fn a_member_under_a_seccomp_filter_makes_no_call_that_hardened_units_forbid() {
    let mut cluster = Cluster::prepare(Server::under_test(), 1, &[]);
    let trace = cluster.path().join("trace");
    let etcdctl = cluster.own_etcdctl();
    let calls = format!("--trace=fdatasync,{FORBIDDEN_CALLS}");
    let output = format!("--output={}", trace.display());
    let member = &mut cluster.members[0];
    // `--seccomp-bpf` installs a real filter, and `-D` keeps the member a child of this test.
    member.set_launcher(&["strace", "-Dfqq", "--seccomp-bpf", "--signal=none", &calls, &output]);
    member.start();
    put(member, "key");
    etcdctl.run(&["compaction", "--physical", "2"]);
    etcdctl.run(&["defrag"]);
    assert!(member.terminate().success());
    let trace = fs::read_to_string(trace).expect("strace has written it");
    let (syncs, others): (Vec<_>, Vec<_>) = trace.lines().partition(|it| it.contains("fdatasync"));
    assert!(!syncs.is_empty() && others.is_empty(), "{others:?}");
}
