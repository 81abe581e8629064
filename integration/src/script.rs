//! Runs test applications that use third-party client libraries, and injects the faults that they
//! request.
//!
//! The application finds the client URLs of the members in the environment variable `ENDPOINTS`,
//! separated by commas. It tests the features of its client library, and exits with 0 if all tests
//! pass. It prints these lines to its standard output:
//!
//! - `covered: <feature>` for each feature that it has tested.
//! - `fault: kill-leader` to have the leader killed, and `fault: heal` to have it restarted. After
//!   each of these, the application waits until it reads the line `done` from its standard input.
//!
//! All other lines are only diagnostic output.

use std::process::Command;
use std::time::Duration;

use crate::cluster::Cluster;

/// An application that prints nothing for this long is considered hung.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Runs an application against the cluster. Returns the features that it has covered.
///
/// # Panics
///
/// Panics if the application fails, hangs, or requests no fault.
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

/// Kills the leader, and returns its position if it stays down. If the other members do not form a
/// quorum, the leader is restarted immediately.
fn kill_leader(cluster: &mut Cluster) -> Option<usize> {
    let leader = cluster.kill_leader();
    if cluster.members.len() < 3 {
        cluster.members[leader].start();
        return None;
    }
    // Do not wait for a new leader, so that the application continues during the election.
    Some(leader)
}
