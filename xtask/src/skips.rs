//! Counts the skipped tests, and prints them with their reasons.
//!
//! A test reports itself by `harness::skip`, or it panics at the first program that this machine
//! cannot have. Any function of a test can ask for a program, and Rust's tests cannot be skipped
//! while they run. So such a panic is recognized in the output.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::process::Command;

use harness::UNAVAILABLE;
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

    /// Records the tests that have failed for lack of a program. If a test program has no other
    /// failures, the result is its output with these tests shown as skipped.
    pub(crate) fn excuse(&self, printed: &str, program: &str) -> io::Result<Option<String>> {
        let (unavailable, excused) = find_unavailable(printed);
        let line = |(test, reason)| format!("{reason}\t{test} ({program})\n");
        let lines: String = unavailable.into_iter().map(line).collect();
        OpenOptions::new().append(true).open(self.0.path())?.write_all(lines.as_bytes())?;
        Ok(excused)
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

/// The tests whose first panic is [`UNAVAILABLE`], each with its reason, and the result of
/// [`Skips::excuse`].
fn find_unavailable(printed: &str) -> (Vec<(&str, &str)>, Option<String>) {
    let sections = printed.split("\n---- ").skip(1);
    let unavailable: Vec<(&str, &str)> = sections
        .filter_map(|section| {
            let (test, output) = section.split_once(" stdout ----\n")?;
            let mut lines = output.lines().skip_while(|line| !line.contains(" panicked at "));
            Some((test, lines.nth(1)?.strip_prefix(UNAVAILABLE)?))
        })
        .collect();
    let excused = || {
        let (tests, _) = printed.split_once("\nfailures:\n")?;
        let (_, counts) = printed.rsplit_once("\ntest result: FAILED. ")?;
        let count = unavailable.len();
        let (passed, rest) = counts.split_once(&format!("; {count} failed;"))?;
        let tests = tests.replace(" ... FAILED", " ... skipped");
        Some(format!("{tests}\ntest result: ok. {passed}; {count} skipped;{rest}"))
    };
    let excused = excused();
    (unavailable, excused)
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
    use super::{UNAVAILABLE, find_unavailable, report};

    /// The output of a test program in which each test has these panics.
    fn printed(tests: &[&[&str]]) -> String {
        let (mut list, mut sections) = (String::new(), String::new());
        for (number, panics) in tests.iter().enumerate() {
            list += &format!("test t{number} ... FAILED\n");
            sections += &format!("\n---- t{number} stdout ----\n");
            for panic in *panics {
                sections += &format!("\nthread 't' (7) panicked at a.rs:1:2:\n{panic}\n");
            }
        }
        let result = format!("test result: FAILED. 3 passed; {} failed; 0 ignored", tests.len());
        format!("{list}\nfailures:\n{sections}\nfailures:\n    t0\n\n{result}\n")
    }

    #[test]
    fn only_the_lack_of_a_program_excuses_a_failure() {
        let lack = &format!("{UNAVAILABLE}no Go");
        let lacking = printed(&[&[lack], &[lack, "a thread has panicked"]]);
        let shown = "test t0 ... skipped\ntest t1 ... skipped\n\n\
                     test result: ok. 3 passed; 2 skipped; 0 ignored\n";
        let expected = (vec![("t0", "no Go"), ("t1", "no Go")], Some(shown.to_owned()));
        assert_eq!(find_unavailable(&lacking), expected);

        let failing = printed(&[&[lack], &["a write is lost", lack]]);
        assert_eq!(find_unavailable(&failing), (vec![("t0", "no Go")], None));
        let (aborted, _) = lacking.split_once("test result").expect("it has a result");
        assert_eq!(find_unavailable(aborted).1, None);
    }

    #[test]
    fn skips_are_counted_and_grouped_by_reason() {
        assert_eq!(report(""), "skipped tests: 0\n");
        let expected = "skipped tests: 3\n  no java\n    b\n  no root\n    a\n    c\n";
        assert_eq!(report("no root\tc\nno java\tb\nno root\ta\n"), expected);
    }
}
