//! `cargo xtask integration`: runs the container tests. It builds an image from the current
//! binaries, starts a Docker engine if none is running, and writes a report.
//!
//! Three other modes need no containers. `migration` runs the long tests of mixed clusters with
//! etcd, `failover` kills and freezes leaders, and `arm64` runs a member in an emulator.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::build::{
    git, install, output, recreate_dir, run_command, target, usage, workspace_root,
};
use crate::dist::options::Options;
use crate::image::{REPOSITORY, image, tag};
use crate::packages;
use crate::selection::{PackageSet, ServerBuild};

pub(crate) const SUMMARY: &str = "test members in containers, with all parts; \
    --quick: only default parts; NAME …: these tests; \
    migration [NAME …]: test clusters with each version of etcd instead; \
    failover: kill and freeze a hundred leaders instead; \
    arm64 [options of dist]: run a member of that architecture beside others instead";

/// The test filters of a quick run: the default components, the compose files and the packages.
const QUICK: [&str; 4] = ["default_components", "compose", "packages", "--skip=quic"];

/// The test that compiles the binaries in a container. It runs only if it is named explicitly.
const DOCKERFILE: &str = "dockerfile";

/// The number of kills and freezes in the `failover` mode.
const FAILOVER_ROUNDS: &str = "100";

/// The startup timeout of a Docker engine.
const START_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let names: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match &names[..] {
        ["--quick"] => containers(ServerBuild::Debug, &QUICK),
        ["autopilot"] => containers(ServerBuild::Debug, &["autopilot::"]),
        [DOCKERFILE] => containers(ServerBuild::Debug, &[DOCKERFILE]),
        ["amd64" | "arm64", ..] => platforms(arguments),
        ["failover"] => failover(),
        ["migration", names @ ..] if !names.contains(&"--help") => {
            check_names("migration", names)?;
            migration(names)
        }
        names if names.iter().all(|name| !name.starts_with('-')) => {
            check_names("containers", names)?;
            containers(ServerBuild::AllComponents, &[names, &["--skip", DOCKERFILE]].concat())
        }
        _ => usage("integration [--quick | NAME … | migration [NAME …] | failover | arm64 …]"),
    }
}

/// Fails if a name matches no test in `target`, because a run without tests would pass.
fn check_names(target: &str, names: &[&str]) -> Result<(), String> {
    let listed =
        output(PackageSet::DRIVERS.cargo("test").args(["--test", target, "--", "--list"]))?;
    let unknown = names.iter().find(|name| !name.starts_with('-') && !listed.contains(**name));
    unknown.map_or(Ok(()), |name| Err(format!("no test matches {name:?} in {target}")))
}

/// Runs the container tests that `names` select.
fn containers(binaries: ServerBuild, names: &[&str]) -> Result<(), String> {
    install("containers etcd-3.5.1 postgresql")?;
    install(if names == [DOCKERFILE] { "builder" } else { "debian" })?;
    let directory = binaries.build()?;
    in_docker(
        test_command("containers", &directory).args(names),
        &directory,
        Artifacts::ImageAndPackages,
    )
}

/// Returns the command that runs a test target of the `integration` crate. The caller can append
/// test names.
fn test_command(target: &str, binaries: &Path) -> Command {
    let mut tests = PackageSet::DRIVERS.cargo("test");
    tests.args(["--test", target, "--", "--nocapture"]).env("ETCDD_BIN", binaries.join("etcdd"));
    tests.env("RUST_TEST_THREADS", "1");
    tests
}

/// The artifacts that container tests need to have built from the binaries.
#[derive(Clone, Copy)]
pub(crate) enum Artifacts {
    Image,
    ImageAndPackages,
}

/// Builds `artifacts` from the binaries, and runs `tests` with a Docker engine.
pub(crate) fn in_docker(
    tests: &mut Command,
    binaries: &Path,
    artifacts: Artifacts,
) -> Result<(), String> {
    let dir = target()?.join("integration");
    recreate_dir(&dir)?;
    let options = [("binaries", binaries), ("output", &dir)];
    let options =
        Options::read(&options.map(|(name, path)| format!("--{name}={}", path.display())))?;
    let image = image(&options, REPOSITORY)?;
    if let Artifacts::ImageAndPackages = artifacts {
        packages::for_tests(&options)?;
        tests.env("ETCDD_PACKAGES", &dir);
    }
    let engine = DockerEngine::find(&dir)?;
    run_command(engine.docker().args(["load", "--quiet", "--input"]).arg(image))?;
    engine.configure(tests);
    tests.env("ETCDD_IMAGE", tag()?);
    report(tests, &engine, &dir.join("report.md"))
}

/// Runs a member built for the architecture in the first argument alongside native members.
fn platforms(arguments: &[String]) -> Result<(), String> {
    let mut arguments = arguments.to_vec();
    arguments[0].insert_str(0, "--arch=");
    install("etcd-3.5.1")?;
    with_emulator(&mut test_command("platforms", &ServerBuild::Debug.build()?), &arguments)
}

/// Builds binaries with the `dist` options in `options`, and runs `tests` with them and their
/// emulator.
pub(crate) fn with_emulator(tests: &mut Command, options: &[String]) -> Result<(), String> {
    let built = Options::read(options)?.binaries()?;
    tests.env("ETCDD_FOREIGN", &built.dir);
    run_command(tests.env("ETCDD_EMULATOR", built.architecture.emulator().join(" ")))
}

/// Runs the migration tests from each etcd version, and the generated scripts on mixed clusters.
/// The binaries are optimized, because one test moves gigabytes.
fn migration(names: &[&str]) -> Result<(), String> {
    install("migration")?;
    let binaries = ServerBuild::Release.build()?;
    let run = |target: &str, names: &[&str]| {
        run_command(test_command(target, &binaries).args(names).env("ETCDD_MIXED", "all"))
    };
    run("migration", names)?;
    if names.is_empty() { run("differential", &["mixed::", "careless::"]) } else { Ok(()) }
}

/// Runs the black-box test that kills and freezes leaders, with more rounds than in its suite.
fn failover() -> Result<(), String> {
    install("etcd-3.5.1")?;
    let mut tests = test_command("blackbox", &ServerBuild::Debug.build()?);
    run_command(tests.arg("failover::kills_and_freezes").env("ETCDD_ROUNDS", FAILOVER_ROUNDS))
}

/// Runs the tests, prints their output, and writes it to a report along with the Docker version,
/// the kernel version and the commit.
fn report(suite: &mut Command, engine: &DockerEngine, path: &Path) -> Result<(), String> {
    let write_error = |error: std::io::Error| format!("writing {}: {error}", path.display());
    let about = output(engine.docker().args([
        "info",
        "--format=Docker {{.ServerVersion}}, {{.Driver}}, Linux {{.KernelVersion}}",
    ]))?;
    let commit = git(&["log", "-1", "--format=%h of %cs"])?.unwrap_or_else(|| "unknown".into());
    let mut file = File::create(path).map_err(write_error)?;
    write!(file, "# Members in containers\n\n{about}Commit {commit}\n\n```text\n")
        .map_err(write_error)?;
    let start = Instant::now();
    let child = suite.current_dir(workspace_root()).stdout(Stdio::piped()).spawn();
    let mut child = child.map_err(|error| format!("cargo cannot be run: {error}"))?;
    let printed = child.stdout.take().expect("standard output is piped");
    for line in BufReader::new(printed).lines() {
        let line = line.map_err(|error| format!("reading the output of the tests: {error}"))?;
        println!("{line}");
        writeln!(file, "{line}").map_err(write_error)?;
    }
    let status = child.wait().map_err(|error| format!("waiting for the tests: {error}"))?;
    let took = start.elapsed().as_secs();
    writeln!(file, "```\n\n{status} after {took} s.").map_err(write_error)?;
    println!("The report is in {}.", path.display());
    if status.success() { Ok(()) } else { Err(format!("the tests failed: {status}")) }
}

/// A Docker engine that was already running, or that this process has started. Dropping the value
/// stops the engine only in the second case.
struct DockerEngine {
    started: Option<OwnedDaemon>,
}

struct OwnedDaemon {
    process: Child,
    /// The directory with the engine's data and socket.
    dir: TempDir,
}

impl DockerEngine {
    /// Uses the running engine, or starts one and writes its log to `dir`.
    fn find(dir: &Path) -> Result<Self, String> {
        let found = Self { started: None };
        if found.is_responding() {
            return Ok(found);
        }
        println!("no Docker engine is running: starting one");
        let data_dir = TempDir::with_prefix("etcdd-docker-").map_err(|error| error.to_string())?;
        let log = dir.join("dockerd.log");
        let log_error = |error: std::io::Error| format!("{}: {error}", log.display());
        let file = File::create(&log).map_err(log_error)?;
        let mut dockerd = Command::new("dockerd");
        // Published ports are only reachable from this machine.
        dockerd.arg("--ip=127.0.0.1").arg("--host").arg(host(&data_dir));
        dockerd.stderr(file.try_clone().map_err(log_error)?);
        for (flag, name) in [("--data-root", "data"), ("--exec-root", "exec"), ("--pidfile", "pid")]
        {
            dockerd.arg(flag).arg(data_dir.path().join(name));
        }
        let process = dockerd.stdin(Stdio::null()).stdout(file).spawn();
        let process = process.map_err(|error| format!("dockerd cannot be run: {error}"))?;
        // If one of the next steps fails, dropping this value stops the engine.
        let mut engine = Self { started: Some(OwnedDaemon { process, dir: data_dir }) };
        let start = Instant::now();
        while !engine.is_responding() {
            if engine.has_exited() || start.elapsed() > START_TIMEOUT {
                return Err(format!("the Docker engine has not started: see {}", log.display()));
            }
            sleep(Duration::from_millis(100));
        }
        Ok(engine)
    }

    fn is_responding(&self) -> bool {
        let mut docker = self.docker();
        docker.arg("info").stdout(Stdio::null()).stderr(Stdio::null());
        docker.status().is_ok_and(|status| status.success())
    }

    fn has_exited(&mut self) -> bool {
        let started = self.started.as_mut();
        started.is_some_and(|started| !matches!(started.process.try_wait(), Ok(None)))
    }

    fn docker(&self) -> Command {
        let mut docker = Command::new("docker");
        self.configure(&mut docker);
        docker
    }

    /// Points a command at this engine.
    fn configure(&self, command: &mut Command) {
        if let Some(OwnedDaemon { dir, .. }) = &self.started {
            command.env("DOCKER_HOST", host(dir));
        }
    }
}

impl Drop for OwnedDaemon {
    /// Stops the engine with SIGTERM, so that it removes its containers, networks and mounts.
    fn drop(&mut self) {
        let signalled = Command::new("kill").arg(self.process.id().to_string()).status();
        if !signalled.is_ok_and(|status| status.success()) || self.process.wait().is_err() {
            eprintln!("the Docker engine (process {}) cannot be stopped", self.process.id());
        }
    }
}

/// Returns the `DOCKER_HOST` address of the engine whose socket is in `dir`.
fn host(dir: &TempDir) -> String {
    format!("unix://{}", dir.path().join("docker.sock").display())
}
