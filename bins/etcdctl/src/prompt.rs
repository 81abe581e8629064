//! Questions to the operator. They go to standard error, so that the output stays usable.

use std::io::{IsTerminal, stderr, stdin};

use crate::failure::CliFailure;

/// Whether a person sees a question and can reply. Otherwise a script runs the command.
pub(crate) fn is_interactive() -> bool {
    stdin().is_terminal() && stderr().is_terminal()
}

/// Reads a line; `None` at the end of the input.
pub(crate) fn read_reply(prompt: &str) -> Result<Option<String>, CliFailure> {
    eprint!("{prompt} ");
    let mut line = String::new();
    Ok((stdin().read_line(&mut line)? > 0).then(|| line.trim().to_owned()))
}

/// Asks a question whose default is no.
pub(crate) fn confirm(prompt: &str) -> Result<bool, CliFailure> {
    let reply = read_reply(&format!("{prompt} [y/N]"))?.unwrap_or_default();
    Ok(["y", "yes"].contains(&&*reply.to_lowercase()))
}
