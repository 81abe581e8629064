//! Extracts the commands and flags of a binary from its `--help` output.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

/// Returns all commands that have no subcommands, such as `get` and `lease grant`.
pub fn leaf_commands(binary: &Path) -> BTreeSet<String> {
    let mut leaves = BTreeSet::new();
    let mut pending = vec![String::new()];
    while let Some(command) = pending.pop() {
        let help = help_text(binary, &format!("{command} --help"));
        // Before etcd 3.6, the top-level help lists all leaf commands.
        if let Some((_, list)) = help.split_once("\nCOMMANDS:\n") {
            let names = list.lines().map_while(|row| row.split('\t').nth(1));
            return names.map(str::to_owned).collect();
        }
        assert!(help.contains("Usage:\n"), "{command} has no usage: {help}");
        let children = Vec::from_iter(subcommands(&help, &command));
        if children.is_empty() {
            leaves.insert(command);
        }
        pending.extend(children);
    }
    leaves
}

/// Returns the subcommands listed in the help text of `command`, each prefixed with `command`.
pub fn subcommands(help: &str, command: &str) -> impl DoubleEndedIterator<Item = String> {
    let (_, usage) = help.split_once("Usage:\n").unwrap_or_default();
    let is_list = |section: &&str| {
        let heading = section.lines().next().unwrap_or_default();
        !heading.ends_with("Flags:") && heading != "Examples:"
    };
    let rows = usage.split("\n\n").skip(1).filter(is_list).flat_map(str::lines);
    let names = rows.filter_map(|row| row.strip_prefix("  ")?.split(' ').next());
    Vec::from_iter(names.map(|name| format!("{command} {name}").trim().to_owned())).into_iter()
}

/// Returns the flags in the help text that `arguments` prints, except `--help`. Each entry includes
/// the flag's short name, type and default value.
pub fn flags(binary: &Path, arguments: &str) -> BTreeSet<String> {
    let help = help_text(binary, arguments);
    let rows = help.lines().filter_map(|row| row.trim().split_once("   "));
    let rows = rows.filter(|(names, _)| names.starts_with('-') && !names.ends_with("--help"));
    rows.map(|(names, about)| {
        let default = about.rfind(" (default ").map_or("", |at| &about[at..]);
        // Our binaries show signed and unsigned integer flags with the same type.
        names.replace(" uint", " int") + default
    })
    .collect()
}

/// Runs a binary with arguments such as `get --help`, and returns its stdout and stderr.
///
/// # Panics
///
/// Panics if the binary fails.
pub fn help_text(binary: &Path, arguments: &str) -> String {
    let mut command = Command::new(binary);
    let output = command.env_clear().args(arguments.split_whitespace()).output().expect("it runs");
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}
