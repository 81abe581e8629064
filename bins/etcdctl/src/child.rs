//! Runs the child processes of `lock` and `watch`, which can execute a user-supplied command.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::pin::pin;
use std::process::{Child, Command, ExitStatus, Stdio};

use go::{os_error_message, quote};
use rustix::io::{Errno, retry_on_intr};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tokio::task::spawn_blocking;

/// The signal names that Go's standard library prints, starting at signal 1.
const SIGNAL_NAMES: [&str; 15] = [
    "hangup",
    "interrupt",
    "quit",
    "illegal instruction",
    "trace/breakpoint trap",
    "aborted",
    "bus error",
    "floating point exception",
    "killed",
    "user defined signal 1",
    "segmentation fault",
    "user defined signal 2",
    "broken pipe",
    "alarm clock",
    "terminated",
];

/// The exit code for a child that was killed by a signal, as in etcd's `etcdctl`.
const SIGNALED_EXIT_CODE: i32 = 255;

/// A child process that failed or could not be started.
pub(crate) struct ChildFailure {
    /// The code that `etcdctl` should exit with: the child's own exit code, if it has one.
    pub(crate) code: i32,
    /// The error message, worded as in Go's standard library.
    pub(crate) reason: String,
    /// Whether the child was spawned.
    pub(crate) has_started: bool,
}

/// Runs `command` with additional environment variables and an empty standard input, and waits for
/// it to exit. If `stop` completes first, the command and its descendants get SIGTERM.
pub(crate) async fn run<const N: usize>(
    command: &[Vec<u8>],
    env_vars: [(&str, impl AsRef<OsStr>); N],
    stop: impl Future<Output = ()>,
) -> Result<(), ChildFailure> {
    let (executable, arguments) = command.split_first().expect("the caller passes a command");
    let mut process = Command::new(OsStr::from_bytes(executable));
    process
        .args(arguments.iter().map(|argument| OsStr::from_bytes(argument)))
        .envs(env_vars)
        .stdin(Stdio::null());
    match async { wait(process.spawn()?, stop).await }.await {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => {
            let code = status.code().unwrap_or(SIGNALED_EXIT_CODE);
            Err(ChildFailure { code, reason: describe_exit(status), has_started: true })
        }
        Err(error) => {
            let reason = if executable.contains(&b'/') {
                let executable = String::from_utf8_lossy(executable);
                format!("fork/exec {executable}: {}", os_error_message(&error))
            } else if error.kind() == ErrorKind::NotFound {
                format!("exec: {}: executable file not found in $PATH", quote(executable))
            } else {
                format!("exec: {}: {}", quote(executable), os_error_message(&error))
            };
            Err(ChildFailure { code: 1, reason, has_started: false })
        }
    }
}

async fn wait(mut child: Child, stop: impl Future<Output = ()>) -> io::Result<ExitStatus> {
    let pid = Pid::from_child(&child);
    // The child is reaped only below, so its ID cannot belong to another process before then.
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
    let mut exit =
        pin!(spawn_blocking(move || retry_on_intr(|| waitid(WaitId::Pid(pid), options)).map(drop)));
    let waited = tokio::select! {
        biased;
        waited = &mut exit => waited,
        () = stop => {
            terminate_tree(pid);
            exit.await
        }
    };
    waited.expect("waiting for a process does not panic")?;
    child.wait()
}

/// Sends SIGTERM to a process and its descendants, because a shell does not pass it on to the
/// command that it is running. They have no process group of their own, which would cut them off
/// from the terminal, and from a supervisor that signals the group of `etcdctl`.
fn terminate_tree(root: Pid) {
    let mut others = processes_with_parents();
    let mut pending = vec![root];
    while let Some(pid) = pending.pop() {
        match kill_process(pid, Signal::TERM) {
            Ok(()) | Err(Errno::SRCH) => {}
            Err(error) => eprintln!("Error: cannot stop process {}: {error}", pid.as_raw_pid()),
        }
        pending.extend(others.extract_if(.., |(_, parent)| *parent == pid).map(|(child, _)| child));
    }
}

/// Lists each process with its parent. The list is empty on a system without `/proc`.
fn processes_with_parents() -> Vec<(Pid, Pid)> {
    let parse = |text: &str| Pid::from_raw(text.parse().ok()?);
    let read = |entry: fs::DirEntry| {
        let pid = parse(entry.file_name().to_str()?)?;
        let stat = fs::read(entry.path().join("stat")).ok()?;
        // The format is `ID (NAME) STATE PARENT ...`, and the name can contain any byte.
        let parent = parse(String::from_utf8_lossy(&stat).rsplit_once(") ")?.1.split(' ').nth(1)?)?;
        Some((pid, parent))
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(read).collect()
}

fn describe_exit(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit status {code}"),
        (None, Some(signal)) => {
            let name = usize::try_from(signal - 1).ok().and_then(|index| SIGNAL_NAMES.get(index));
            let name = name.map_or_else(|| format!("signal {signal}"), |name| (*name).to_owned());
            format!("signal: {name}{}", if status.core_dumped() { " (core dumped)" } else { "" })
        }
        (None, None) => status.to_string(),
    }
}
