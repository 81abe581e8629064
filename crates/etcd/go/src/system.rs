//! Formats operating system errors as Go does.

use std::io;

/// Returns the message of an OS error as Go prints it: with a lower-case first letter, and without
/// the error number.
#[must_use]
pub fn os_error_message(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or(&text);
    let mut letters = text.chars();
    letters.next().map_or_else(String::new, |first| first.to_lowercase().chain(letters).collect())
}
