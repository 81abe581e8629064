//! Reads flags like Go's package `flag`: one dash or two, and no groups of letters.

use std::time::Duration;

use go::{Base, parse_bool, parse_duration, parse_int, quote};

/// A flag of a command.
pub(super) struct Flag {
    /// The name and its aliases.
    pub(super) names: &'static [&'static str],
    pub(super) kind: Kind,
    pub(super) help: &'static str,
}

/// The type of a flag's value.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum Kind {
    Switch,
    Number,
    Duration,
    Text,
}

/// The flag that every command has.
pub(super) const HELP: Flag = Flag { names: &["help", "h"], kind: Kind::Switch, help: "show help" };

/// Where the flags of a command can stand.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum Layout {
    /// Only before the first argument, which is the name of a command.
    FlagsFirst,
    /// Anywhere before `--`. After the first argument, a word that is not a flag of the command is
    /// an argument, even if it starts with a dash.
    Mixed,
}

#[derive(Clone)]
enum Value {
    Switch(bool),
    Number(i64),
    Duration(Duration),
    Text(Vec<u8>),
}

/// The flags and the arguments of a command.
#[derive(Clone, Default)]
pub(super) struct Parsed {
    values: Vec<(&'static str, Value)>,
    pub(super) arguments: Vec<Vec<u8>>,
    /// How many arguments stand before `--`, if the command line has it.
    pub(super) separator: Option<usize>,
}

impl Parsed {
    /// Reads a command line. An error has Go's words.
    pub(super) fn new(flags: &[Flag], layout: Layout, words: &[Vec<u8>]) -> Result<Self, String> {
        let mut parsed = Self::default();
        let mut words = words.iter();
        while let Some(word) = words.next() {
            if word == b"--" {
                parsed.separator = Some(parsed.arguments.len());
                break;
            }
            if let Some((name, attached)) = split(word) {
                let mut known = flags.iter().chain([&HELP]);
                if let Some(flag) = known.find(|flag| flag.names.contains(&name.as_str())) {
                    let text = match attached {
                        Some(text) => text,
                        None if flag.kind == Kind::Switch => b"true".as_slice(),
                        None => words
                            .next()
                            .map(Vec::as_slice)
                            .ok_or_else(|| format!("flag needs an argument: -{name}"))?,
                    };
                    parsed.values.push((flag.names[0], value_of(flag.kind, &name, text)?));
                    continue;
                }
                if parsed.arguments.is_empty() {
                    return Err(not_defined(&name));
                }
            }
            parsed.arguments.push(word.clone());
            if layout == Layout::FlagsFirst {
                break;
            }
        }
        parsed.arguments.extend(words.cloned());
        Ok(parsed)
    }

    /// Fails if a word after the first `used` arguments looks like a flag.
    pub(super) fn reject_unknown_flags(&self, used: usize) -> Result<(), String> {
        let before_separator = self.arguments.iter().take(self.separator.unwrap_or(usize::MAX));
        match before_separator.skip(used).find_map(|word| split(word)) {
            Some((name, _)) => Err(not_defined(&name)),
            None => Ok(()),
        }
    }

    pub(super) fn is_on(&self, name: &str) -> bool {
        matches!(self.last(name), Some(Value::Switch(true)))
    }

    /// The value of a flag, or 0.
    pub(super) fn number(&self, name: &str) -> i64 {
        if let Some(Value::Number(number)) = self.last(name) { *number } else { 0 }
    }

    pub(super) fn duration(&self, name: &str) -> Option<Duration> {
        if let Some(Value::Duration(duration)) = self.last(name) { Some(*duration) } else { None }
    }

    /// The value of a flag. An empty one counts as absent.
    pub(super) fn bytes(&self, name: &str) -> Option<&[u8]> {
        match self.last(name) {
            Some(Value::Text(text)) if !text.is_empty() => Some(text.as_slice()),
            _ => None,
        }
    }

    /// As [`Self::bytes`], as text.
    pub(super) fn text(&self, name: &str) -> Option<String> {
        self.bytes(name).map(|text| String::from_utf8_lossy(text).into_owned())
    }

    /// All values of a flag that can be repeated.
    pub(super) fn texts(&self, name: &str) -> Vec<String> {
        let texts = self.values.iter().filter_map(|(flag, value)| match value {
            Value::Text(text) if *flag == name => Some(String::from_utf8_lossy(text).into_owned()),
            _ => None,
        });
        texts.collect()
    }

    fn last(&self, name: &str) -> Option<&Value> {
        self.values.iter().rfind(|(flag, _)| *flag == name).map(|(_, value)| value)
    }
}

/// The name and the attached value of a word that looks like a flag.
fn split(word: &[u8]) -> Option<(String, Option<&[u8]>)> {
    let rest = word.strip_prefix(b"--").or_else(|| word.strip_prefix(b"-"));
    let mut parts = rest.filter(|rest| !rest.is_empty())?.splitn(2, |byte| *byte == b'=');
    let name = String::from_utf8_lossy(parts.next()?).into_owned();
    Some((name, parts.next()))
}

fn value_of(kind: Kind, name: &str, bytes: &[u8]) -> Result<Value, String> {
    let (text, quoted) = (String::from_utf8_lossy(bytes), quote(bytes));
    let invalid = |why: &str| format!("invalid value {quoted} for flag -{name}: {why}");
    match kind {
        Kind::Switch => parse_bool(&text)
            .map(Value::Switch)
            .map_err(|_| format!("invalid boolean value {quoted} for -{name}: parse error")),
        Kind::Number => parse_int(&text, Base::AsWritten)
            .map(Value::Number)
            .map_err(|error| invalid(error.of_flag())),
        Kind::Duration => {
            parse_duration(&text).map(Value::Duration).map_err(|_| invalid("parse error"))
        }
        Kind::Text => Ok(Value::Text(bytes.to_vec())),
    }
}

fn not_defined(name: &str) -> String {
    format!("flag provided but not defined: -{name}")
}
