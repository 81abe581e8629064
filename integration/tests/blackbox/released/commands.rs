//! Replays the shell sessions that were recorded with the last release, in `commands.txt` and
//! `init-commands.txt`.
//!
//! A line that starts with a marker is a command, and the lines below it are its exit code and
//! output. Standard error is meant for humans, and is not compared.
//!
//! | marker | what must match |
//! |---|---|
//! | `$` | the output |
//! | `~` | the output, ignoring spaces and words that contain digits |
//! | `+` | like `~`, but only unindented lines, and new lines are allowed |
//! | `{` | the paths and types in the JSON output, and new paths are allowed |

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use integration::{Cluster, Machine, Server, WAIT_MAX, eventually, retry_if_flaky};
use serde_json::Value;

use super::{is_recording, read_baseline, write_baseline};
use crate::autopilot::wait_for_roles;

/// The indentation of a command's exit code and output.
const INDENT: &str = "    ";

#[test]
fn released_commands_keep_their_output_and_exit_codes() {
    retry_if_flaky(|| {
        let mut cluster = Cluster::start_with(1, &["--bcrypt-cost=4"]);
        // The leader raises the command level shortly after the start.
        let etcdctl = cluster.own_etcdctl();
        eventually(WAIT_MAX, "the level", || etcdctl.try_run(&["quota", "set", "x", "--keys=1"]));
        let directory = cluster.path().to_owned();
        let url = cluster.members[0].client_url.clone();
        replay("commands", |line| {
            if line == "stop the member" {
                cluster.terminate(0);
                return Vec::new();
            }
            run(line, &directory, ("ETCDCTL_ENDPOINTS", &url))
        });
    });
}

#[test]
fn released_commands_of_an_init_cluster_keep_their_output_and_exit_codes() {
    let mut machine = Machine::new("one");
    machine.init(&["--voters=1"]);
    wait_for_roles(&machine.etcdctl(), "one", "");
    let directory = machine.file("").display().to_string();
    replay("init-commands", |line| run(line, machine.dir.path(), ("ETCDD_DIR", &directory)));
}

/// Runs each line of the baseline `name`, and compares its result with the recorded one.
fn replay(name: &str, mut run: impl FnMut(&str) -> Vec<String>) {
    let baseline = read_baseline(name);
    let mut steps: Vec<(&str, Vec<&str>)> = Vec::new();
    for line in baseline.lines() {
        match (line.strip_prefix(INDENT), steps.last_mut()) {
            (Some(printed), Some((_, expected))) => expected.push(printed),
            _ => steps.push((line, Vec::new())),
        }
    }
    let mut recorded = String::new();
    let mut changes = String::new();
    for (line, expected) in &steps {
        let printed = run(line);
        let is_unchanged = match line.starts_with(['+', '{']) {
            true => expected.iter().all(|one| printed.iter().any(|other| one == other)),
            false => printed == *expected,
        };
        let step = printed.iter().fold(format!("{line}\n"), |all, one| all + INDENT + one + "\n");
        changes += if is_unchanged { "" } else { &step };
        recorded += &step;
    }
    if is_recording() {
        write_baseline(name, &recorded);
    } else {
        assert!(changes.is_empty(), "these results differ from {name}.txt:\n{changes}");
    }
}

/// Runs one line of a baseline. Returns the exit code and output in their recorded form.
fn run(line: &str, directory: &Path, (variable, value): (&str, &str)) -> Vec<String> {
    let Some((marker @ ("$" | "~" | "+" | "{"), command)) = line.split_once(' ') else {
        assert!(line.is_empty() || line.starts_with('#'), "{line} is no command");
        return Vec::new();
    };
    let mut words = command.split(' ');
    let binary = words.next().expect("a command has a program");
    let mut command = Command::new(Server::under_test().sibling(binary));
    command.args(words).current_dir(directory).env(variable, value);
    let output = harness::output(command.env("ETCDCTL_COMMAND_TIMEOUT", "1m"), "", 2 * WAIT_MAX);
    // The test harness prints this only if the test fails.
    println!("{line}\n{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8_lossy(&output.stdout);
    let mut lines = vec![output.status.to_string()];
    match marker {
        "$" => lines.extend(text.lines().map(str::to_owned)),
        "{" => {
            let mut paths = BTreeSet::new();
            for value in serde_json::Deserializer::from_str(&text).into_iter() {
                collect_json_paths(&value.expect("the output is JSON"), "", &mut paths);
            }
            lines.extend(paths);
        }
        "+" => {
            // Skip indented lines, which are advice, and `doctor`'s forecasts, which depend on the
            // machine.
            let is_stable = |line: &&str| {
                !line.starts_with(' ') && !line.contains(" database ") && !line.contains(" disk")
            };
            lines.extend(text.lines().filter(is_stable).map(without_numbers));
        }
        _ => lines.extend(text.lines().map(without_numbers)),
    }
    lines
}

/// Replaces each word that contains digits, such as a size, time, ID or address, with `#`. A long
/// hexadecimal ID counts even if it has only letters. Padding and table borders are removed,
/// because their widths depend on these words.
fn without_numbers(line: &str) -> String {
    let is_number = |word: &str| {
        word.contains(|letter: char| letter.is_ascii_digit())
            || word.len() > 7 && word.chars().all(|letter| letter.is_ascii_hexdigit())
    };
    let words = line.split_whitespace().map(|word| if is_number(word) { "#" } else { word });
    Vec::from_iter(words).join(" ").replace('─', "")
}

fn collect_json_paths(value: &Value, path: &str, paths: &mut BTreeSet<String>) {
    let kind = match value {
        Value::Array(items) => {
            items.iter().for_each(|item| collect_json_paths(item, &format!("{path}[]"), paths));
            "array"
        }
        Value::Object(fields) => {
            fields
                .iter()
                .for_each(|(name, it)| collect_json_paths(it, &format!("{path}.{name}"), paths));
            return;
        }
        Value::Bool(_) => "boolean",
        Value::Null => "null",
        Value::Number(_) => "number",
        Value::String(_) => "string",
    };
    paths.insert(format!("{path}: {kind}"));
}
