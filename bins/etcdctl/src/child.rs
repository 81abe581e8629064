//! Runs the child processes of `lock` and `watch`, which can execute a user-supplied command.

use std::ffi::OsStr;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus, Stdio};

use go::{os_error_message, quote};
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
/// it to exit.
pub(crate) async fn run<const N: usize>(
    command: &[Vec<u8>],
    env_vars: [(&str, impl AsRef<OsStr>); N],
) -> Result<(), ChildFailure> {
    let (executable, arguments) = command.split_first().expect("the caller passes a command");
    let mut process = Command::new(OsStr::from_bytes(executable));
    process
        .args(arguments.iter().map(|argument| OsStr::from_bytes(argument)))
        .envs(env_vars)
        .stdin(Stdio::null());
    let result = spawn_blocking(move || process.status()).await;
    match result.expect("waiting for a process does not panic") {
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
