//! Runs the commands that the user gives to `lock` and `watch`.

use std::ffi::OsStr;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus, Stdio};

use go::{quote, system_words};
use tokio::task::spawn_blocking;

/// The names of the signals from 1 on, as Go's library prints them.
const SIGNALS: [&str; 15] = [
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

/// The exit code if a signal ended the command, as in etcd's `etcdctl`.
const CODE_OF_SIGNALS: i32 = 255;

/// How a command failed.
pub(crate) struct Unsuccessful {
    /// The exit code for this program: that of the command if it has one.
    pub(crate) code: i32,
    /// The reason, in the words of Go's library.
    pub(crate) why: String,
    /// Whether the command ran at all.
    pub(crate) has_started: bool,
}

/// Runs a command with additional variables and waits until it exits. Its standard input is empty.
pub(crate) async fn run<const N: usize>(
    command: &[Vec<u8>],
    variables: [(&str, impl AsRef<OsStr>); N],
) -> Result<(), Unsuccessful> {
    let (program, arguments) = command.split_first().expect("the caller passes a command");
    let mut process = Command::new(OsStr::from_bytes(program));
    process
        .args(arguments.iter().map(|argument| OsStr::from_bytes(argument)))
        .envs(variables)
        .stdin(Stdio::null());
    let end = spawn_blocking(move || process.status()).await;
    match end.expect("waiting for a process does not panic") {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => {
            let code = status.code().unwrap_or(CODE_OF_SIGNALS);
            Err(Unsuccessful { code, why: describe(status), has_started: true })
        }
        Err(error) => {
            let why = if program.contains(&b'/') {
                let program = String::from_utf8_lossy(program);
                format!("fork/exec {program}: {}", system_words(&error))
            } else if error.kind() == ErrorKind::NotFound {
                format!("exec: {}: executable file not found in $PATH", quote(program))
            } else {
                format!("exec: {}: {}", quote(program), system_words(&error))
            };
            Err(Unsuccessful { code: 1, why, has_started: false })
        }
    }
}

fn describe(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit status {code}"),
        (None, Some(signal)) => {
            let name = usize::try_from(signal - 1).ok().and_then(|index| SIGNALS.get(index));
            let name = name.map_or_else(|| format!("signal {signal}"), |name| (*name).to_owned());
            format!("signal: {name}{}", if status.core_dumped() { " (core dumped)" } else { "" })
        }
        (None, None) => status.to_string(),
    }
}
