//! Parses and formats numbers, durations and quoted strings exactly as Go's standard library does.
//!
//! etcd's flags, responses and logs use these formats. Error messages match Go's, too. This crate
//! contains no etcd logic.
//!
//! # Where to start
//!
//! [`parse_duration`], [`parse_int`] and [`quote()`].

mod duration;
mod input;
mod number;
mod quote;
mod size;
mod system;
mod time;

#[cfg(test)]
mod tests;

pub use self::duration::{
    DurationError, format_duration, parse_duration, parse_nanoseconds, parse_period,
};
pub use self::input::{read_input, read_input_to_string};
pub use self::number::{
    NumberBase, NumberError, format_size, hex16, parse_bool, parse_int, parse_uint, parse_uint32,
};
pub use self::quote::{escape, escape_all, quote, quote_each, unquote};
pub use self::size::parse_size;
pub use self::system::os_error_message;
pub use self::time::log_time;
