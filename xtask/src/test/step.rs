//! One step of a suite: a `cargo test` command, or another check.

use std::env;
use std::process::Command;
use std::thread::available_parallelism;

use crate::build::{output, run_command};
use crate::integration::{Artifacts, in_docker, with_emulator};
use crate::scratch::ScratchDir;
use crate::selection::{PackageSet, ServerBuild};

pub(crate) enum Step {
    Tests(Tests),
    /// A title, and a check that is not a Cargo test.
    Check(&'static str, fn() -> Result<(), String>),
    /// A title, and a function that builds a test driver and returns its command.
    Driver(&'static str, fn() -> Result<Command, String>),
}

pub(crate) struct Tests {
    pub(crate) selection: PackageSet,
    /// The value of `--test`. Without it, Cargo runs the default targets of the packages.
    pub(crate) target: Option<&'static str>,
    pub(crate) filter: Filter,
    /// The server build that the tests start, and the environment that they run in.
    pub(crate) server: Option<(ServerBuild, Environment)>,
}

/// Splits a test target among suites, by substrings of the test names. `^` anchors a pattern to the
/// start of a name.
#[derive(Clone, Copy)]
pub(crate) enum Filter {
    All,
    Only(&'static [&'static str]),
    /// The tests that match the first list and not the second.
    OnlyExcept(&'static [&'static str], &'static [&'static str]),
    /// The tests that match none of the lists.
    Except(&'static [&'static [&'static str]]),
}

#[derive(Clone, Copy)]
pub(crate) enum Environment {
    /// Several tests at a time, with temporary files in memory.
    Parallel,
    /// One test at a time, with temporary files on disk.
    Serial,
    /// One test at a time, with a Docker engine.
    Docker(Artifacts),
    /// With binaries for arm64, and QEMU.
    Arm64,
}

impl Step {
    pub(super) fn title(&self) -> String {
        match self {
            Self::Check(title, _) | Self::Driver(title, _) => (*title).to_owned(),
            Self::Tests(Tests { target: Some(target), .. }) => format!("--test {target}"),
            Self::Tests(_) => "cargo test".to_owned(),
        }
    }

    /// Whether the test names and options in `arguments` select this step. For a check or a driver,
    /// names are matched against its title.
    pub(super) fn is_selected(&self, arguments: &[&str]) -> Result<bool, String> {
        let names = names(arguments);
        let is_skipped = |title: &str| {
            let separate = arguments.windows(2).filter(|it| it[0] == "--skip").map(|it| it[1]);
            let joined = arguments.iter().filter_map(|word| word.strip_prefix("--skip="));
            separate.chain(joined).any(|name| title.contains(name))
        };
        Ok(match self {
            Self::Check(..) | Self::Driver(..) if arguments.contains(&"--list") => false,
            Self::Check(title, _) | Self::Driver(title, _) if is_skipped(title) => false,
            Self::Check(..) | Self::Driver(..) if names.is_empty() => true,
            _ if arguments.is_empty() => true,
            Self::Check(title, _) | Self::Driver(title, _) => {
                names.iter().any(|name| title.contains(name))
            }
            Self::Tests(tests) => tests.list(arguments)?.iter().any(|it| tests.filter.includes(it)),
        })
    }

    /// Runs the step. Its tests may use only the external tools listed in `tools`.
    pub(super) fn run(&self, tools: &str, arguments: &[&str]) -> Result<(), String> {
        match self {
            Self::Tests(tests) => tests.run(tools, arguments),
            Self::Check(_, check) => check(),
            Self::Driver(_, command) => run_command(command()?.env(harness::SUITE_TOOLS, tools)),
        }
    }
}

impl Tests {
    fn run(&self, tools: &str, arguments: &[&str]) -> Result<(), String> {
        let mut command = self.command();
        command.env(harness::SUITE_TOOLS, tools);
        if let Filter::All = self.filter {
            command.args(arguments);
        } else {
            self.filter.check(&self.list(&[])?)?;
            let mut tests = self.list(arguments)?;
            tests.retain(|name| self.filter.includes(name));
            // Without names, the executable would run the tests of all suites.
            assert!(!tests.is_empty(), "a selected step has tests");
            command.args(arguments.iter().filter(|word| **word != "--exact"));
            command.arg("--exact").args(tests);
        }
        let Some((binaries, environment)) = self.server else { return in_parallel(&mut command) };
        // Make the path absolute, because Cargo runs the tests in another directory.
        let server = match env::var_os("ETCDD_BIN") {
            Some(server) => {
                std::path::absolute(server).map_err(|error| format!("ETCDD_BIN: {error}"))?
            }
            None => binaries.build()?.join("etcdd"),
        };
        command.env("ETCDD_BIN", &server);
        let directory = server.with_file_name("");
        match environment {
            Environment::Parallel => in_parallel(&mut command),
            Environment::Serial => run_command(command.env("RUST_TEST_THREADS", "1")),
            Environment::Docker(artifacts) => {
                in_docker(command.env("RUST_TEST_THREADS", "1"), &directory, artifacts)
            }
            Environment::Arm64 => {
                with_emulator(&mut command, &["--arch=arm64", "--profile=dev"].map(String::from))
            }
        }
    }

    fn command(&self) -> Command {
        let mut command = self.selection.cargo("test --no-fail-fast");
        command.args(self.target.map(|target| format!("--test={target}"))).arg("--");
        command
    }

    /// Returns the names of the target's tests that `arguments` select, regardless of the suite's
    /// filter.
    fn list(&self, arguments: &[&str]) -> Result<Vec<String>, String> {
        let arguments = arguments.iter().filter(|word| **word != "--list");
        let listed = output(self.command().arg("--list").args(arguments))?;
        Ok(listed.lines().filter_map(|line| line.strip_suffix(": test")).map(From::from).collect())
    }
}

impl Filter {
    pub(crate) fn includes(self, test: &str) -> bool {
        let matches = |patterns: &[&str]| patterns.iter().any(|pattern| is_match(test, pattern));
        match self {
            Self::All => true,
            Self::Only(patterns) => matches(patterns),
            Self::OnlyExcept(patterns, excluded) => matches(patterns) && !matches(excluded),
            Self::Except(lists) => !lists.iter().copied().any(matches),
        }
    }

    /// Fails if a pattern matches nothing, so that a renamed test cannot leave a suite unnoticed.
    fn check(self, tests: &[String]) -> Result<(), String> {
        let (Self::Only(patterns) | Self::OnlyExcept(patterns, _)) = self else { return Ok(()) };
        match patterns.iter().find(|pattern| !tests.iter().any(|test| is_match(test, pattern))) {
            Some(stale) => Err(format!("no test matches {stale} in xtask/src/test/suites.rs")),
            None => Ok(()),
        }
    }
}

fn is_match(test: &str, pattern: &str) -> bool {
    format!("^{test}").contains(pattern)
}

fn in_parallel(command: &mut Command) -> Result<(), String> {
    let scratch = ScratchDir::new();
    command.envs(scratch.iter().map(|scratch| ("TMPDIR", scratch.path())));
    if env::var_os("RUST_TEST_THREADS").is_none() {
        // Use more threads than cores, because the tests often wait for timers.
        let threads = available_parallelism().map_or(1, usize::from) + 2;
        command.env("RUST_TEST_THREADS", threads.to_string());
    }
    run_command(command)
}

/// Returns the test names among the arguments of a test executable.
pub(super) fn names<'a>(arguments: &[&'a str]) -> Vec<&'a str> {
    const WITH_VALUE: [&str; 5] = ["--color", "--format", "--logfile", "--skip", "--test-threads"];
    let pairs = [""].iter().chain(arguments).zip(arguments);
    let names =
        pairs.filter(|(before, word)| !WITH_VALUE.contains(before) && !word.starts_with('-'));
    names.map(|(_, name)| *name).collect()
}

#[cfg(test)]
mod tests {
    use super::{Filter, Step};

    #[test]
    fn a_pattern_without_a_test_is_an_error() {
        let tests = ["leases::expire".to_owned()];
        assert_eq!(Filter::Only(&["leases::"]).check(&tests), Ok(()));
        assert!(Filter::Only(&["leases::", "renamed"]).check(&tests).is_err());
    }

    #[test]
    fn a_check_is_filtered_by_test_names_but_not_by_options() {
        let check = Step::Check("nemesis", || Ok(()));
        assert_eq!(check.is_selected(&["--nocapture", "--test-threads", "1"]), Ok(true));
        assert_eq!(check.is_selected(&["nemesis"]), Ok(true));
        assert_eq!(check.is_selected(&["--exact", "lease"]), Ok(false));
    }
}
