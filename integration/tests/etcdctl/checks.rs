//! Tests of `check perf` and `check datascale`.

use std::thread;

use harness::until;

use crate::pair::EtcdctlPair;

#[test]
fn a_check_refuses_unknown_loads_and_prefixes_with_keys() {
    let pair = EtcdctlPair::start();
    pair.assert_same(&["put", "used/key", "kept"]);
    pair.assert_same(&["check", "perf", "--load=xxl"]);
    pair.assert_same(&["check", "datascale", "--load=xxl"]);
    pair.assert_same(&["check", "datascale", "--prefix=used/"]);
    let refused = pair.ours.run(&["check", "perf", "--prefix=used/"], "");
    let why = "Error: prefix \"used/\" has keys. Delete with 'etcdctl del --prefix used/' first\n";
    assert_eq!((refused.code, &*refused.err), (Some(3), why));
    assert_eq!(pair.assert_same(&["get", "--prefix", ""]), "used/key\nkept\n");
}

#[test]
fn datascale_writes_all_keys_and_cleans_up() {
    let side = EtcdctlPair::start().ours;
    let mut command = side.command(&["check", "datascale", "--auto-compact", "--auto-defrag"]);
    let check = thread::spawn(move || command.output());
    // The check may take any amount of time, as long as it makes progress.
    for revision in (1..=20).map(|step| format!("--rev={}", step * 500)) {
        until(&revision, || !side.run(&["get", "key", &revision], "").err.contains("future"));
    }
    until("the check ends", || check.is_finished());
    let check = check.join().expect("no panic").expect("etcdctl starts");
    assert_eq!(
        side.normalize(&String::from_utf8_lossy(&check.stdout)),
        "Start data scale check for work load [10000 key-value pairs, 1024 bytes per key-value, \
         50 concurrent clients].\n\
         Compacting with revision 10002\nCompacted with revision 10002\n\
         Defragmenting \"ENDPOINT\"\nDefragmented \"ENDPOINT\"\n\
         PASS: Approximate system memory used :  MB.\n"
    );
    assert!(check.status.success() && check.stderr.starts_with(b"10000 / 10000 [---"), "{check:?}");
    assert_eq!(side.run(&["get", "--prefix", ""], "").out, b"");
    assert!(side.run(&["get", "key", "--rev=10001"], "").err.contains("has been compacted"));
}

#[test]
fn an_interrupted_check_deletes_its_keys() {
    let side = EtcdctlPair::start().ours;
    let interrupt = |name, load| {
        let watch = side.spawn(&["watch", "--prefix", name, "--rev=1"]);
        let check = side.spawn(&["check", name, "--prefix", name, load]);
        assert_eq!(watch.next_lines(1), ["PUT"]);
        check.terminate();
        check
    };
    let perf = interrupt("perf", "--load=small");
    let report = perf.next_lines(4);
    assert!(report[0].ends_with(" writes/s"), "{report:?}");
    // The verdict depends on the speed of the machine.
    assert!(matches!((&*report[3], perf.wait_for_exit()), ("PASS", Some(0)) | ("FAIL", Some(1))));
    assert_eq!(interrupt("datascale", "--load=m").wait_for_exit(), Some(1));
    let left = side.run(&["get", "--prefix", ""], "");
    assert_eq!((left.code, left.out), (Some(0), Vec::new()));
}
