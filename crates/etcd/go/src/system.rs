//! Errors of the operating system.

use std::io;

/// The text of a system error as Go's programs print it: it begins with a lower-case letter and has
/// no error number.
#[must_use]
pub fn os_error_message(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or(&text);
    let mut letters = text.chars();
    letters.next().map_or_else(String::new, |first| first.to_lowercase().chain(letters).collect())
}
