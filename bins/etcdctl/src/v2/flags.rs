//! Parses the flags of the v2 commands like Go's `flag` package: a flag starts with one or two
//! dashes, and single-letter flags cannot be combined.

use std::time::Duration;

use go::{NumberBase, parse_bool, parse_duration, parse_int, quote};

/// A flag of a command.
pub(super) struct V2Flag {
    /// The name and its aliases.
    pub(super) names: &'static [&'static str],
    pub(super) kind: V2FlagType,
    pub(super) help: &'static str,
}

/// The type of a flag's value.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum V2FlagType {
    Switch,
    Number,
    Duration,
    Text,
}

/// The flag that every command has.
pub(super) const HELP: V2Flag =
    V2Flag { names: &["help", "h"], kind: V2FlagType::Switch, help: "show help" };

/// Where a command's flags may appear.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum FlagPlacement {
    /// Only before the first argument, which names a subcommand.
    FlagsFirst,
    /// Anywhere before `--`. After the first argument, an unknown flag is treated as an argument.
    Mixed,
}

#[derive(Clone)]
enum V2FlagValue {
    Switch(bool),
    Number(i64),
    Duration(Duration),
    Text(Vec<u8>),
}

/// A command's parsed flags and positional arguments.
#[derive(Clone, Default)]
pub(super) struct V2Args {
    values: Vec<(&'static str, V2FlagValue)>,
    pub(super) arguments: Vec<Vec<u8>>,
    /// The number of arguments before `--`, if the command line contains that separator.
    pub(super) separator: Option<usize>,
}

impl V2Args {
    /// Parses a command line. Error messages match Go's.
    pub(super) fn new(
        flags: &[V2Flag],
        placement: FlagPlacement,
        words: &[Vec<u8>],
    ) -> Result<Self, String> {
        let mut parsed = Self::default();
        let mut words = words.iter();
        while let Some(word) = words.next() {
            if word == b"--" {
                parsed.separator = Some(parsed.arguments.len());
                break;
            }
            if let Some((name, inline_value)) = split_flag(word) {
                let mut known = flags.iter().chain([&HELP]);
                if let Some(flag) = known.find(|flag| flag.names.contains(&name.as_str())) {
                    let text = match inline_value {
                        Some(text) => text,
                        None if flag.kind == V2FlagType::Switch => b"true".as_slice(),
                        None => words
                            .next()
                            .map(Vec::as_slice)
                            .ok_or_else(|| format!("flag needs an argument: -{name}"))?,
                    };
                    parsed.values.push((flag.names[0], parse_value(flag.kind, &name, text)?));
                    continue;
                }
                if parsed.arguments.is_empty() {
                    return Err(not_defined(&name));
                }
            }
            parsed.arguments.push(word.clone());
            if placement == FlagPlacement::FlagsFirst {
                break;
            }
        }
        parsed.arguments.extend(words.cloned());
        Ok(parsed)
    }

    /// Fails if a word after the first `expected_count` arguments looks like a flag.
    pub(super) fn reject_unknown_flags(&self, expected_count: usize) -> Result<(), String> {
        let before_separator = self.arguments.iter().take(self.separator.unwrap_or(usize::MAX));
        match before_separator.skip(expected_count).find_map(|word| split_flag(word)) {
            Some((name, _)) => Err(not_defined(&name)),
            None => Ok(()),
        }
    }

    pub(super) fn is_on(&self, name: &str) -> bool {
        matches!(self.last(name), Some(V2FlagValue::Switch(true)))
    }

    /// Returns the value of a number flag, or 0 if it is not set.
    pub(super) fn number(&self, name: &str) -> i64 {
        if let Some(V2FlagValue::Number(number)) = self.last(name) { *number } else { 0 }
    }

    pub(super) fn duration(&self, name: &str) -> Option<Duration> {
        if let Some(V2FlagValue::Duration(duration)) = self.last(name) {
            Some(*duration)
        } else {
            None
        }
    }

    /// Returns the value of a text flag. An empty value counts as unset.
    pub(super) fn bytes(&self, name: &str) -> Option<&[u8]> {
        match self.last(name) {
            Some(V2FlagValue::Text(text)) if !text.is_empty() => Some(text.as_slice()),
            _ => None,
        }
    }

    /// Like [`Self::bytes`], but converts the value to a string.
    pub(super) fn text(&self, name: &str) -> Option<String> {
        self.bytes(name).map(|text| String::from_utf8_lossy(text).into_owned())
    }

    /// Returns all values of a repeatable flag.
    pub(super) fn texts(&self, name: &str) -> Vec<String> {
        let texts = self.values.iter().filter_map(|(flag, value)| match value {
            V2FlagValue::Text(text) if *flag == name => {
                Some(String::from_utf8_lossy(text).into_owned())
            }
            _ => None,
        });
        texts.collect()
    }

    fn last(&self, name: &str) -> Option<&V2FlagValue> {
        self.values.iter().rfind(|(flag, _)| *flag == name).map(|(_, value)| value)
    }
}

/// Splits `-name=value` or `--name=value` into the name and the optional value. Returns `None` if
/// `word` does not look like a flag.
fn split_flag(word: &[u8]) -> Option<(String, Option<&[u8]>)> {
    let rest = word.strip_prefix(b"--").or_else(|| word.strip_prefix(b"-"));
    let mut parts = rest.filter(|rest| !rest.is_empty())?.splitn(2, |byte| *byte == b'=');
    let name = String::from_utf8_lossy(parts.next()?).into_owned();
    Some((name, parts.next()))
}

fn parse_value(kind: V2FlagType, name: &str, bytes: &[u8]) -> Result<V2FlagValue, String> {
    let text = String::from_utf8_lossy(bytes);
    let quoted = quote(bytes);
    let invalid = |reason: &str| format!("invalid value {quoted} for flag -{name}: {reason}");
    match kind {
        V2FlagType::Switch => parse_bool(&text)
            .map(V2FlagValue::Switch)
            .map_err(|_| format!("invalid boolean value {quoted} for -{name}: parse error")),
        V2FlagType::Number => parse_int(&text, NumberBase::FromPrefix)
            .map(V2FlagValue::Number)
            .map_err(|error| invalid(error.flag_message())),
        V2FlagType::Duration => {
            parse_duration(&text).map(V2FlagValue::Duration).map_err(|_| invalid("parse error"))
        }
        V2FlagType::Text => Ok(V2FlagValue::Text(bytes.to_vec())),
    }
}

fn not_defined(name: &str) -> String {
    format!("flag provided but not defined: -{name}")
}
