//! Interactive prompts. They are printed to standard error, so that standard output stays
//! parseable.

use std::io::{IsTerminal, stderr, stdin};

use crate::failure::CliFailure;

/// Returns whether a user can see and reply to a prompt. If not, a script is running the command.
pub(crate) fn is_interactive() -> bool {
    stdin().is_terminal() && stderr().is_terminal()
}

/// Prints `prompt` and reads one line. Returns `None` at the end of the input.
pub(crate) fn read_reply(prompt: &str) -> Result<Option<String>, CliFailure> {
    eprint!("{prompt} ");
    let mut line = String::new();
    Ok((stdin().read_line(&mut line)? > 0).then(|| line.trim().to_owned()))
}

/// Prompts for yes or no. The default is no.
pub(crate) fn confirm(prompt: &str) -> Result<bool, CliFailure> {
    let reply = read_reply(&format!("{prompt} [y/N]"))?.unwrap_or_default();
    Ok(["y", "yes"].contains(&&*reply.to_lowercase()))
}
