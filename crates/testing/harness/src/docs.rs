//! Generates the command-line reference in `docs/reference`, and checks the examples in `--help`.

use std::path::Path;
use std::{env, fs};

use crate::help::{help_text, subcommands};

/// Asserts that the file `name` in `docs/reference` equals the generated `text`. If the
/// `ETCDD_WRITE_DOCS` environment variable is set, the file is rewritten first.
///
/// # Panics
///
/// Panics if the file is out of date.
pub fn assert_generated(name: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference").join(name);
    if env::var_os("ETCDD_WRITE_DOCS").is_some() {
        fs::write(&path, text).expect("the docs are writable");
    }
    let is_current = fs::read_to_string(&path).expect("the page exists") == text;
    assert!(is_current, "{name} is outdated; run: ETCDD_WRITE_DOCS=1 cargo test reference");
}

/// Returns a Markdown page with the help text of every command of a binary.
#[must_use]
pub fn command_reference(binary: &Path, name: &str) -> String {
    let fenced = |help: &str| {
        let (help, _footer) = help.split_once("\nRun '").unwrap_or((help, ""));
        format!("```text\n{}\n```\n", help.trim_end())
    };
    let root = help_text(binary, "--help");
    let mut text = format!(
        "# {name}\n\nThis page is generated from `{name} --help`.\n\n{}\n## Global flags\n\n{}",
        fenced(&root),
        fenced(&help_text(binary, "options")),
    );
    let mut pending: Vec<String> = subcommands(&root, "").rev().collect();
    while let Some(command) = pending.pop() {
        let help = help_text(binary, &format!("{command} --help"));
        pending.extend(subcommands(&help, &command).rev());
        let level = if command.contains(' ') { "###" } else { "##" };
        text += &format!("\n{level} {name} {command}\n\n{}", fenced(&help));
    }
    text
}

/// Asserts that a command's help has examples, and that each example invokes that command with
/// valid flags.
///
/// # Panics
///
/// Panics if there is no example, or if an example is invalid.
pub fn assert_valid_examples(binary: &Path, command: &str) {
    let help = help_text(binary, &format!("{command} --help"));
    let (_, rest) =
        help.split_once("\nExamples:\n").unwrap_or_else(|| panic!("{command} has no example"));
    for example in rest.lines().take_while(|line| !line.is_empty()) {
        let words = example.split_whitespace().skip(1).take_while(|word| *word != "--");
        // Flags are parsed in order, so an invalid one fails before `--help` is reached.
        let arguments: Vec<&str> = words.chain(["--help"]).collect();
        assert_eq!(help_text(binary, &arguments.join(" ")), help, "{example}");
    }
}
