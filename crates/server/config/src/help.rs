//! The help, and the manual's reference of flags. Both are made from the table.

use crate::table::{FLAGS, Flag, Group, Support};

/// The text above the tables of the reference.
const INTRODUCTION: &str = "# Flags

This page lists the flags of `etcdd`. It is generated from their table, like `etcdd --help`.

Each flag has an environment variable: `--data-dir` is `ETCD_DATA_DIR`. With `--config-file`,
no other flag and no variable counts.
[Compatibility](compatibility.md) explains the flags of earlier versions of etcd, and those
without effect.
";

/// The usage of a program with these further commands, each with its arguments and its purpose. It
/// is shown above the help, and after a syntax error.
#[must_use]
pub fn usage(commands: &[(&str, &str)]) -> String {
    let first = [("[flags]", "Start a member.")];
    let last = [("--version", "Show the version."), ("-h | --help", "Show this help.")];
    let mut usage = "Usage:\n".to_owned();
    for (arguments, purpose) in first.iter().chain(commands).chain(&last) {
        usage.push_str(&format!("\n  etcdd {arguments}\n    {purpose}\n"));
    }
    usage
}

/// The usage, and every flag with its default and meaning.
#[must_use]
pub fn help(commands: &[(&str, &str)]) -> String {
    let entry =
        |flag: &Flag| format!("  --{} '{}'\n    {}\n", flag.name, flag.default, meaning(flag));
    usage(commands) + &groups(|title| format!("\n{title}:\n"), entry)
}

/// The page `docs/flags.md`.
#[must_use]
pub fn reference() -> String {
    let heading =
        |title: &str| format!("\n## {title}\n\n| flag | default | meaning |\n|---|---|---|\n");
    let row = |flag: &Flag| {
        let default =
            if flag.default.is_empty() { String::new() } else { format!("`{}`", flag.default) };
        let meaning = meaning(flag).replace('|', "\\|").replace('<', "\\<").replace('*', "\\*");
        format!("| `--{}` | {default} | {meaning} |\n", flag.name)
    };
    INTRODUCTION.to_owned() + &groups(heading, row)
}

fn groups(heading: impl Fn(&str) -> String, entry: impl Fn(&Flag) -> String) -> String {
    let group = |group: Group| {
        let flags = FLAGS.iter().filter(|flag| flag.group == group);
        heading(group.title()) + &flags.map(&entry).collect::<String>()
    };
    Group::ALL.map(group).concat()
}

fn meaning(flag: &Flag) -> String {
    match flag.support {
        Support::Full => flag.meaning.to_owned(),
        Support::WithoutEffect => format!("no effect: {}", flag.meaning),
    }
}

#[cfg(test)]
mod tests {
    use std::{env, fs};

    #[test]
    fn the_manual_has_the_reference() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/flags.md");
        if env::var_os("ETCDD_WRITE_DOCS").is_some() {
            fs::write(path, super::reference()).unwrap();
        }
        let is_current = fs::read_to_string(path).unwrap() == super::reference();
        assert!(is_current, "run: ETCDD_WRITE_DOCS=1 cargo test --package etcdd-config reference");
    }
}
