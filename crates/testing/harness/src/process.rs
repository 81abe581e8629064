//! Child processes, whose output is collected line by line.

use std::fs::OpenOptions;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use rustix::process::{Pid, Signal, kill_process};

use crate::wait::PATIENCE;

/// A child process and every line that it has printed to standard output or standard error.
/// Dropping it kills the process.
///
/// Threads read both streams all the time, so the child never blocks on a full pipe. If this
/// process dies, the pipes break, which makes most children exit.
#[derive(Debug)]
pub struct Process {
    child: Child,
    stdin: Option<ChildStdin>,
    printed: Arc<Printed>,
}

#[derive(Debug)]
struct Printed {
    output: Mutex<Output>,
    more: Condvar,
}

#[derive(Debug)]
struct Output {
    lines: Vec<String>,
    /// The number of lines that [`Process::next_lines`] has returned.
    taken: usize,
    /// The number of streams that have not ended. At 0, `lines` is complete.
    open: usize,
}

impl Process {
    /// Starts a command. If `log` is given, each line is also appended to that file.
    ///
    /// # Panics
    ///
    /// If the command cannot be started.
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
        let output = Mutex::new(Output { lines: Vec::new(), taken: 0, open: streams.len() });
        let printed = Arc::new(Printed { output, more: Condvar::new() });
        for stream in streams {
            let printed = Arc::clone(&printed);
            let log = log.map(|path| {
                OpenOptions::new()
                    .create(true)
                    .append(true)
                    .open(path)
                    .unwrap_or_else(|error| panic!("log {}: {error}", path.display()))
            });
            thread::spawn(move || printed.keep(stream, log));
        }
        let stdin = child.stdin.take();
        Self { child, stdin, printed }
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Writes a line to the standard input of the process. An error is ignored, because it means
    /// that the process has exited, and the caller notices that when it waits for output.
    pub fn tell(&mut self, line: &str) {
        if let Some(stdin) = &mut self.stdin
            && writeln!(stdin, "{line}").and_then(|()| stdin.flush()).is_err()
        {
            self.stdin = None;
        }
    }

    /// Closes the standard input of the process.
    pub fn end_input(&mut self) {
        self.stdin = None;
    }

    /// All lines that the process has printed so far.
    pub fn lines(&self) -> Vec<String> {
        self.printed.lock().lines.clone()
    }

    /// Waits until there is at least one line from this position on, and returns all lines from
    /// there. Returns none if the output has ended.
    ///
    /// # Panics
    ///
    /// If the process prints nothing until the timeout.
    pub fn lines_from(&self, position: usize, within: Duration) -> Vec<String> {
        let (lines, open) = self.printed.wait_beyond(position, within);
        assert!(!lines.is_empty() || !open, "no output for {within:?} after:\n{}", self.tail(20));
        lines
    }

    /// Waits for the `count` lines after those that earlier calls have returned.
    ///
    /// # Panics
    ///
    /// If the process exits first, or the wait times out.
    pub fn next_lines(&self, count: usize) -> Vec<String> {
        let first = self.printed.lock().taken;
        let has_ended = self.lines_from(first + count - 1, PATIENCE).is_empty();
        assert!(!has_ended, "the output has ended after:\n{}", self.tail(20));
        let mut output = self.printed.lock();
        output.taken += count;
        output.lines[first..first + count].to_vec()
    }

    /// Waits for a line that contains this text.
    ///
    /// # Errors
    ///
    /// If the process exits first, or the wait times out. The error contains the last lines.
    pub fn wait_for_line(&self, text: &str, within: Duration) -> Result<String, String> {
        self.wait_for_line_with(&[text], within)
    }

    /// Waits for a line that contains all of these texts.
    ///
    /// # Errors
    ///
    /// As [`Self::wait_for_line`].
    pub fn wait_for_line_with(&self, texts: &[&str], within: Duration) -> Result<String, String> {
        let deadline = Instant::now() + within;
        let mut position = 0;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let (lines, open) = self.printed.wait_beyond(position, left);
            position += lines.len();
            let fits = |line: &&String| texts.iter().all(|text| line.contains(text));
            if let Some(line) = lines.iter().find(fits) {
                return Ok(line.clone());
            }
            if lines.is_empty() {
                let why = if open { "has not printed" } else { "ended before printing" };
                return Err(format!("{why} {texts:?}:\n{}", self.tail(20)));
            }
        }
    }

    /// The last lines that the process printed.
    pub fn tail(&self, lines_max: usize) -> String {
        let output = self.printed.lock();
        let lines = &output.lines;
        lines[lines.len().saturating_sub(lines_max)..].join("\n")
    }

    /// Whether the process has exited.
    pub fn has_ended(&mut self) -> bool {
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
    /// If the wait times out.
    pub fn end(mut self) -> Option<i32> {
        self.end_input();
        self.wait(PATIENCE).unwrap_or_else(|error| panic!("{error}")).code()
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
    /// If the process is still running after the timeout. The error contains the last lines.
    pub fn wait(&mut self, within: Duration) -> Result<ExitStatus, String> {
        let deadline = Instant::now() + within;
        loop {
            if let Some(status) = self.child.try_wait().expect("a child can be waited for") {
                self.printed.wait_for_end(within);
                return Ok(status);
            }
            if Instant::now() >= deadline {
                return Err(format!("still running after {within:?}:\n{}", self.tail(20)));
            }
            thread::sleep(Duration::from_millis(5));
        }
    }
}

/// Runs a command until it exits, with `input` on its standard input.
///
/// # Panics
///
/// If the command cannot be started, or is still running after the timeout.
pub fn output(command: &mut Command, input: &str, within: Duration) -> std::process::Output {
    let mut child = spawn_isolated(command.stderr(Stdio::piped()));
    // This fails if the command exits without reading its input.
    drop(child.stdin.take().expect("stdin is piped").write_all(input.as_bytes()));
    let (pid, (sender, ended)) = (Pid::from_child(&child), mpsc::channel());
    thread::spawn(move || sender.send(child.wait_with_output()));
    let Ok(output) = ended.recv_timeout(within) else {
        let killed = kill_process(pid, Signal::KILL);
        panic!("{command:?} is still running after {within:?}; SIGKILL: {killed:?}");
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
        if !self.has_ended() {
            self.kill();
        }
    }
}

impl Printed {
    fn lock(&self) -> MutexGuard<'_, Output> {
        self.output.lock()
    }

    /// Collects the lines of a stream until it ends, and writes them to the log if there is one.
    fn keep(&self, stream: impl Read, mut log: Option<impl Write>) {
        for line in BufReader::new(stream).split(b'\n') {
            let Ok(line) = line else { break };
            let line = String::from_utf8_lossy(&line).into_owned();
            if let Some(log) = &mut log {
                // The log is only read by people after a failure, so errors are ignored.
                drop(writeln!(log, "{line}"));
            }
            self.lock().lines.push(line);
            self.more.notify_all();
        }
        self.lock().open -= 1;
        self.more.notify_all();
    }

    /// Waits until there are lines from this position on, or until the output has ended. Returns
    /// these lines, and whether more lines may follow.
    fn wait_beyond(&self, position: usize, within: Duration) -> (Vec<String>, bool) {
        let mut output = self.lock();
        let is_awaited = |output: &mut Output| output.lines.len() <= position && output.open > 0;
        self.more.wait_while_for(&mut output, is_awaited, within);
        (output.lines[position.min(output.lines.len())..].to_vec(), output.open > 0)
    }

    fn wait_for_end(&self, within: Duration) {
        // The wait has a timeout, because a child of the process may keep the streams open for
        // long.
        self.more.wait_while_for(&mut self.lock(), |output| output.open > 0, within);
    }
}

/// Starts a command without the inherited variables that would change a test: the programs of etcd
/// and PostgreSQL read their settings from variables, and most clients would connect to a proxy.
fn spawn_isolated(command: &mut Command) -> Child {
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy().to_ascii_uppercase();
        let is_setting = ["ETCD_", "ETCDCTL_", "PG"].iter().any(|prefix| text.starts_with(prefix))
            || text.ends_with("_PROXY");
        if is_setting && command.get_envs().all(|(given, _)| given != name) {
            command.env_remove(name);
        }
    }
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    child.unwrap_or_else(|error| panic!("{:?} cannot be started: {error}", command.get_program()))
}
