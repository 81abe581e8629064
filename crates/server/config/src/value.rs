//! The value types of flags, which are parsed as Go's `flag` package parses them.

use std::time::Duration;

use go::{NumberBase, NumberError};
use urls::Urls;

use crate::gates::{FeatureGates, GateError};

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SettingType {
    /// A boolean. The flag without a value means true.
    Bool,
    /// A Go duration, such as `1m30s`.
    Duration,
    /// A duration that may start with days, such as `7d12h`.
    Period,
    /// Feature gates, such as `Name=true,Other=false`. Repeating the flag adds to them.
    Gates,
    /// A signed 64-bit integer.
    Int,
    /// One of these choices.
    OneOf(&'static [&'static str]),
    /// Comma-separated URLs, or `*` for all.
    Origins,
    /// A comma-separated subset of these choices.
    SomeOf(&'static [&'static str]),
    /// Any string.
    Text,
    /// An unsigned 64-bit integer.
    Uint,
    /// An unsigned 32-bit integer.
    Uint32,
    /// Comma-separated URLs.
    Urls,
}

/// The parsed value of a flag.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum SettingValue {
    Bool(bool),
    /// Go's durations are signed.
    Duration {
        nanoseconds: i64,
    },
    Gates(FeatureGates),
    Int(i64),
    Text(String),
    Uint(u64),
    Urls(Urls),
}

/// Why a text is not a valid value for a flag. The messages are etcd's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ValueError {
    #[error("{}", .0.flag_message())]
    Number(NumberError),
    #[error(transparent)]
    Uint32(NumberError),
    #[error("parse error")]
    Duration,
    #[error(transparent)]
    Period(#[from] go::DurationError),
    #[error(transparent)]
    Gates(#[from] GateError),
    #[error("invalid value")]
    NotAChoice,
    #[error("invalid value {item}")]
    UnknownListItem { item: String },
    #[error(transparent)]
    Urls(urls::BadUrl),
}

impl SettingType {
    /// Parses a value of this type. Errors have the same messages as in etcd.
    pub(crate) fn parse(self, text: &str) -> Result<SettingValue, ValueError> {
        match self {
            Self::Bool => go::parse_bool(text).map(SettingValue::Bool).map_err(ValueError::Number),
            // Go's `flag` package reports only "parse error" for an invalid duration.
            Self::Duration => go::parse_nanoseconds(text)
                .map(|nanoseconds| SettingValue::Duration { nanoseconds })
                .map_err(|_| ValueError::Duration),
            Self::Period => Self::Duration.parse(&go::format_duration(go::parse_period(text)?)),
            Self::Gates => Ok(SettingValue::Gates(FeatureGates::parse(text)?)),
            Self::Int => go::parse_int(text, NumberBase::FromPrefix)
                .map(SettingValue::Int)
                .map_err(ValueError::Number),
            Self::OneOf(choices) if choices.contains(&text) => {
                Ok(SettingValue::Text(text.to_owned()))
            }
            Self::OneOf(_) => Err(ValueError::NotAChoice),
            Self::Origins if text != "*" => Self::Urls.parse(text),
            Self::Origins | Self::Text => Ok(SettingValue::Text(text.to_owned())),
            Self::SomeOf(choices) => match text.split(',').find(|item| !choices.contains(item)) {
                Some(item) => Err(ValueError::UnknownListItem { item: go::quote(item.as_bytes()) }),
                None => Ok(SettingValue::Text(text.to_owned())),
            },
            Self::Uint => go::parse_uint(text, NumberBase::FromPrefix)
                .map(SettingValue::Uint)
                .map_err(ValueError::Number),
            // etcd parses these flags with its own code, so the error message differs.
            Self::Uint32 => go::parse_uint32(text, NumberBase::FromPrefix)
                .map(|number| SettingValue::Uint(number.into()))
                .map_err(ValueError::Uint32),
            Self::Urls => Urls::parse_list(text).map(SettingValue::Urls).map_err(ValueError::Urls),
        }
    }
}

impl SettingValue {
    /// Returns the duration, or `None` if it is not positive.
    pub(crate) fn positive_duration(&self) -> Option<Duration> {
        match self {
            Self::Duration { nanoseconds } if *nanoseconds > 0 => {
                Some(Duration::from_nanos(nanoseconds.unsigned_abs()))
            }
            _ => None,
        }
    }
}

pub(crate) fn saturating_usize(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

pub(crate) fn saturating_u32(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;
