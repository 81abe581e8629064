//! Questions to the operator. They go to standard error, so that the output stays usable.

use std::io::{IsTerminal, stderr, stdin};

use crate::failure::Failure;

/// Whether a person sees a question and can reply. Otherwise a script runs the command.
pub(crate) fn is_interactive() -> bool {
    stdin().is_terminal() && stderr().is_terminal()
}

/// Reads a line; `None` at the end of the input.
pub(crate) fn reply(question: &str) -> Result<Option<String>, Failure> {
    eprint!("{question} ");
    let mut line = String::new();
    Ok((stdin().read_line(&mut line)? > 0).then(|| line.trim().to_owned()))
}

/// Asks a question whose default is no.
pub(crate) fn confirm(question: &str) -> Result<bool, Failure> {
    let reply = reply(&format!("{question} [y/N]"))?.unwrap_or_default();
    Ok(["y", "yes"].contains(&&*reply.to_lowercase()))
}
