//! `cargo xtask bench profile`: shows in which functions a request spends its CPU instructions.
//!
//! A member runs under valgrind's `callgrind`, which counts the instructions of every function.
//! Because instructions are counted rather than timed, the result hardly depends on the machine or
//! its load. Kernel instructions are not included.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use harness::{MemberSetup, Process, READY_LINE};

use crate::build::output;

/// The startup timeout of the member, which runs slowly under valgrind.
const START_MAX: Duration = Duration::from_secs(120);

/// The duration of the measurement.
const SECONDS: &str = "--seconds=20";

/// The rows of the report: a label, and a substring of a function's name or file. A row counts the
/// instructions of that function and of all functions that it calls. An indented row is included in
/// the nearest less indented row above it.
const ROWS: [(&str, &str); 15] = [
    ("a connection and its requests", "listen::serve::AcceptLoop::serve::{{closure}}::{{closure}}"),
    ("  frames read, parsed, written", "<hyper::proto::h2::server::Server<T,S,B,E> as"),
    ("  api: a call", "grpc/src/calls.rs:"),
    ("    a message read from its frames", "grpc/src/unary.rs:"),
    ("    host: ticket, waiter, work for the node", "host/src/requests.rs:"),
    ("order: node and raft", "pipeline/src/order.rs:"),
    ("keep: the log", "pipeline/src/log.rs:"),
    ("apply: state, keyspace, watchers", "pipeline/src/apply.rs:"),
    ("  mvcc: what a key held, and what it holds now", "mvcc::group::Group::put"),
    ("    looked up in the engine", "<backend_lsm::view::LsmView as backend::contract::View>::get"),
    ("  the batch into the engine's memory", "backend_lsm::tree::LsmTree::write"),
    ("  watchers", "watch::hub::Hub::handle"),
    ("the engine's files: written", "backend_lsm::tree::LsmTree::flush_sealed"),
    ("the engine's files: merged", "backend_lsm::tree::LsmTree::merge"),
    ("all of it: memory copied", "memcpy"),
];

/// The kinds of calls that are counted, and the prefixes of their function names.
const CALLS: [(&str, &[&str]); 2] = [
    ("allocations", &["mi_malloc", "mi_zalloc", "mi_calloc", "mi_realloc", "malloc", "realloc"]),
    ("copies", &["__memcpy", "__memmove"]),
];

/// Profiles the binaries in `bin_dir`.
pub(crate) fn run(bin_dir: &Path, arguments: &[String]) -> Result<(), String> {
    let load = arguments.first().map_or("put", String::as_str);
    let setup = MemberSetup::new("default");
    let counts = setup.dir.path().join("counts");
    let requests = measure(bin_dir, &setup, &counts, load)?;
    // `callgrind` appends a number to the name of each dump.
    let counts = PathBuf::from(format!("{}.1", counts.display()));
    report(&inclusive_counts(&counts)?, load, requests)?;
    let calls = fs::read_to_string(&counts)
        .map_err(|error| format!("reading {}: {error}", counts.display()))?;
    for (what, functions) in CALLS {
        println!("{what}: {:.1} each", count_calls(&calls, functions) as f64 / requests as f64);
    }
    Ok(())
}

/// Runs the workload against a member while counting instructions. Returns the number of completed
/// requests.
fn measure(bin_dir: &Path, setup: &MemberSetup, counts: &Path, load: &str) -> Result<u64, String> {
    output(Command::new("valgrind").arg("--version"))
        .map_err(|error| format!("valgrind (a package of that name) cannot be run: {error}"))?;
    let mut valgrind = Command::new("valgrind");
    valgrind.args(["--tool=callgrind", "--instr-atstart=no"]);
    valgrind.arg(format!("--callgrind-out-file={}", counts.display()));
    valgrind.arg(bin_dir.join("etcdd"));
    // Avoids a warning for each request, because all requests are slow in valgrind.
    valgrind.arg("--warning-unary-request-duration=1h");
    let member = start_filled(bin_dir, setup, &mut valgrind)?;
    let control = |what: &[&str]| {
        output(Command::new("callgrind_control").args(what).arg(member.pid().to_string()))
    };
    control(&["--instr=on"])?;
    let printed = output(load_command(bin_dir, setup, load).args(["--clients=1000", SECONDS]))?;
    control(&["--instr=off"])?;
    control(&["--dump"])?;
    parse_request_count(&printed)
}

/// Starts a single-member cluster, and writes the keys that the workloads use.
fn start_filled(
    bin_dir: &Path,
    setup: &MemberSetup,
    server: &mut Command,
) -> Result<Process, String> {
    let member = setup.spawn(server);
    member.wait_for_line(READY_LINE, START_MAX)?;
    output(&mut load_command(bin_dir, setup, "fill"))?;
    Ok(member)
}

/// Returns the load generator command that runs a workload against the member.
fn load_command(bin_dir: &Path, setup: &MemberSetup, load: &str) -> Command {
    let mut command = Command::new(bin_dir.join("etcdd-load"));
    command.args([load, &format!("--endpoints={}", setup.client_url), "--keys=20000"]);
    command
}

/// Parses the total number of requests from the load generator's output. The total includes the
/// warm-up, because the instruction counts do too.
fn parse_request_count(printed: &str) -> Result<u64, String> {
    let number = |field: &str| field.strip_suffix(" in all")?.parse().ok();
    printed.trim().split("; ").find_map(number).ok_or_else(|| printed.to_owned())
}

/// Returns the instruction count of each function, including its callees, largest first.
fn inclusive_counts(counts: &Path) -> Result<Vec<(u64, String)>, String> {
    let mut annotate = Command::new("callgrind_annotate");
    let text =
        output(annotate.args(["--inclusive=yes", "--auto=no", "--threshold=100"]).arg(counts))?;
    let lines = text.lines().filter_map(|line| {
        let (number, function) = line.trim_start().split_once(" (")?;
        Some((number.replace(',', "").parse().ok()?, function.to_owned()))
    });
    Ok(lines.collect())
}

/// Counts the calls to functions whose names start with one of `functions`, except for calls that
/// they make to each other.
///
/// A callgrind file spells out a function's name only at its first occurrence, and refers to it by
/// number afterwards. The line after a callee contains the number of calls.
fn count_calls(counts: &str, functions: &[&str]) -> u64 {
    let mut is_counted = HashMap::new();
    let mut lookup = |number: &str| {
        let (number, name) = number.split_once(") ").unwrap_or((number, ""));
        let number = number.trim_matches(['(', ')']).to_owned();
        let is_match = || functions.iter().any(|function| name.starts_with(function));
        *is_counted.entry(number).or_insert_with(is_match)
    };
    let mut caller = false;
    let mut callee = false;
    let mut calls = 0;
    for line in counts.lines() {
        if let Some(number) = line.strip_prefix("fn=") {
            caller = lookup(number);
        } else if let Some(number) = line.strip_prefix("cfn=") {
            callee = lookup(number);
        } else if let Some(times) = line.strip_prefix("calls=")
            && callee
            && !caller
        {
            let times = times.split(' ').next().and_then(|times| times.parse::<u64>().ok());
            calls += times.unwrap_or(0);
        }
    }
    calls
}

fn report(lines: &[(u64, String)], load: &str, requests: u64) -> Result<(), String> {
    let total = lines.iter().find(|(_, name)| name.contains("PROGRAM TOTALS"));
    let (total, _) = total.ok_or("callgrind_annotate printed no total")?;
    println!("{requests} requests ({load}), {} instructions each\n", total / requests);
    println!("| where | of all | instructions |\n|---|---|---|");
    for (row, function) in ROWS {
        let found = lines.iter().find(|(_, name)| name.contains(function));
        if let Some((count, _)) = found {
            let share = *count as f64 * 100.0 / *total as f64;
            let each = count / requests;
            println!("| {} | {share:.1} % | {each} |", row.replace("  ", "· "));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_between_counted_functions_are_excluded() {
        let counts = "fn=(1) main\ncfn=(2) mi_malloc\ncalls=3 0\n0 9\ncfn=(3) other\ncalls=5 0\n\
                      fn=(2)\ncfn=(4) mi_malloc_generic\ncalls=7 0\n\
                      fn=(3)\ncfn=(2)\ncalls=11 0\n";
        assert_eq!(count_calls(counts, &["mi_malloc"]), 14);
    }
}
