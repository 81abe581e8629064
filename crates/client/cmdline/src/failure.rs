//! Failures of a command, with etcd's exit codes.

use std::io::Write;
use std::process::ExitCode;

use crate::flags::FlagError;

/// The exit codes of etcd's programs.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ExitKind {
    /// Every failure without a code of its own, such as a request that a member rejects.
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
    /// The reader of standard output has gone. Shells report this status for a death by SIGPIPE.
    BrokenPipe = 141,
}

/// Why a command failed, and what the program prints before it exits.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CliFailure {
    /// The exit code.
    pub exit: ExitKind,
    /// The error message; none if the command has already printed it.
    pub message: Option<String>,
    /// Log lines to print first, where etcd's program writes to its log.
    pub log_lines: Option<String>,
    /// The usage text of the command, if its flags were wrong.
    pub usage: Option<String>,
    /// The long name of the flag that the command does not have, if that is the reason.
    pub unknown_flag: Option<String>,
}

impl CliFailure {
    /// A failure with an error message.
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

    /// A failure to parse the flags of the command with this usage text.
    #[must_use]
    pub fn bad_flags(error: FlagError, usage: String) -> Self {
        let failure = Self { usage: Some(usage), ..Self::new(ExitKind::Error, error.to_string()) };
        match error {
            FlagError::Unknown(name) => Self { unknown_flag: Some(name), ..failure },
            _ => failure,
        }
    }

    /// A failure whose error message has already been printed.
    #[must_use]
    pub fn silent(exit: ExitKind) -> Self {
        Self { exit, message: None, log_lines: None, usage: None, unknown_flag: None }
    }

    /// A failure that prints log lines and no error message.
    #[must_use]
    pub fn log_lines(exit: ExitKind, lines: String) -> Self {
        Self { exit, message: None, log_lines: Some(lines), usage: None, unknown_flag: None }
    }

    /// A failure with the exit code [`ExitKind::BadArguments`].
    #[must_use]
    pub fn bad_arguments(message: impl Into<String>) -> Self {
        Self::new(ExitKind::BadArguments, message)
    }

    /// A failure with the exit code [`ExitKind::BadFeature`].
    #[must_use]
    pub fn bad_feature(message: impl Into<String>) -> Self {
        Self::new(ExitKind::BadFeature, message)
    }

    /// A failure with the exit code [`ExitKind::InvalidInput`].
    #[must_use]
    pub fn invalid_input(message: impl Into<String>) -> Self {
        Self::new(ExitKind::InvalidInput, message)
    }

    /// Prints the failure to standard error, and returns the exit code of the program.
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
/// If standard output cannot be written. The failure has no message, because the usual reason is a
/// pipe that the reader has closed on purpose.
pub fn write_stdout(bytes: &[u8]) -> Result<(), CliFailure> {
    let mut out = std::io::stdout().lock();
    out.write_all(bytes).and_then(|()| out.flush()).map_err(|error| match error.kind() {
        std::io::ErrorKind::BrokenPipe => CliFailure::silent(ExitKind::BrokenPipe),
        _ => CliFailure::silent(ExitKind::Io),
    })
}
