//! Counts the instructions that members execute, using valgrind's `callgrind`, and attributes them
//! to crates. Kernel instructions are not included.

use std::collections::BTreeMap;
use std::process::Command;
use std::{fs, thread};

use harness::succeed;
use integration::{Cluster, Member};

use crate::contender::pids;
use crate::report::table;
use crate::wire::BenchError;

/// A crate gets its own table row if it accounts for at least this fraction of the instructions of
/// some request. For a put, that covers the top ten crates.
const SHARE_MIN: f64 = 0.025;

/// The table row for all other crates, and for functions without symbols.
const OTHERS: &str = "others";

/// Instruction counts per request, by crate.
#[derive(Debug, Default)]
pub(super) struct Instructions(BTreeMap<String, f64>);

impl Instructions {
    /// Adds the counts from a callgrind profile, divided by the number of requests that it covers.
    pub(super) fn add(&mut self, profile: &str, requests: f64) {
        let mut lines = profile.lines();
        let mut owner = OTHERS;
        while let Some(line) = lines.next() {
            if let Some(function) = line.strip_prefix("fn=") {
                owner = crate_of(function);
            } else if line.starts_with("calls=") {
                // Skip the next line: it has the cost of the callee, which is counted in its own
                // entry.
                lines.next();
            } else if line.starts_with(|first: char| first.is_ascii_digit())
                && let Some(Ok(cost)) = line.split(' ').nth(1).map(str::parse::<f64>)
            {
                *self.0.entry(owner.to_owned()).or_default() += cost / requests;
            }
        }
    }

    pub(super) fn total(&self) -> f64 {
        self.0.values().sum()
    }

    fn of_crate(&self, name: &str) -> f64 {
        self.0.get(name).copied().unwrap_or(0.0)
    }
}

/// Makes the member run under `callgrind`. Nothing is counted until the `instrumentation on`
/// command.
pub(super) fn run_under_callgrind(member: &mut Member) {
    member.set_launcher(&[
        "valgrind",
        "--tool=callgrind",
        "--instr-atstart=no",
        "--fair-sched=yes",
        "--compress-strings=no",
        "--compress-pos=no",
        &format!("--callgrind-out-file={}", member.data_dir.with_extension("counts").display()),
    ]);
}

/// Sends a `callgrind` monitor command to all members.
pub(super) fn send_command(cluster: &mut Cluster, command: &str) {
    // An idle member takes about 100 ms to respond, so send the commands in parallel.
    thread::scope(|scope| {
        for pid in pids(cluster) {
            let mut vgdb = Command::new("vgdb");
            vgdb.arg(format!("--pid={pid}")).args(command.split(' '));
            scope.spawn(move || succeed(&mut vgdb));
        }
    });
}

/// Dumps and returns each member's profile since the last `zero` command. The number of earlier
/// dumps determines the file name.
pub(super) fn dump(cluster: &mut Cluster, earlier_dumps: usize) -> Result<Vec<String>, BenchError> {
    send_command(cluster, "dump");
    let extension = format!("counts.{}", earlier_dumps + 1);
    let read = |member: &Member| fs::read_to_string(member.data_dir.with_extension(&extension));
    Ok(cluster.members.iter().map(read).collect::<Result<_, _>>()?)
}

/// Formats a Markdown table with a column per request type and a row per crate, largest first.
pub(super) fn table_by_crate(title: &str, columns: &[(String, Instructions)]) -> String {
    let counts = || columns.iter().map(|(_, counted)| counted);
    let shares = |name| counts().map(move |counted| counted.of_crate(name) / counted.total());
    let mut names: Vec<&str> = counts().flat_map(|all| all.0.keys()).map(String::as_str).collect();
    names.sort_unstable();
    names.dedup();
    names.retain(|&name| name != OTHERS && shares(name).any(|share| share >= SHARE_MIN));
    names.sort_by(|&one, &next| shares(next).sum::<f64>().total_cmp(&shares(one).sum()));
    let cell = |name: &str, counted: &Instructions| match name {
        OTHERS => counted.total() - names.iter().map(|name| counted.of_crate(name)).sum::<f64>(),
        _ => counted.of_crate(name),
    };
    let rows = names.iter().copied().chain([OTHERS]).map(|name| {
        let cells = counts().map(|counted| format!("{:.0}", cell(name, counted)));
        [name.to_owned()].into_iter().chain(cells).collect()
    });
    let headings = [title].into_iter().chain(columns.iter().map(|(name, _)| name.as_str()));
    table(&headings.collect::<Vec<_>>(), rows)
}

/// Returns the crate to which a function's instructions are attributed, which is the first crate in
/// its name. Generic standard library code is attributed to the crate of its type parameter, if the
/// name contains one.
fn crate_of(function: &str) -> &str {
    let paths = function.split(|letter: char| !letter.is_alphanumeric() && !"_:".contains(letter));
    let mut crates = paths.filter_map(|path| Some(path.split_once("::")?.0));
    match function.trim_start_matches('_') {
        name if name.starts_with("mi_") || name.starts_with("rust") && name.contains("__rust_") => {
            "allocating"
        }
        name if name.contains("::") => {
            crates.find(|name| !["", "core", "alloc", "std"].contains(name)).unwrap_or("std")
        }
        name if name.starts_with("mem") => "copying, comparing",
        _ => OTHERS,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_instruction_counts_once_for_the_crate_of_its_function() {
        let mut counted = Instructions::default();
        let profile = "summary: 202\nfn=<h2::Frame as core::fmt::Debug>::fmt\n7 60\n\
            cfn=mi_free\ncalls=3 0\n8 40\n9 20\nfn=mi_free\n0 40\nfn=raft::step\n1 2\n\
            fn=core::ptr::drop_in_place<h2::Frame>\n1 60\nfn=<alloc::vec::Vec<T>>::push\n1 20\n";
        counted.add(profile, 2.0);
        assert_eq!(
            table_by_crate("crate", &[("put".to_owned(), counted)]),
            "| crate | put |\n|---|---|\n| h2 | 70 |\n| allocating | 20 |\n| std | 10 |\n\
             | others | 1 |\n"
        );
    }
}
