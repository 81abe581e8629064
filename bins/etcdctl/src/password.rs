//! Reads passwords from the terminal or from standard input.

use std::io::{self, IsTerminal, Write, stdin, stdout};

use crate::failure::{CliFailure, ExitKind};

/// Prompts for the password of an existing user.
pub(crate) fn prompt_existing() -> Result<String, CliFailure> {
    read("Password: ").map_err(|error| CliFailure::new(ExitKind::Error, error.to_string()))
}

/// Prompts for the password at the destination cluster of `make-mirror`.
pub(crate) fn prompt_destination() -> Result<String, CliFailure> {
    Ok(read("Destination Password: ")?)
}

/// Prompts twice for a user's new password.
pub(crate) fn prompt_new(user: &str) -> Result<String, CliFailure> {
    let read = |prompt: String| {
        read(&prompt)
            .map_err(|error| CliFailure::bad_arguments(format!("failed to ask password: {error}")))
    };
    let password = read(format!("Password of {user}: "))?;
    if password.is_empty() {
        return Err(CliFailure::bad_arguments("empty password"));
    }
    if read(format!("Type password of {user} again for confirmation: "))? != password {
        return Err(CliFailure::bad_arguments("given passwords are different"));
    }
    Ok(password)
}

/// Reads one line from standard input, and trims surrounding whitespace.
pub(crate) fn read_line() -> io::Result<String> {
    let mut line = String::new();
    // All readers of standard input share one buffer, so a later reader continues at the next line.
    stdin().read_line(&mut line)?;
    Ok(line.trim().to_owned())
}

/// Reads a password from the terminal without echoing it, or from a pipe.
fn read(prompt: &str) -> io::Result<String> {
    if stdin().is_terminal() {
        return Ok(rpassword::prompt_password(prompt)?.trim().to_owned());
    }
    let mut out = stdout().lock();
    out.write_all(prompt.as_bytes())?;
    out.flush()?;
    let password = read_line()?;
    out.write_all(b"\n")?;
    Ok(password)
}
