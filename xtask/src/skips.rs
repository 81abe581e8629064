//! Counts the tests that `harness::skip` reports, and prints them with their reasons.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use tempfile::NamedTempFile;

/// A file to which each skipped test appends its reason, a tab and its name. Dropping it prints the
/// report, so that the report is the last output also after a failure.
pub(crate) struct Skips(NamedTempFile);

impl Skips {
    pub(crate) fn new() -> Result<Self, String> {
        NamedTempFile::new().map(Self).map_err(|error| format!("a file for skips: {error}"))
    }

    /// Makes the tests of this command report their skips.
    pub(crate) fn collect_from(&self, command: &mut Command) {
        command.env("ETCDD_SKIPS", self.0.path());
    }
}

impl Drop for Skips {
    fn drop(&mut self) {
        match fs::read_to_string(self.0.path()) {
            Ok(lines) => print!("\n{}", report(&lines)),
            Err(error) => eprintln!("the skipped tests cannot be read: {error}"),
        }
    }
}

fn report(lines: &str) -> String {
    let mut by_reason = BTreeMap::<&str, Vec<&str>>::new();
    for (reason, test) in lines.lines().filter_map(|line| line.split_once('\t')) {
        by_reason.entry(reason).or_default().push(test);
    }
    let mut report = format!("skipped tests: {}\n", lines.lines().count());
    for (reason, mut tests) in by_reason {
        tests.sort_unstable();
        report += &format!("  {reason}\n    {}\n", tests.join("\n    "));
    }
    report
}

#[cfg(test)]
mod tests {
    use super::report;

    #[test]
    fn skips_are_counted_and_grouped_by_reason() {
        assert_eq!(report(""), "skipped tests: 0\n");
        let expected = "skipped tests: 3\n  no java\n    b\n  no root\n    a\n    c\n";
        assert_eq!(report("no root\tc\nno java\tb\nno root\ta\n"), expected);
    }
}
