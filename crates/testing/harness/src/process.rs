//! Runs child processes, and collects their output line by line.

use std::fs::OpenOptions;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use rustix::process::{Pid, Signal, kill_process};

use crate::wait::WAIT_MAX;

/// A child process and every line that it has printed to standard output or standard error.
/// Dropping it kills the process.
///
/// Background threads read both streams continuously, so the child never blocks on a full pipe. If
/// the test process dies, the pipes break, which makes most children exit.
#[derive(Debug)]
pub struct Process {
    child: Child,
    stdin: Option<ChildStdin>,
    shared: Arc<SharedOutput>,
}

#[derive(Debug)]
struct SharedOutput {
    output: Mutex<Output>,
    changed: Condvar,
}

#[derive(Debug)]
struct Output {
    lines: Vec<String>,
    /// The number of lines that [`Process::next_lines`] has returned.
    consumed: usize,
    /// The number of streams that have not reached EOF. At 0, `lines` is complete.
    open_streams: usize,
}

impl Process {
    /// Starts a command. If `log` is given, each line is also appended to that file.
    ///
    /// # Panics
    ///
    /// Panics if the command cannot be started.
    pub fn spawn(command: &mut Command, log: Option<&Path>) -> Self {
        Self::spawn_with(command.stderr(Stdio::piped()), log)
    }

    /// Starts a command, and discards what it prints to standard error.
    pub fn spawn_without_stderr(mut command: Command) -> Self {
        Self::spawn_with(command.stderr(Stdio::null()), None)
    }

    fn spawn_with(command: &mut Command, log: Option<&Path>) -> Self {
        let mut child = spawn_isolated(command);
        let mut streams: Vec<Box<dyn Read + Send>> = Vec::new();
        streams.push(Box::new(child.stdout.take().expect("stdout is piped")));
        streams.extend(child.stderr.take().map(|stderr| Box::new(stderr) as _));
        let output =
            Mutex::new(Output { lines: Vec::new(), consumed: 0, open_streams: streams.len() });
        let shared = Arc::new(SharedOutput { output, changed: Condvar::new() });
        for stream in streams {
            let shared = Arc::clone(&shared);
            let log = log.map(|path| {
                OpenOptions::new()
                    .create(true)
                    .append(true)
                    .open(path)
                    .unwrap_or_else(|error| panic!("log {}: {error}", path.display()))
            });
            thread::spawn(move || shared.collect(stream, log));
        }
        let stdin = child.stdin.take();
        Self { child, stdin, shared }
    }

    /// Returns the process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Writes a line to the standard input of the process. An error is ignored, because it means
    /// that the process has exited, and the caller notices that when it waits for output.
    pub fn write_line(&mut self, line: &str) {
        if let Some(stdin) = &mut self.stdin
            && writeln!(stdin, "{line}").and_then(|()| stdin.flush()).is_err()
        {
            self.stdin = None;
        }
    }

    /// Closes the standard input of the process.
    pub fn close_stdin(&mut self) {
        self.stdin = None;
    }

    /// Returns all lines that the process has printed so far.
    pub fn lines(&self) -> Vec<String> {
        self.shared.lock().lines.clone()
    }

    /// Waits until the line at index `position` has been printed, and returns all lines from there
    /// on. Returns an empty list if the output ends before that line.
    ///
    /// # Panics
    ///
    /// Panics if the wait times out.
    pub fn lines_from(&self, position: usize, timeout: Duration) -> Vec<String> {
        let (lines, open) = self.shared.wait_for_lines(position, timeout);
        assert!(!lines.is_empty() || !open, "no output for {timeout:?} after:\n{}", self.tail(20));
        lines
    }

    /// Waits for the `count` lines after those that earlier calls have returned.
    ///
    /// # Panics
    ///
    /// Panics if the process exits first, or the wait times out.
    pub fn next_lines(&self, count: usize) -> Vec<String> {
        let first = self.shared.lock().consumed;
        let is_closed = self.lines_from(first + count - 1, WAIT_MAX).is_empty();
        assert!(!is_closed, "the output has ended after:\n{}", self.tail(20));
        let mut output = self.shared.lock();
        output.consumed += count;
        output.lines[first..first + count].to_vec()
    }

    /// Waits for a line that contains `text`, and returns it.
    ///
    /// # Errors
    ///
    /// Fails if the process exits first, or the wait times out. The error includes the last lines
    /// of output.
    pub fn wait_for_line(&self, text: &str, timeout: Duration) -> Result<String, String> {
        self.wait_for_line_with(&[text], timeout)
    }

    /// Waits for a line that contains all of `texts`, and returns it.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::wait_for_line`].
    pub fn wait_for_line_with(&self, texts: &[&str], timeout: Duration) -> Result<String, String> {
        let deadline = Instant::now() + timeout;
        let mut position = 0;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let (lines, open) = self.shared.wait_for_lines(position, remaining);
            position += lines.len();
            let is_match = |line: &&String| texts.iter().all(|text| line.contains(text));
            if let Some(line) = lines.iter().find(is_match) {
                return Ok(line.clone());
            }
            if lines.is_empty() {
                let why = if open { "has not printed" } else { "ended before printing" };
                return Err(format!("{why} {texts:?}:\n{}", self.tail(20)));
            }
        }
    }

    /// Returns the last lines that the process has printed, at most `lines_max`.
    pub fn tail(&self, lines_max: usize) -> String {
        let output = self.shared.lock();
        let lines = &output.lines;
        lines[lines.len().saturating_sub(lines_max)..].join("\n")
    }

    /// Whether the process has exited.
    pub fn has_exited(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(Some(_)))
    }

    /// Sends a signal to the process.
    pub fn signal(&self, signal: Signal) {
        let pid = Pid::from_child(&self.child);
        // The process may have exited in the meantime. The caller notices that when it waits for
        // it.
        if let Err(error) = kill_process(pid, signal) {
            assert_eq!(error, rustix::io::Errno::SRCH, "signal {signal:?} to {pid:?}");
        }
    }

    /// Sends SIGTERM to the process.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    /// Closes the standard input, waits until the process has exited, and returns its exit code.
    ///
    /// # Panics
    ///
    /// Panics if the wait times out.
    pub fn wait_for_exit(mut self) -> Option<i32> {
        self.close_stdin();
        self.wait(WAIT_MAX).unwrap_or_else(|error| panic!("{error}")).code()
    }

    /// Kills the process with SIGKILL and waits until it has exited. Then the kernel has released
    /// its files, locks and ports.
    pub fn kill(&mut self) {
        self.child.kill().expect("a child that has not been waited for can be killed");
        self.child.wait().expect("a child can be waited for");
    }

    /// Waits until the process has exited and all its output has been read.
    ///
    /// # Errors
    ///
    /// Fails if the process is still running after the timeout. The error includes the last lines
    /// of output.
    pub fn wait(&mut self, timeout: Duration) -> Result<ExitStatus, String> {
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(status) = self.child.try_wait().expect("a child can be waited for") {
                self.shared.wait_for_eof(timeout);
                return Ok(status);
            }
            if Instant::now() >= deadline {
                return Err(format!("still running after {timeout:?}:\n{}", self.tail(20)));
            }
            thread::sleep(Duration::from_millis(5));
        }
    }
}

/// Runs a command until it exits, with `input` on its standard input.
///
/// # Panics
///
/// Panics if the command cannot be started, or is still running after the timeout.
pub fn output(command: &mut Command, input: &str, timeout: Duration) -> std::process::Output {
    let mut child = spawn_isolated(command.stderr(Stdio::piped()));
    // This fails if the command exits without reading its input.
    drop(child.stdin.take().expect("stdin is piped").write_all(input.as_bytes()));
    let pid = Pid::from_child(&child);
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || sender.send(child.wait_with_output()));
    let Ok(output) = receiver.recv_timeout(timeout) else {
        let killed = kill_process(pid, Signal::KILL);
        panic!("{command:?} is still running after {timeout:?}; SIGKILL: {killed:?}");
    };
    output.expect("a child can be waited for")
}

/// Runs a command that must succeed. Returns its standard output.
#[track_caller]
pub fn succeed(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let [out, err] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success(), "{command:?}: {}\n{out}{err}", output.status);
    out.into_owned()
}

impl Drop for Process {
    fn drop(&mut self) {
        if !self.has_exited() {
            self.kill();
        }
    }
}

impl SharedOutput {
    fn lock(&self) -> MutexGuard<'_, Output> {
        self.output.lock()
    }

    /// Collects the lines of a stream until it ends, and writes them to the log if there is one.
    fn collect(&self, stream: impl Read, mut log: Option<impl Write>) {
        for line in BufReader::new(stream).split(b'\n') {
            let Ok(line) = line else { break };
            let line = String::from_utf8_lossy(&line).into_owned();
            if let Some(log) = &mut log {
                // The log is only read by people after a failure, so errors are ignored.
                drop(writeln!(log, "{line}"));
            }
            self.lock().lines.push(line);
            self.changed.notify_all();
        }
        self.lock().open_streams -= 1;
        self.changed.notify_all();
    }

    /// Waits until the line at index `position` exists, the output ends, or the timeout expires.
    /// Returns the lines from that index on, and whether more may follow.
    fn wait_for_lines(&self, position: usize, timeout: Duration) -> (Vec<String>, bool) {
        let mut output = self.lock();
        let must_wait =
            |output: &mut Output| output.lines.len() <= position && output.open_streams > 0;
        self.changed.wait_while_for(&mut output, must_wait, timeout);
        (output.lines[position.min(output.lines.len())..].to_vec(), output.open_streams > 0)
    }

    fn wait_for_eof(&self, timeout: Duration) {
        // The timeout is needed because a child of the process may keep the streams open.
        self.changed.wait_while_for(&mut self.lock(), |output| output.open_streams > 0, timeout);
    }
}

/// Starts a command without the inherited environment variables that could affect a test. etcd and
/// PostgreSQL binaries read settings from the environment, and most clients honor proxy variables.
fn spawn_isolated(command: &mut Command) -> Child {
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy().to_ascii_uppercase();
        let is_setting = ["ETCD_", "ETCDCTL_", "PG"].iter().any(|prefix| text.starts_with(prefix))
            || text.ends_with("_PROXY");
        if is_setting && command.get_envs().all(|(explicit, _)| explicit != name) {
            command.env_remove(name);
        }
    }
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    child.unwrap_or_else(|error| panic!("{:?} cannot be started: {error}", command.get_program()))
}
