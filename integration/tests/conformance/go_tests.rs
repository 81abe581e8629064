//! Runs a compiled package of Kubernetes' tests against a server, and reads the results.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use harness::{MemberSetup, installed, output};

/// A package that takes longer has hung. Go then prints its stacks, and exits.
const TIMEOUT: Duration = Duration::from_mins(20);

/// A directory of `kubernetes-tests`, by how its tests find their server.
#[derive(Clone, Copy, Debug)]
pub(crate) enum GoPackage {
    /// Each test starts its own server, through `integration/conformance/server`.
    OwnServers(&'static str),
    /// All tests use the server at `KUBE_INTEGRATION_ETCD_URL`.
    SharedServer(&'static str),
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Verdict {
    Pass,
    Fail,
    Skip,
}

/// The results of a run, by the names of the tests and subtests.
#[derive(Debug, Default)]
pub(crate) struct GoResults {
    pub(crate) verdicts: BTreeMap<String, Verdict>,
    /// The last message that each test has logged, which is the reason for a failure or a skip.
    messages: BTreeMap<String, String>,
}

impl GoPackage {
    /// Runs the tests that match `pattern`. The servers inherit the environment variables.
    pub(crate) fn run(self, server: &Path, pattern: &str, variables: &[(&str, &str)]) -> GoResults {
        let (Self::OwnServers(name) | Self::SharedServer(name)) = self;
        let dir = installed("kubernetes-tests").join(name);
        let mut tests = Command::new(dir.join(format!("{name}.test")));
        tests.current_dir(dir).envs(variables.iter().copied()).env("CONFORMANCE_SERVER", server);
        tests.args(["-test.v", "-test.run", pattern, &format!("-test.timeout={TIMEOUT:?}")]);
        let member = MemberSetup::new("conformance");
        // Without this variable, the tests would use whichever server has etcd's default port.
        tests.env("KUBE_INTEGRATION_ETCD_URL", &member.client_url);
        let _process = matches!(self, Self::SharedServer(_))
            .then(|| member.start(Command::new(server).envs(variables.iter().copied())));
        let printed = output(&mut tests, "", TIMEOUT + harness::WAIT_MAX);
        let [stdout, stderr] =
            [&printed.stdout, &printed.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        if !stdout.lines().any(|line| line == "PASS" || line == "FAIL") {
            let crash = stderr.find("panic: ").map_or(&*stderr, |start| &stderr[start..]);
            panic!("{name} did not finish on {}: {crash:.4000}", server.display());
        }
        GoResults::parse(&stdout)
    }
}

impl GoResults {
    /// Returns the tests with this verdict.
    pub(crate) fn with_verdict(&self, verdict: Verdict) -> Vec<&str> {
        let tests = self.verdicts.iter().filter(|(_, actual)| **actual == verdict);
        tests.map(|(name, _)| name.as_str()).collect()
    }

    /// Returns a test's verdict and its reason.
    pub(crate) fn describe(&self, test: &str) -> String {
        let reason = self.messages.get(test).map_or("no message", String::as_str);
        let verdict = self.verdicts.get(test);
        verdict.map_or("not run".to_owned(), |verdict| format!("{verdict:?}, {reason:.400}"))
    }

    /// Parses the output of `go test -v`.
    fn parse(output: &str) -> Self {
        let mut results = Self::default();
        let mut current = "";
        for line in output.lines() {
            let verdict = match line.split_whitespace().collect::<Vec<_>>()[..] {
                ["===", _, test] => {
                    current = test;
                    None
                }
                ["---", "PASS:", test, _] => Some((test, Verdict::Pass)),
                ["---", "FAIL:", test, _] => Some((test, Verdict::Fail)),
                ["---", "SKIP:", test, _] => Some((test, Verdict::Skip)),
                // The loggers of the etcd client and of klog also write through the test.
                [source, ..] if source.contains(".go:") && !source.contains("logger.go:") => {
                    results.messages.insert(current.to_owned(), line.trim().to_owned());
                    None
                }
                _ => None,
            };
            results.verdicts.extend(verdict.map(|(test, verdict)| (test.to_owned(), verdict)));
        }
        results
    }
}
