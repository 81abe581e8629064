//! Tests file systems with unusual behavior, and copies of a running member's data directory.

use std::fs;
use std::process::Command;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use integration::{WAIT_MAX, eventually, succeed};

use super::host::{Host, Keys, remove};
use super::{Binaries, flag};

/// Writes a large value and restarts, twice. The value exceeds the size above which deleted files
/// are truncated in steps.
fn write_and_restart(host: &mut Host) {
    let ours = Binaries::ours();
    let mut keys = Keys::new();
    for _ in 0..2 {
        host.start_and_check(&ours, &keys);
        host.put(&mut keys, &"v".repeat(300_000));
        // A graceful stop flushes the engine to its files.
        assert!(host.member().terminate().success(), "{}", host.member().log_tail(3));
    }
    host.start_and_check(&ours, &keys);
}

#[test]
fn a_file_system_that_reports_a_link_count_of_zero_loses_no_data() {
    let mut host = Host::new(&[]);
    host.set_fault("FAULT_NO_LINK_COUNT=1");
    host.start_and_check(&Binaries::ours(), &Keys::new());
    // A deleted file is truncated from its end, so its length reveals a wrong truncation long
    // before data is lost.
    let segment = host.root.join("member/wal/0000000000000000-0000000000000000.wal");
    assert_eq!(fs::metadata(segment).expect("the log exists").len(), 8_000_000);
    host.member().kill();
    write_and_restart(&mut host);
}

#[test]
fn directories_that_cannot_be_synced_are_tolerated() {
    let ours = Binaries::ours();
    let mut host = Host::new(&[]);
    host.set_fault("FAULT_NO_DIRECTORY_SYNC=1");
    write_and_restart(&mut host);
    let directory = host.path("drop");
    let stopped = flag("data-dir", &host.path("drop/stopped"));
    let [first, second] = ["1.db", "2.db"].map(|name| directory.join(name).display().to_string());
    let endpoints = format!("--endpoints={}", host.member().client_url);
    for fault in
        [format!("FAULT_UNREADABLE={}", directory.display()), "FAULT_NO_DIRECTORY_SYNC=1".into()]
    {
        remove(&directory);
        fs::create_dir(&directory).expect("there is room");
        let [env, settings @ ..] = host.fault_prefix(&fault);
        for (binary, arguments) in [
            (&ours.etcdctl, ["snapshot", "save", &endpoints, &first]),
            (&ours.etcdutl, ["snapshot", "restore", &stopped, &first]),
            (&ours.etcdutl, ["snapshot", "save", &stopped, &second]),
        ] {
            succeed(Command::new(&env).env_clear().args(&settings).arg(binary).args(arguments));
        }
    }
}

/// `kubeadm upgrade` makes such a copy. If `ETCDD_COPIES` sets the number of copies, the member
/// holds 150 MB, and fewer than one copy in 200 may fail.
#[test]
fn a_copy_of_a_live_data_directory_has_a_consistent_state_or_fails_to_start() {
    let requested =
        std::env::var("ETCDD_COPIES").ok().map(|count| count.parse().expect("a number"));
    let (copies, values) = requested.map_or((3, 10), |copies| (copies, 1_500));
    let mut host = Host::new(&[]);
    let mut other = Host::new(&[]);
    host.start_and_check(&Binaries::ours(), &Keys::new());
    let mut client = host.member().client();
    let mut random = fastrand::Rng::with_seed(1);
    let mut put = move || {
        let value: String = (0..100_000).map(|_| random.alphanumeric()).collect();
        let key = format!("load/{}", random.u32(..values));
        eventually(WAIT_MAX, "a put", || client.put(&key, &value));
    };
    (0..values).for_each(|_| put());
    let (stop, stopped) = channel::<()>();
    let writer = thread::spawn(move || {
        // Ten values per second make 1 MB/s.
        while stopped.recv_timeout(Duration::from_millis(100)) == Err(RecvTimeoutError::Timeout) {
            put();
        }
    });
    let mut failed = 0;
    let mut refused = 0;
    for nth in 0..copies {
        remove(&other.root);
        let copied = Command::new("cp").arg("-r").args([&host.root, &other.root]).status();
        if !copied.expect("it starts").success() {
            failed += 1;
        } else if nth < 3 || nth % 20 == 0 {
            refused += usize::from(!serves_an_earlier_state(&mut other, &host));
        }
    }
    drop(stop);
    writer.join().expect("the writes succeed");
    println!("{failed} of {copies} copies failed, and {refused} of the started ones were refused");
    assert!(requested.is_none() || failed * 200 < copies);
}

/// Starts a member on the copy, and compares its hash with the original's at the same revision.
/// Returns `false` if the member refuses to start.
fn serves_an_earlier_state(copy: &mut Host, original: &Host) -> bool {
    if let Err(log) = copy.try_start(&Binaries::ours()) {
        assert!(log.contains(copy.root.to_str().expect("it is UTF-8")), "{log}");
        return false;
    }
    let revision = copy.member().client().status().expect("it answers").revision;
    let hash = |host: &Host| {
        let arguments =
            ["endpoint", "hashkv", "--command-timeout=40s", &format!("--rev={revision}")];
        host.cluster.etcdctl("3.7").json(&arguments)[0]["HashKV"]["hash"].as_u64().expect("a hash")
    };
    assert_eq!(hash(copy), hash(original));
    copy.member().kill();
    true
}
