//! Tests `etcdctl history`, and the flags that select a revision by time.

use std::fs;

use integration::{Etcdctl, Server, Tools, WAIT_MAX, eventually};

use super::{check_fails, etcd, etcdd, fill, recorded_time, rows, run, start};

fn changes(ctl: &Etcdctl, arguments: &[&str]) -> Vec<String> {
    let rows = rows(ctl, &[&["history"], arguments].concat());
    rows.iter()
        .map(|row| format!("{} {} {}", row["revision"], row["change"], row["key"]).replace('"', ""))
        .collect()
}

#[test]
fn history_lists_deletions_and_reports_the_compacted_revision() {
    let old = start(&Server::at(Tools::installed().etcd("3.4.23")), 1, &[]);
    for (_cluster, ctl) in [etcdd(), etcd(&[]), old] {
        for line in ["put /ab 1", "put /a 1", "put /a 2", "del /a", "put /a 3", "put other 1"] {
            run(&ctl, line);
        }
        assert_eq!(
            changes(&ctl, &["/a"]),
            ["3 created /a", "4 updated /a", "5 deleted /a", "6 created /a"]
        );
        assert_eq!(changes(&ctl, &["/a", "--from-rev=4", "--to-rev=4"]), ["4 updated /a"]);
        run(&ctl, "compaction 4");
        assert_eq!(
            changes(&ctl, &["/a", "--prefix", "--to-rev=5"]),
            ["2 created /ab", "4 updated /a", "5 deleted /a"]
        );
        let [listed, stderr] = run(&ctl, "history none");
        assert!(listed.is_empty() && stderr.contains("The history before revision 4"), "{stderr}");
    }
}

#[test]
fn a_long_history_is_complete() {
    for (_cluster, ctl) in [etcdd(), etcd(&[])] {
        fill(&ctl, (0..5_000).map(|at| (format!("/{at:01000}"), "")));
        run(&ctl, "del / --prefix");
        assert_eq!(run(&ctl, "history / --prefix")[0].lines().count(), 10_000);
    }
}

#[test]
fn a_time_selects_a_revision_in_each_command_and_survives_a_restart() {
    let (mut cluster, ctl) = etcdd();
    run(&ctl, "put k old");
    let time = recorded_time(&ctl);
    run(&ctl, "put k new");
    cluster.members[0].terminate();
    cluster.members[0].start();
    let chosen = format!("Using revision 2 for {time}\n");
    for (command, expected) in [
        ("get k --time", "k\nold\n"),
        ("export --time", "\"old\""),
        ("diff --from-time", "~ k"),
        ("history k --from-time", "updated"),
        ("rollback k --exact --dry-run --time", "revert"),
    ] {
        let [printed, stderr] = run(&ctl, &format!("{command}={time}"));
        assert!(
            printed.contains(expected) && stderr.starts_with(&chosen),
            "{command}: {printed}{stderr}"
        );
    }
    check_fails(&ctl, &["get", "k", "--time=1d"], "before the first recorded time");
    check_fails(&ctl, &["get", "k", "--time=2999-01-01"], "is in the future");
    check_fails(&ctl, &["get", "k", "--time=1s", "--rev=2"], "not both");
    // Retry, because a CPU-starved member skips samples, so a single write may get no timestamp.
    eventually(WAIT_MAX, "a change with a time", || {
        run(&ctl, "put timed 1");
        rows(&ctl, &["history", "timed"])
            .iter()
            .any(|row| row["time"].is_string())
            .then_some(())
            .ok_or("none")
    });

    cluster.members[0].kill();
    fs::write(cluster.members[0].data_dir.join("member/times"), [0xff; 100])
        .expect("it is writable");
    cluster.members[0].start();
    cluster.members[0].wait_for_log(&["failed to read the times"]);
    recorded_time(&ctl);
}

#[test]
fn a_member_that_has_missed_writes_does_not_guess_their_times() {
    let (mut cluster, all) = start(Server::under_test(), 3, &[]);
    let leader = cluster.leader();
    let endpoints = cluster.endpoints();
    let absent = (leader + 1) % 3;
    let [working, lagging] = [leader, absent].map(|at| all.to(&endpoints[at..=at]));
    cluster.members[absent].pause();
    let times = ["a", "b", "c", "d"].map(|value| {
        working.run(&["put", "k", value]);
        format!("--time={}", recorded_time(&working))
    });
    cluster.members[absent].resume();
    recorded_time(&lagging);
    for text in ["is ambiguous", "--rev 1 ", "--rev 5 "] {
        check_fails(&lagging, &["get", "k", &times[1]], text);
    }
    assert_eq!(all.run(&["get", "k", &times[1]]), "k\nb\n");
}

#[test]
fn selecting_a_revision_by_time_fails_on_etcd() {
    let (_cluster, ctl) = etcd(&[]);
    check_fails(&ctl, &["get", "k", "--time=1s"], "has no times of revisions; pass --rev");
}
