//! `cargo xtask test`: runs test suites. `suites` lists them, and `step` runs their steps.

pub(crate) mod step;
pub(crate) mod suites;

use std::env;
use std::process::Command;
use std::time::Instant;

use self::suites::{SUITES, Suite};
use crate::build::{cargo, install, run_command};

pub(crate) const SUMMARY: &str = "run test suites: [SUITE… | all] [NAME…]; --help lists them";

const USAGE: &str = "\
usage: cargo xtask test [SUITE... | all] [NAME...] [OPTION...] [-- TEST OPTION...]

Runs the suites, or only their tests with NAME in the name. Each suite installs its own tools.

  --all-parts           run all suites except migration, containers*, kubernetes and arm64
  --no-system-packages  fail instead of installing a system package

Suites:";

/// The suites that are searched for a test name if no suite is named.
const SEARCHED: [&str; 5] = ["default", "blackbox", "differential", "ecosystem", "chaos"];

/// The suites that `--all-parts` leaves out.
const ON_DEMAND: [&str; 5] =
    ["migration", "containers", "containers-optional", "kubernetes", "arm64"];

const NO_SYSTEM_PACKAGES: &str = "--no-system-packages";

#[derive(Debug, Default, PartialEq)]
struct TestRequest<'a> {
    suites: Vec<&'a str>,
    /// Test names, and everything after `--`.
    test_arguments: Vec<&'a str>,
    has_cargo_flags: bool,
}

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let arguments = Vec::from_iter(arguments.iter().map(String::as_str));
    let without = |flag: &'static str| arguments.iter().filter(move |word| **word != flag);
    let mut own = arguments.iter().take_while(|word| **word != "--");
    if own.any(|word| ["--help", "-h", "--list"].contains(word)) {
        println!("{USAGE}");
        SUITES.iter().for_each(|suite| println!("  {:21} {}", suite.name, suite.about));
        return Ok(());
    }
    if arguments.contains(&NO_SYSTEM_PACKAGES) {
        // Re-execute with the environment variable set, so that every setup script inherits it.
        let mut this = Command::new(env::current_exe().map_err(|error| error.to_string())?);
        this.env("ETCDD_SYSTEM_PACKAGES", "no");
        return run_command(this.arg("test").args(without(NO_SYSTEM_PACKAGES)));
    }
    let request = TestRequest::parse(&arguments)?;
    if !request.has_cargo_flags {
        return request.run();
    }
    run_command(&mut Command::new("integration/setup"))?;
    // The whole `blackbox` target needs every component.
    let needs_all = |word: &&str| *word == "--all-parts" || word.ends_with("blackbox");
    let selection = if arguments.iter().any(needs_all) {
        install("compilers java minio seaweedfs")?;
        "--features=parts,azure,gcs"
    } else {
        "--features=parts-in-rust --exclude=*-rocksdb --exclude=etcdd-parts-bench"
    };
    let workspace = format!("--workspace --exclude=etcdd-all {selection}");
    run_command(&mut cargo(&format!("build {workspace} --bins --test=usage")))?;
    run_command(cargo(&format!("test {workspace}")).args(without("--all-parts")))
}

impl<'a> TestRequest<'a> {
    fn parse(arguments: &[&'a str]) -> Result<Self, String> {
        let mut request = Self::default();
        let mut words = arguments.iter().copied();
        let mut names_suites = false;
        let mut has_all_components = false;
        let mut previous = "";
        for word in words.by_ref().take_while(|word| *word != "--") {
            let is_target = std::mem::replace(&mut previous, word) == "--test";
            let named = SUITES.iter().map(|suite| suite.name);
            let named = Vec::from_iter(named.filter(|name| word == *name || word == "all"));
            match word {
                "--all-parts" => has_all_components = true,
                // Accepted and ignored, because a failure never stops the remaining tests anyway.
                "--no-fail-fast" => {}
                _ if word.starts_with('-') && names_suites => {
                    return Err(format!("unknown option {word}: put test options after --"));
                }
                _ if word.starts_with("--no-system") => {
                    return Err(format!("unknown option {word}"));
                }
                _ if word.starts_with('-') => request.has_cargo_flags = true,
                _ if named.is_empty() && !names_suites && resembles_a_suite(word) => {
                    return Err(format!("no suite is named {word}; --help lists the suites"));
                }
                _ if named.is_empty() || is_target => request.test_arguments.push(word),
                _ if request.has_cargo_flags => {
                    return Err(format!("the {word} suite takes no Cargo flags"));
                }
                _ => {
                    names_suites = true;
                    request.suites.extend(named);
                }
            }
        }
        if has_all_components {
            let names = SUITES.iter().map(|suite| suite.name);
            request.suites.extend(names.filter(|name| !ON_DEMAND.contains(name)));
        } else if !names_suites {
            let count = if request.test_arguments.is_empty() { 1 } else { SEARCHED.len() };
            request.suites.extend(&SEARCHED[..count]);
        }
        request.test_arguments.extend(words);
        Ok(request)
    }

    fn run(&self) -> Result<(), String> {
        println!("suites: {}; test arguments: {:?}", self.suites.join(", "), self.test_arguments);
        step::names(&self.test_arguments).iter().try_for_each(|name| self.check_name(name))?;
        let mut summary = String::new();
        let mut failed = Vec::new();
        for suite in self.selected_suites() {
            for (title, seconds, result) in self.run_suite(suite) {
                failed.extend(result.is_err().then_some(suite.name));
                let result =
                    result.map_or_else(|error| format!("FAILED: {error}"), |()| "ok".into());
                summary += &format!("{seconds:6} s  {}: {title}: {result}\n", suite.name);
            }
        }
        if summary.is_empty() {
            return Err(self.no_match(&self.test_arguments.join(" ")));
        }
        print!("\n{summary}");
        failed.dedup();
        if failed.is_empty() { Ok(()) } else { Err(format!("failed: {}", failed.join(", "))) }
    }

    fn selected_suites(&self) -> impl Iterator<Item = &Suite> {
        SUITES.iter().filter(|suite| self.suites.contains(&suite.name))
    }

    /// Fails if a name matches no test, so that a typo among several names is not overlooked.
    fn check_name(&self, name: &str) -> Result<(), String> {
        let mut arguments = vec![name];
        arguments.extend(self.test_arguments.iter().find(|word| **word == "--exact"));
        for step in self.selected_suites().flat_map(|suite| suite.steps) {
            if step.is_selected(&arguments)? {
                return Ok(());
            }
        }
        Err(self.no_match(name))
    }

    fn no_match(&self, name: &str) -> String {
        format!("no test matches {name:?} in {}; --help lists the suites", self.suites.join(", "))
    }

    /// Runs the selected steps of a suite. Returns the title, duration in seconds and result of
    /// each.
    fn run_suite(&self, suite: &Suite) -> Vec<(String, u64, Result<(), String>)> {
        let mut results = Vec::new();
        let mut has_tools = false;
        for step in suite.steps {
            let start = Instant::now();
            let is_selected = step.is_selected(&self.test_arguments);
            if is_selected == Ok(false) {
                continue;
            }
            println!("\n==== {}: {} ====", suite.name, step.title());
            if !has_tools && let Err(error) = install(suite.tools) {
                return vec![(
                    "installing tools".to_owned(),
                    start.elapsed().as_secs(),
                    Err(error),
                )];
            }
            has_tools = true;
            let result = is_selected.and_then(|_| step.run(suite.tools, &self.test_arguments));
            results.push((step.title(), start.elapsed().as_secs(), result));
        }
        results
    }
}

/// Whether a word is a near miss of a suite's name, such as `feature` or `sim`. If it were treated
/// as a test name, it would run a few unrelated tests and pass.
fn resembles_a_suite(word: &str) -> bool {
    let stem = |name: &str| name.trim_end_matches('s').replace('-', "");
    word == "sim" || SUITES.iter().any(|suite| stem(suite.name) == stem(word))
}

#[cfg(test)]
mod tests {
    use super::{ON_DEMAND, SEARCHED, SUITES, TestRequest};

    fn parse(line: &str) -> TestRequest<'_> {
        TestRequest::parse(&Vec::from_iter(line.split_whitespace())).expect(line)
    }

    #[test]
    fn arguments_select_suites_and_tests() {
        assert_eq!(parse("").suites, ["default"]);
        assert_eq!(parse("all").suites.len(), SUITES.len());
        assert_eq!(parse("--all-parts").suites.len(), SUITES.len() - ON_DEMAND.len());
        assert_eq!(parse("lease").suites, SEARCHED);
        assert!(TestRequest::parse(&["feature"]).is_err());
        let request = parse("blackbox lease --no-fail-fast -- --skip chaos");
        assert_eq!(request.suites, ["blackbox"]);
        assert_eq!(request.test_arguments, ["lease", "--skip", "chaos"]);
        assert!(SEARCHED.iter().all(|name| parse(name).suites == [*name]));
    }

    #[test]
    fn one_unknown_name_among_several_is_an_error() {
        let error = parse("features documentation dokumentation").run().expect_err("a typo");
        assert!(error.starts_with("no test matches \"dokumentation\" in features"), "{error}");
    }

    #[test]
    fn cargo_gets_its_flags_unless_a_suite_is_named() {
        assert!(parse("lease --lib").has_cargo_flags);
        assert!(parse("--test blackbox --release").has_cargo_flags);
        assert!(TestRequest::parse(&["blackbox", "--nocapture"]).is_err());
        assert!(TestRequest::parse(&["--release", "blackbox"]).is_err());
    }
}
