//! The kinds of values that flags have, read as Go's `flag` package reads them.

use std::time::Duration;

use go::{Base, NumberError};
use urls::Urls;

use crate::gates::Gates;

/// What a flag holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SettingType {
    /// Needs no value: the flag alone means true.
    Bool,
    /// As in `1m30s`.
    Duration,
    /// A duration that can begin with days, as in `7d12h`.
    Period,
    /// As in `Name=true,Other=false`; each further use adds to it.
    Gates,
    /// 64 bits.
    Int,
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// URLs, separated by commas, or `*` for all.
    Origins,
    /// Some of these words, separated by commas.
    SomeOf(&'static [&'static str]),
    /// Anything.
    Text,
    /// 64 bits.
    Uint,
    /// 32 bits.
    Uint32,
    /// URLs, separated by commas.
    Urls,
}

/// A value of one of the kinds.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Value {
    Bool(bool),
    /// Go's durations have a sign.
    Duration {
        nanoseconds: i64,
    },
    Gates(Gates),
    Int(i64),
    Text(String),
    Uint(u64),
    Urls(Urls),
}

impl SettingType {
    /// Reads a value of this kind. The error is the reason that Go's message gives.
    pub(crate) fn parse(self, text: &str) -> Result<Value, String> {
        match self {
            Self::Bool => go::parse_bool(text).map(Value::Bool).map_err(of_flag),
            // Go's `flag` package does not say what is wrong with a duration.
            Self::Duration => go::parse_nanoseconds(text)
                .map(|nanoseconds| Value::Duration { nanoseconds })
                .map_err(|_| "parse error".to_owned()),
            Self::Period => Self::Duration.parse(&go::format_duration(go::parse_period(text)?)),
            Self::Gates => Gates::parse(text).map(Value::Gates),
            Self::Int => go::parse_int(text, Base::AsWritten).map(Value::Int).map_err(of_flag),
            Self::OneOf(words) if words.contains(&text) => Ok(Value::Text(text.to_owned())),
            Self::OneOf(_) => Err("invalid value".to_owned()),
            Self::Origins if text != "*" => Self::Urls.parse(text),
            Self::Origins | Self::Text => Ok(Value::Text(text.to_owned())),
            Self::SomeOf(words) => match text.split(',').find(|word| !words.contains(word)) {
                Some(word) => Err(format!("invalid value {}", go::quote(word.as_bytes()))),
                None => Ok(Value::Text(text.to_owned())),
            },
            Self::Uint => go::parse_uint(text, Base::AsWritten).map(Value::Uint).map_err(of_flag),
            // etcd reads these flags itself, so the message is a different one.
            Self::Uint32 => go::parse_uint32(text, Base::AsWritten)
                .map(|number| Value::Uint(number.into()))
                .map_err(|error| error.to_string()),
            Self::Urls => {
                Urls::parse_list(text).map(Value::Urls).map_err(|error| error.to_string())
            }
        }
    }
}

fn of_flag(error: NumberError) -> String {
    error.of_flag().to_owned()
}

impl Value {
    /// The duration, or `None` if it is not positive.
    pub(crate) fn positive_duration(&self) -> Option<Duration> {
        match self {
            Self::Duration { nanoseconds } if *nanoseconds > 0 => {
                Some(Duration::from_nanos(nanoseconds.unsigned_abs()))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests;
