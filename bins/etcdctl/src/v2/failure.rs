//! Errors, exit codes and standard output for the v2 commands.

use std::fmt::Display;
use std::process::ExitCode;

use cmdline::failure::write_stdout;
use v2client::Error;

/// The exit codes of etcd's v2 commands.
#[derive(Clone, Copy)]
pub(super) enum V2Exit {
    /// Invalid arguments, or any failure of a member, user or role command.
    Error = 1,
    /// No endpoint accepts a connection.
    BadConnection = 2,
    /// The command does not exist.
    UnknownCommand = 3,
    /// A key request failed.
    Server = 4,
    /// At least one member is not healthy.
    NotHealthy = 5,
}

/// A failed command: its exit code, and the message to print to standard error.
pub(super) struct V2Failure {
    exit: V2Exit,
    text: Option<String>,
}

impl V2Failure {
    pub(super) fn new(exit: V2Exit, text: impl Display) -> Self {
        Self { exit, text: Some(text.to_string()) }
    }

    pub(super) fn silent(exit: V2Exit) -> Self {
        Self { exit, text: None }
    }

    /// Creates a failure with exit code 1 and no `Error:` prefix.
    pub(super) fn plain(text: impl Display) -> Self {
        Self::new(V2Exit::Error, text)
    }

    /// Creates a failure whose message starts with `Error:` and two spaces, as in etcd.
    pub(super) fn labeled(exit: V2Exit, text: impl Display) -> Self {
        Self::new(exit, format!("Error:  {text}"))
    }

    /// Like [`Self::labeled`], for a client error. As in etcd, each failed attempt is listed again
    /// after the error message.
    pub(super) fn detailed(exit: V2Exit, error: &Error) -> Self {
        let mut text = error.to_string();
        if let Error::Unavailable(attempts) = error {
            text.push('\n');
            for (number, attempt) in attempts.iter().enumerate() {
                text.push_str(&format!("error #{number}: {}\n", attempt.message));
            }
        }
        Self::labeled(exit, text)
    }

    pub(super) fn report(self) -> ExitCode {
        if let Some(text) = self.text {
            eprintln!("{text}");
        }
        ExitCode::from(self.exit as u8)
    }
}

/// Writes to standard output. An error has no message, because the usual cause is a closed pipe.
pub(super) fn print(text: impl AsRef<str>) -> Result<(), V2Failure> {
    write_stdout(text.as_ref().as_bytes()).map_err(|_| V2Failure::silent(V2Exit::Error))
}
