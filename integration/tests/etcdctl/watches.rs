//! Tests of `watch`. The watches start at an old revision, so the result does not depend on when
//! they are created.

use harness::Process;

use crate::pair::EtcdctlPair;
use crate::process::run;

fn start_with_history() -> EtcdctlPair {
    let pair = EtcdctlPair::start();
    pair.assert_same(&["put", "k1", "a\nb\"\u{e9}"]);
    pair.assert_same(&["put", "k1", "v2"]);
    pair.assert_same(&["del", "k1"]);
    pair.assert_same_with_input(&["txn"], "\nput k2 v\nput k3 w\n\n\n");
    pair
}

#[test]
fn past_events_match_etcd() {
    let pair = start_with_history();
    let from = "--rev=1";
    let both = |arguments: &[&str], line_count| {
        let running = pair.start_both(&[&["watch", from], arguments].concat());
        pair.assert_same_lines(&running, line_count)
    };
    assert!(both(&["k1"], 10).ends_with("PUT\nk1\nv2\nDELETE\nk1\n\n"));
    both(&["k1", "--prev-kv"], 14);
    both(&["k", "--prefix"], 16);
    both(&["k1", "k3"], 13);
    both(&["k", "--prefix", "--hex"], 15);
    both(&["", "--prefix", "-w", "json"], 1);
    both(&["k2", "-w", "json"], 1);
    both(&["k1", "-w", "fields", "--prev-kv"], 37);
    both(&["-w", "fields", "k", "--prefix", "--hex"], 39);
    assert_eq!(both(&["k2", "x", "y"], 3), "PUT\nk2\nv\n");
}

/// A watch also reports changes that happen after it has started.
#[test]
fn live_events_match_etcd() {
    let pair = start_with_history();
    let running = pair.start_both(&["watch", "k3", "--rev=1"]);
    assert_eq!(pair.assert_same_lines(&running, 3), "PUT\nk3\nw\n");
    pair.assert_same(&["put", "k3", "later"]);
    pair.assert_same(&["del", "k3"]);
    assert_eq!(pair.assert_same_lines(&running, 6), "PUT\nk3\nlater\nDELETE\nk3\n\n");
}

#[test]
fn a_command_is_run_for_each_event_as_in_etcd() {
    let pair = start_with_history();
    let script = "env | grep ^ETCD_WATCH_ | sort; echo \"$0\"";
    let running = pair.start_both(&["watch", "k1", "--rev=1", "--", "sh", "-c", script, "--end"]);
    let output = pair.assert_same_lines(&running, 25);
    assert!(output.contains("ETCD_WATCH_VALUE=\"a\\nb\\\"\u{e9}\"\n"), "{output}");
    assert!(output.contains("ETCD_WATCH_REVISION="), "{output}");
    assert!(output.contains("\n--end\n"), "{output}");
    pair.assert_same(&["watch", "k1", "--rev=1", "--", "false"]);
    pair.assert_same(&["watch", "k1", "--rev=1", "--", "/nonexistent"]);
}

#[test]
fn environment_variables_select_the_keys_as_in_etcd() {
    let pair = start_with_history();
    for (key, end, line_count) in [("k1", None, 10), ("k1", Some("k4"), 16)] {
        let running = [&pair.ours, &pair.theirs].map(|side| {
            let mut command = side.command(&["watch", "--rev=1"]);
            command.env("ETCDCTL_WATCH_KEY", key);
            command.envs(end.map(|end| ("ETCDCTL_WATCH_RANGE_END", end)));
            Process::spawn_without_stderr(command)
        });
        pair.assert_same_lines(&running, line_count);
    }
    for (variable, arguments) in
        [("ETCDCTL_WATCH_KEY", &["watch", "k1"][..]), ("ETCDCTL_WATCH_RANGE_END", &["watch"])]
    {
        let [ours, theirs] = [&pair.ours, &pair.theirs].map(|side| {
            let mut command = side.command(arguments);
            command.env(variable, "k1");
            let outcome = run(command, "");
            let last = outcome.err.lines().last().map(str::to_owned);
            (outcome.code, last)
        });
        assert_eq!(ours, theirs);
    }
}

#[test]
fn interactive_mode_matches_etcd() {
    let pair = start_with_history();
    let mut running = pair.start_both(&["watch", "-i"]);
    let send_line = |running: &mut [Process; 2], line: &str| {
        running.iter_mut().for_each(|running| running.write_line(line));
    };
    send_line(&mut running, "watch k2 --rev=1");
    assert_eq!(pair.assert_same_lines(&running, 3), "PUT\nk2\nv\n");
    send_line(&mut running, "nonsense");
    send_line(&mut running, "watch");
    send_line(&mut running, "watch --rev=1 k3 -- echo a b");
    assert_eq!(pair.assert_same_lines(&running, 4), "PUT\nk3\nw\na b\n");
    send_line(&mut running, "progress");
    let progress = pair.assert_same_lines(&running, 1);
    assert!(progress.starts_with("progress notify: "), "{progress}");
    for running in running {
        assert_eq!(running.wait_for_exit(), Some(3));
    }
}

#[test]
fn invalid_arguments_fail_as_in_etcd() {
    let pair = start_with_history();
    pair.assert_same(&["compaction", "4"]);
    pair.assert_same_for_each(&[
        &["watch"],
        &["watch", "--", "echo"],
        &["watch", "k1", "--"],
        &["watch", "k1", "k2", "--prefix"],
        &["watch", "k1", "--bogus"],
        &["watch", "k1", "--rev=2"],
        &["watch", "k2", "k1"],
        &["watch", "k2", "--rev=5", "-w", "table"],
    ]);
}
