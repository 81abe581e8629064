//! Reads the commands and the flags of a program from its help.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

/// All commands without subcommands, such as `get` and `lease grant`.
pub(super) fn leaves(program: &Path) -> BTreeSet<String> {
    let (mut leaves, mut open) = (BTreeSet::new(), vec![String::new()]);
    while let Some(command) = open.pop() {
        let page = output(program, &format!("{command} --help"));
        // Before 3.6, the first page lists all leaves.
        if let Some((_, list)) = page.split_once("\nCOMMANDS:\n") {
            let names = list.lines().map_while(|row| row.split('\t').nth(1));
            return names.map(str::to_owned).collect();
        }
        let (_, usage) = page.split_once("Usage:\n").expect("each page has a usage");
        let is_list = |section: &&str| {
            let heading = section.lines().next().unwrap_or_default();
            !heading.ends_with("Flags:") && heading != "Examples:"
        };
        let rows = usage.split("\n\n").skip(1).filter(is_list).flat_map(str::lines);
        let names =
            Vec::from_iter(rows.filter_map(|row| row.strip_prefix("  ")?.split(' ').next()));
        open.extend(names.iter().map(|name| format!("{command} {name}")));
        if names.is_empty() {
            leaves.insert(command.trim().to_owned());
        }
    }
    leaves
}

/// The flags on a page except `--help`, each with its short name, its type and its default.
pub(super) fn flags(program: &Path, arguments: &str) -> BTreeSet<String> {
    let page = output(program, arguments);
    let rows = page.lines().filter_map(|row| row.trim().split_once("   "));
    let rows = rows.filter(|(names, _)| names.starts_with('-') && !names.ends_with("--help"));
    rows.map(|(names, about)| {
        let default = about.rfind(" (default ").map_or("", |at| &about[at..]);
        // Our programs have one type for all integers.
        names.replace(" uint", " int") + default
    })
    .collect()
}

fn output(program: &Path, arguments: &str) -> String {
    let mut command = Command::new(program);
    let output = command.env_clear().args(arguments.split_whitespace()).output().expect("it runs");
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}
