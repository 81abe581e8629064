//! Runs client programs in other languages, and causes the faults that they ask for.
//!
//! The variable `ENDPOINTS` contains the client URLs of the members, separated by commas. The
//! program tests the features of its client library, and exits with 0 if all tests pass. It prints
//! these lines to its standard output:
//!
//! - `covered: <feature>` for each feature that it has tested.
//! - `fault: kill-leader` to have the leader killed, and `fault: heal` to have it started again.
//!   After each of these, the program waits until it reads the line `done` from its standard input.
//!
//! All other lines are for people.

use std::process::Command;
use std::time::Duration;

use crate::cluster::Cluster;

/// A program that prints nothing for this long is considered to hang.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Runs a program against the cluster. Returns the features that it has covered.
///
/// # Panics
///
/// If the program fails, hangs, or asks for no fault.
pub fn run_script(cluster: &mut Cluster, command: &mut Command) -> Vec<String> {
    command.env("ENDPOINTS", cluster.endpoints().join(","));
    let mut process = harness::Process::spawn(command, None);
    let mut position = 0;
    let mut covered = Vec::new();
    let mut killed = None;
    let mut faults = 0;
    loop {
        let lines = process.lines_from(position, SILENCE_MAX);
        if lines.is_empty() {
            break;
        }
        position += lines.len();
        for line in lines {
            match line.as_str() {
                "fault: kill-leader" => {
                    killed = kill_leader(cluster);
                    faults += 1;
                    process.write_line("done");
                }
                "fault: heal" => {
                    if let Some(position) = killed.take() {
                        cluster.members[position].start();
                    }
                    process.write_line("done");
                }
                line => covered.extend(line.strip_prefix("covered: ").map(str::to_owned)),
            }
        }
    }
    let status = process.wait(SILENCE_MAX).expect("a program exits after it has closed its output");
    assert!(status.success(), "{status}:\n{}", process.tail(60));
    assert!(faults > 0, "the program asked for no fault");
    covered
}

/// Kills the leader. Returns its position if it stays down. If the other members are no majority,
/// the leader is started again at once.
fn kill_leader(cluster: &mut Cluster) -> Option<usize> {
    let leader = cluster.kill_leader();
    if cluster.members.len() < 3 {
        cluster.members[leader].start();
        return None;
    }
    // There is no wait for a new leader: the program continues while the others elect one.
    Some(leader)
}
