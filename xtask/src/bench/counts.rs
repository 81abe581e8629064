//! Counts system calls, context switches and similar events per request.
//!
//! `perf` (Debian's package `linux-perf`) counts them while a server is under load. The results
//! depend less on the machine than times do. This needs the permission to trace processes.

use std::path::Path;
use std::process::{Command, Stdio};

use harness::MemberSetup;

use super::profile::{answered, generator, start_filled};
use crate::build::output;

/// The duration of a measurement.
const SECONDS: &str = "3";
const CLIENTS: [u32; 2] = [1, 1000];

/// The rows of the result, and the names of their events in `perf`.
const EVENTS: [(&str, &[&str]); 9] = [
    ("system calls", &["raw_syscalls:sys_enter"]),
    ("· reads of sockets", &["syscalls:sys_enter_recvfrom", "syscalls:sys_enter_read"]),
    (
        "· writes to sockets, wake-ups by descriptor",
        &["syscalls:sys_enter_writev", "syscalls:sys_enter_write", "syscalls:sys_enter_sendto"],
    ),
    ("· writes to files", &["syscalls:sys_enter_pwrite64"]),
    ("· syncs", &["syscalls:sys_enter_fdatasync", "syscalls:sys_enter_fsync"]),
    ("· waiting for sockets", &["syscalls:sys_enter_epoll_wait", "syscalls:sys_enter_epoll_pwait"]),
    ("· waiting for threads, waking them", &["syscalls:sys_enter_futex"]),
    ("switches of context", &["context-switches"]),
    ("pages of memory brought in", &["page-faults"]),
];

/// Measures a cluster of one member. The second argument may name another server that accepts
/// etcd's flags.
pub(crate) fn run(programs: &Path, arguments: &[String]) -> Result<(), String> {
    let load = arguments.first().map_or("put", String::as_str);
    let ours = programs.join("etcdd");
    let server = arguments.get(1).map_or(ours.as_path(), Path::new);
    output(Command::new(server).arg("--version"))?;
    let setup = MemberSetup::new("default");
    let member = start_filled(programs, &setup, &mut Command::new(server))?;
    let generator = generator(programs, &setup, load);
    let [one, many] = CLIENTS.map(|clients| count(&generator, member.pid(), clients));
    let (one, many) = (one?, many?);
    println!("| a {load} asks the kernel for | 1 client | 1000 clients |\n|---|---|---|");
    for (((what, _), one), many) in EVENTS.iter().zip(one).zip(many) {
        println!("| {what} | {one:.2} | {many:.3} |");
    }
    Ok(())
}

/// The number of events per request, in the order of [`EVENTS`].
fn count(generator: &Command, pid: u32, clients: u32) -> Result<Vec<f64>, String> {
    let names = EVENTS.iter().flat_map(|(_, names)| *names).copied().collect::<Vec<_>>();
    // `perf` starts the load generator and counts until it exits.
    let mut perf = Command::new("perf");
    perf.args(["stat", "--field-separator=;", &format!("--pid={pid}")]);
    perf.arg(format!("--event={}", names.join(",")));
    perf.arg("--").arg(generator.get_program()).args(generator.get_args());
    perf.args([&format!("--clients={clients}"), &format!("--seconds={SECONDS}")]);
    let done = perf.stdout(Stdio::piped()).stderr(Stdio::piped()).output();
    let done = done.map_err(|error| format!("perf (linux-perf) cannot be run: {error}"))?;
    let (printed, counted) =
        (String::from_utf8_lossy(&done.stdout), String::from_utf8_lossy(&done.stderr));
    if !done.status.success() {
        return Err(format!("perf: {counted}"));
    }
    let answered = answered(&printed)? as f64;
    let of = |names: &[&str]| {
        let counts = names.iter().map(|name| {
            let line = counted.lines().find(|line| line.split(';').any(|field| field == *name));
            let count = line.and_then(|line| line.split(';').next()?.parse::<f64>().ok());
            count.ok_or_else(|| format!("perf does not count {name}: {counted}"))
        });
        counts.sum::<Result<f64, String>>()
    };
    EVENTS.iter().map(|(_, names)| Ok(of(names)? / answered)).collect()
}
