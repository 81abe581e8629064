//! Tests of `make-mirror`.

use crate::pair::{ComparisonSide, EtcdctlPair};

#[test]
fn keys_and_changes_are_copied_in_the_same_revisions_as_by_etcd() {
    let pair = EtcdctlPair::start();
    // The mirror needs two range requests to read this many keys.
    for group in 0..8 {
        let puts = String::from_iter((0..126).map(|key| format!("put a/{group}/{key} v\n")));
        pair.assert_same_with_input(&["txn"], &format!("\n{puts}\n\n"));
    }
    pair.assert_same(&["put", "a0", "outside"]);
    let watches = pair.start_both(&["watch", "--prefix", "b/", "--rev=1"]);
    let _mirrors = pair.start_both(&["make-mirror", "--prefix=a/", "--dest-prefix=b/", "ENDPOINT"]);
    pair.assert_same_lines(&watches, 8 * 126 * 3);
    pair.assert_same_with_input(&["txn"], "\nput a/a/ new\ndel a/0/0\nput other 1\n\n\n");
    assert_eq!(pair.assert_same_lines(&watches, 6), "PUT\nb/a/\nnew\nDELETE\nb/0/0\n\n");
    pair.assert_same(&["get", "--prefix", "", "-wjson"]);
}

#[test]
fn a_mirror_starts_at_a_revision_and_logs_in_at_its_destination() {
    let EtcdctlPair { ours: source, theirs: destination } = EtcdctlPair::start();
    let run = |side: &ComparisonSide, line: &str, input| {
        let outcome = side.run(&Vec::from_iter(line.split(' ')), input);
        assert_eq!(outcome.code, Some(0), "{line}: {}", outcome.err);
        String::from_utf8_lossy(&outcome.out).into_owned()
    };
    run(&source, "put a/old 1", "");
    run(&source, "txn", "\nput a/x 1\nput a/y 2\nput a/z 3\n\n\n");
    run(&destination, "user add root:secret", "");
    run(&destination, "auth enable", "");
    let mirror = ["make-mirror", &destination.member.endpoint, "--prefix=a/"];
    for (flag, code, why) in
        [("--rev=3", 1, "user name is empty"), ("--dest-user=root:bad", 2, "authentication failed")]
    {
        let refused = source.run(&[&mirror[..], &[flag]].concat(), "");
        assert!(refused.code == Some(code) && refused.err.contains(why), "{refused:?}");
    }

    let watch = ["watch", "--prefix", "", "--rev=1", "--user=root:secret"];
    let watch = destination.spawn(&watch);
    for (flags, events) in [
        (["--max-txn-ops=2", "--dest-prefix="], "PUT a/x 1 PUT a/y 2 PUT a/z 3"),
        (["--max-txn-ops=0", "--no-dest-prefix"], "PUT x 1 PUT y 2 PUT z 3"),
    ] {
        let shared = ["--rev=3", "--dest-user=root", "--dest-password=secret"];
        let _mirror = source.spawn(&[&mirror[..], &shared, &flags].concat());
        assert_eq!(watch.next_lines(9).join(" "), events);
    }
    let last = run(&destination, "get z -wfields --user=root:secret", "");
    assert!(last.contains("\"ModRevision\" : 4\n"), "three transactions are expected: {last}");
}

#[test]
fn a_mirror_that_cannot_work_fails() {
    let pair = EtcdctlPair::start();
    pair.assert_same(&["make-mirror"]);
    pair.assert_same(&["make-mirror", "ENDPOINT", "--dest-prefix=b", "--no-dest-prefix"]);
    pair.assert_same(&["make-mirror", "ENDPOINT", "--dest-cacert=missing.pem"]);
    pair.assert_same(&["put", "k", "1"]);
    pair.assert_same(&["put", "k", "2"]);
    pair.assert_same(&["compaction", "3"]);
    let EtcdctlPair { ours, theirs } = pair;
    let stopped = theirs.member.endpoint.clone();
    drop(theirs);
    for (endpoint, flag, why) in [
        ("ENDPOINT", "--rev=2", "required revision has been compacted"),
        ("ENDPOINT", "--max-txn-ops=-1", "invalid argument \"-1\" for \"--max-txn-ops\" flag"),
        (&stopped, "--command-timeout=200ms", "context deadline exceeded"),
    ] {
        let failed = ours.run(&["make-mirror", endpoint, flag], "");
        assert!(failed.code == Some(1) && failed.err.contains(why), "{failed:?}");
    }
}
