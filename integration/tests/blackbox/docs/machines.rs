//! Runs commands from the documentation on three simulated machines, which `machines.sh` sets up in
//! Linux namespaces.

use std::fs;
use std::io::Write;
use std::process::{Child, Command, Stdio};

use harness::{WAIT_MAX, eventually};
use integration::Server;
use tempfile::TempDir;

use super::transcript::{RealIds, Step, compare, steps};

/// Commands that a reader retries until the cluster is ready. All others run exactly once.
const RETRIED: [&str; 7] = [
    "cat events",
    "etcdctl autopilot status",
    "etcdctl doctor",
    "etcdctl endpoint",
    "etcdctl get",
    "etcdctl member",
    "etcdctl put message",
];

/// Three simulated machines, `m1` to `m3`. Dropping the value kills all their processes.
pub(super) struct Machines {
    init: Child,
    directory: TempDir,
    scripts: usize,
    ids: RealIds,
}

impl Machines {
    pub(super) fn new() -> Self {
        harness::require_root();
        let directory = TempDir::new().expect("a temporary directory");
        let init = Command::new("unshare")
            .args(["--net", "--mount-proc", "--pid", "--fork", "--kill-child"])
            .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/blackbox/docs/machines.sh"))
            .arg(Server::under_test().path.parent().expect("the server is in a directory"))
            .env_clear()
            .env("PATH", "/usr/sbin:/usr/bin")
            .current_dir(&directory)
            .stdin(Stdio::piped())
            .spawn()
            .expect("unshare is installed");
        Self { init, directory, scripts: 0, ids: RealIds::new() }
    }

    /// Runs all commands on a documentation page.
    pub(super) fn follow_page(&mut self, page: &str) {
        steps(page).iter().for_each(|step| self.follow(step));
    }

    /// Runs the commands directly under a heading.
    pub(super) fn follow_section(&mut self, page: &str, heading: &str) {
        let mut steps = steps(page);
        steps.retain(|step| step.heading == heading);
        assert!(!steps.is_empty(), "{page} has no commands under {heading:?}");
        steps.iter().for_each(|step| self.follow(step));
    }

    /// Runs a command that is not in the docs, and that must succeed.
    pub(super) fn run(&mut self, prompt: &str, command: &str) {
        self.follow(&Step {
            heading: "setup".into(),
            prompt: prompt.into(),
            command: command.into(),
            output: Vec::new(),
        });
    }

    fn follow(&mut self, step: &Step) {
        let machines: &[&str] = match step.prompt.as_str() {
            "" => &["m1"],
            "all" => &["m1", "m2", "m3"],
            one => &[one],
        };
        for machine in machines {
            let what = format!("{}: {machine}$ {}", step.heading, step.command);
            if RETRIED.iter().any(|command| step.command.contains(command)) {
                eventually(WAIT_MAX, &what, || self.attempt(machine, step));
            } else if let Err(error) = self.attempt(machine, step) {
                panic!("{what}: {error}");
            }
        }
    }

    fn attempt(&mut self, machine: &str, step: &Step) -> Result<(), String> {
        self.scripts += 1;
        let script = self.directory.path().join(self.scripts.to_string());
        let command =
            self.ids.iter().fold(step.command.clone(), |text, (id, real)| text.replace(id, real));
        fs::write(&script, command + "\n").expect("the directory is writable");
        let input = self.init.stdin.as_mut().expect("the input is piped");
        writeln!(input, "{machine} {}", script.display()).expect("machines.sh runs");

        let read = |extension: &str| {
            fs::read_to_string(script.with_extension(extension)).unwrap_or_default()
        };
        let status: i32 = eventually(WAIT_MAX, &step.command, || {
            read("status").trim().parse().map_err(|_| read("output"))
        });
        let output = read("output");
        // `doctor` exits with 1 if it reports a problem.
        let expected_status =
            i32::from(step.output.iter().any(|line| line.starts_with("critical:")));
        let ids = compare(&step.output, &output).filter(|_| status == expected_status);
        self.ids.extend(ids.ok_or_else(|| format!("exit code {status}, output:\n{output}"))?);
        Ok(())
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        // `wait` closes stdin. The script then exits, which kills everything in its PID namespace.
        self.init.wait().expect("unshare is a child of this process");
    }
}
