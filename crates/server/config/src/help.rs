//! Generates the `--help` text and the flag reference in the manual from the flag table.

use crate::table::{FlagDefinition, FlagSupport, TOPICS};

/// The text at the top of the flag reference.
const INTRODUCTION: &str = "# etcdd flags

This page is generated from `etcdd --help`. You can also set each flag by
[an environment variable or a file](../operations/configuration.md).
For the flags of older etcd versions, see [Compatibility](compatibility.md#flags).
";

/// The text between the usage and the flags.
const EXAMPLES: &str = "
Examples:
  etcdd --name one --data-dir /var/lib/etcdd --auto-compaction-retention 1h
  etcdd --config-file /etc/etcdd/etcdd.yaml

Each flag is listed with its default, and has an environment variable: --data-dir is ETCD_DATA_DIR.
";

/// Returns the usage text for a binary with these subcommands, each given as its arguments and a
/// description. It is printed at the top of the help, and after a syntax error.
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

/// Returns the `--help` text: the usage, and every flag with its default and description.
#[must_use]
pub fn help(commands: &[(&str, &str)]) -> String {
    let entry = |flag: &FlagDefinition| {
        format!("  --{} '{}'\n    {}\n", flag.name, flag.default, description(flag))
    };
    usage(commands) + EXAMPLES + &format_topics(|title| format!("\n{title}:\n"), entry)
}

/// Returns the contents of `docs/reference/flags.md`.
#[must_use]
pub fn reference() -> String {
    let heading =
        |title: &str| format!("\n## {title}\n\n| Flag | Default | Meaning |\n|---|---|---|\n");
    let row = |flag: &FlagDefinition| {
        let default =
            if flag.default.is_empty() { String::new() } else { format!("`{}`", flag.default) };
        let description =
            description(flag).replace('|', "\\|").replace('<', "\\<").replace('*', "\\*");
        format!("| `--{}` | {default} | {description} |\n", flag.name)
    };
    INTRODUCTION.to_owned() + &format_topics(heading, row)
}

fn format_topics(
    heading: impl Fn(&str) -> String,
    entry: impl Fn(&FlagDefinition) -> String,
) -> String {
    let topic = |(title, flags): &(&str, &[FlagDefinition])| {
        heading(title) + &flags.iter().map(&entry).collect::<String>()
    };
    TOPICS.iter().map(topic).collect()
}

fn description(flag: &FlagDefinition) -> String {
    match flag.support {
        FlagSupport::Full => flag.description.to_owned(),
        FlagSupport::WithoutEffect => format!("no effect: {}", flag.description),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_flag_reference_is_current() {
        harness::docs::assert_generated("flags.md", &super::reference());
    }
}
