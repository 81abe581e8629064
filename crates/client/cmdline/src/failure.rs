//! Command failures, and the exit codes that etcd's tools use for them.

use std::io::Write;
use std::process::ExitCode;

use crate::flags::FlagError;

/// The exit codes of `etcdctl` and `etcdutl`, as in etcd.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ExitKind {
    /// Any failure without a more specific code, such as a request that a member rejects.
    Error = 1,
    /// The client cannot be created, or leases cannot be listed, read or renewed.
    BadConnection = 2,
    /// The text on standard input is invalid.
    InvalidInput = 3,
    /// A format, an option or a command does not exist, or is not supported.
    BadFeature = 4,
    /// The server ended a stream that should continue, such as a watch.
    Interrupted = 5,
    /// Standard input cannot be read, or standard output cannot be written.
    Io = 6,
    /// Arguments are missing, superfluous or invalid.
    BadArguments = 128,
    /// The reader of standard output closed the pipe. Shells report the same status for a process
    /// killed by SIGPIPE.
    BrokenPipe = 141,
}

/// The failure of a command: its exit code, and the text to print before the process exits.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CliFailure {
    /// The exit code.
    pub exit: ExitKind,
    /// The error message, or `None` if the command has already printed it.
    pub message: Option<String>,
    /// Log lines to print before the message, for cases where etcd's tool writes to its log.
    pub log_lines: Option<String>,
    /// The command's usage text, if its flags were invalid.
    pub usage: Option<String>,
    /// The long name of the unknown flag, if that is the cause.
    pub unknown_flag: Option<String>,
}

impl CliFailure {
    /// Creates a failure with an error message.
    #[must_use]
    pub fn new(exit: ExitKind, message: impl Into<String>) -> Self {
        Self {
            exit,
            message: Some(message.into()),
            log_lines: None,
            usage: None,
            unknown_flag: None,
        }
    }

    /// Creates a failure for a flag parsing error, which also prints the command's usage text.
    #[must_use]
    pub fn bad_flags(error: FlagError, usage: String) -> Self {
        let failure = Self { usage: Some(usage), ..Self::new(ExitKind::Error, error.to_string()) };
        match error {
            FlagError::Unknown(name) => Self { unknown_flag: Some(name), ..failure },
            _ => failure,
        }
    }

    /// Creates a failure that prints nothing, for example because its message has already been
    /// printed.
    #[must_use]
    pub fn silent(exit: ExitKind) -> Self {
        Self { exit, message: None, log_lines: None, usage: None, unknown_flag: None }
    }

    /// Creates a failure that prints log lines and no error message.
    #[must_use]
    pub fn log_lines(exit: ExitKind, lines: String) -> Self {
        Self { exit, message: None, log_lines: Some(lines), usage: None, unknown_flag: None }
    }

    /// Creates a failure with the exit code [`ExitKind::BadArguments`].
    #[must_use]
    pub fn bad_arguments(message: impl Into<String>) -> Self {
        Self::new(ExitKind::BadArguments, message)
    }

    /// Creates a failure with the exit code [`ExitKind::BadFeature`].
    #[must_use]
    pub fn bad_feature(message: impl Into<String>) -> Self {
        Self::new(ExitKind::BadFeature, message)
    }

    /// Creates a failure with the exit code [`ExitKind::InvalidInput`].
    #[must_use]
    pub fn invalid_input(message: impl Into<String>) -> Self {
        Self::new(ExitKind::InvalidInput, message)
    }

    /// Prints the failure to standard error, and returns the process's exit code.
    pub fn report(self) -> ExitCode {
        if let Some(lines) = &self.log_lines {
            eprintln!("{lines}");
        }
        if let Some(message) = &self.message {
            eprintln!("Error: {message}");
        }
        if let Some(usage) = &self.usage {
            eprintln!("{usage}");
        }
        ExitCode::from(self.exit as u8)
    }
}

impl<E: std::error::Error> From<E> for CliFailure {
    fn from(error: E) -> Self {
        Self::new(ExitKind::Error, error.to_string())
    }
}

/// Writes to standard output and flushes it.
///
/// # Errors
///
/// Fails if standard output cannot be written. The failure has no message, because the usual cause
/// is a reader that closed the pipe on purpose.
pub fn write_stdout(bytes: &[u8]) -> Result<(), CliFailure> {
    let mut out = std::io::stdout().lock();
    out.write_all(bytes).and_then(|()| out.flush()).map_err(|error| match error.kind() {
        std::io::ErrorKind::BrokenPipe => CliFailure::silent(ExitKind::BrokenPipe),
        _ => CliFailure::silent(ExitKind::Io),
    })
}
