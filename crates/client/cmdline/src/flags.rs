//! Parses flags as the Go library `pflag` does.
//!
//! A value is given as `--name value`, `--name=value`, `-n value` or `-nvalue`. Several short flags
//! can be combined in one argument. Flags and positional arguments can be mixed, up to `--`.

use std::collections::BTreeMap;
use std::time::Duration;
use std::{fmt, mem};

use go::{NumberBase, format_duration, parse_bool, parse_duration, parse_int};

#[cfg(test)]
mod tests;

/// The reason why a flag's value could not be parsed.
#[derive(Debug, thiserror::Error)]
pub enum InvalidValue {
    /// The flag takes a duration.
    #[error(transparent)]
    Duration(#[from] go::DurationError),
    /// The flag takes an integer or a boolean.
    #[error(transparent)]
    Number(#[from] go::NumberError),
}

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum FlagType {
    /// True or false. The flag alone means true; a value can only be given after an equals sign.
    Bool,
    /// A duration in Go's notation, such as `1m30s`.
    Duration,
    /// A signed integer.
    Int,
    /// A duration that may start with a number of days, such as `7d`. It parses to
    /// [`FlagValue::Duration`].
    Period,
    /// Any text.
    String,
    /// A comma-separated list. If the flag is repeated, the new values are appended.
    Strings,
}

/// A flag that a command accepts.
#[derive(Debug, Eq, PartialEq)]
pub struct Flag {
    /// The name, without `--`.
    pub name: &'static str,
    /// The one-letter name, without `-`.
    pub short: Option<char>,
    /// The type of the value.
    pub kind: FlagType,
    /// The default value as text. Empty means false, 0, or an empty string or list.
    pub default: &'static str,
    /// The description that help shows.
    pub about: &'static str,
}

impl Flag {
    /// Creates a flag with no short name and an empty default.
    #[must_use]
    pub const fn new(name: &'static str, kind: FlagType, about: &'static str) -> Self {
        Self { name, short: None, kind, default: "", about }
    }

    /// Sets the short name.
    #[must_use]
    pub const fn short(mut self, short: char) -> Self {
        self.short = Some(short);
        self
    }

    /// Sets the default value.
    #[must_use]
    pub const fn default(mut self, default: &'static str) -> Self {
        self.default = default;
        self
    }

    fn parse_value(&self, text: &str) -> Result<FlagValue, InvalidValue> {
        Ok(match self.kind {
            FlagType::Bool => FlagValue::Bool(parse_bool(text)?),
            FlagType::Duration => FlagValue::Duration(parse_duration(text)?),
            FlagType::Period => FlagValue::Duration(go::parse_period(text)?),
            FlagType::Int => FlagValue::Int(parse_int(text, NumberBase::FromPrefix)?),
            FlagType::String => FlagValue::String(text.to_owned()),
            FlagType::Strings => FlagValue::Strings(split_list(text)),
        })
    }

    fn default_value(&self) -> FlagValue {
        let text = match (self.default, self.kind) {
            ("", FlagType::Bool) => "false",
            ("", FlagType::Duration | FlagType::Int | FlagType::Period) => "0",
            (text, _) => text,
        };
        self.parse_value(text).expect("a flag's default must be valid for its type")
    }
}

/// The value of a flag.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum FlagValue {
    /// The value of a [`FlagType::Bool`] flag.
    Bool(bool),
    /// The value of a [`FlagType::Duration`] or [`FlagType::Period`] flag.
    Duration(Duration),
    /// The value of a [`FlagType::Int`] flag.
    Int(i64),
    /// The value of a [`FlagType::String`] flag.
    String(String),
    /// The value of a [`FlagType::Strings`] flag.
    Strings(Vec<String>),
}

impl fmt::Display for FlagValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bool(value) => write!(f, "{value}"),
            Self::Duration(value) => f.write_str(&format_duration(*value)),
            Self::Int(value) => write!(f, "{value}"),
            Self::String(value) => f.write_str(value),
            Self::Strings(values) => write!(f, "[{}]", values.join(",")),
        }
    }
}

/// Why parsing the arguments stopped.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum FlagError {
    /// The arguments contain `--help` or `-h`.
    #[error("pflag: help requested")]
    Help,
    /// The command has no flag with this long name.
    #[error("unknown flag: --{0}")]
    Unknown(String),
    /// A flag is invalid, for this reason.
    #[error("{0}")]
    Invalid(String),
}

/// The flags and arguments with which a command was called.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ParsedArgs {
    flags: BTreeMap<&'static str, FlagState>,
    /// The subcommand names that lead to the command, such as `user` and `get`. They are filled in
    /// by the `command` module, and stay empty otherwise.
    pub command: Vec<&'static str>,
    /// The positional arguments.
    pub arguments: Vec<Vec<u8>>,
    /// The number of positional arguments before `--`, or `None` if there is no `--`.
    pub dash_position: Option<usize>,
}

#[derive(Clone, Debug, Eq, PartialEq)]
struct FlagState {
    flag: &'static Flag,
    value: FlagValue,
    is_set: bool,
}

impl ParsedArgs {
    /// Starts with every flag at its default value, and no positional arguments.
    pub fn new(flags: impl IntoIterator<Item = &'static Flag>) -> Self {
        let states = flags.into_iter().map(|flag| {
            let state = FlagState { flag, value: flag.default_value(), is_set: false };
            (flag.name, state)
        });
        Self {
            flags: states.collect(),
            command: Vec::new(),
            arguments: Vec::new(),
            dash_position: None,
        }
    }

    /// Parses flags and positional arguments.
    ///
    /// # Errors
    ///
    /// Fails if the arguments request help, or if a flag is unknown or has an invalid value.
    pub fn parse(mut self, arguments: &[Vec<u8>]) -> Result<Self, FlagError> {
        let mut remaining_arguments = arguments.iter();
        while let Some(argument) = remaining_arguments.next() {
            if argument == b"--" {
                self.dash_position = Some(self.arguments.len());
                self.arguments.extend(remaining_arguments.cloned());
                break;
            }
            match argument.as_slice() {
                [b'-', b'-', long @ ..] => self.parse_long(long, &mut remaining_arguments)?,
                [b'-', short @ ..] if !short.is_empty() => {
                    self.parse_short(short, &mut remaining_arguments)?
                }
                _ => self.arguments.push(argument.clone()),
            }
        }
        Ok(self)
    }

    fn parse_long<'a>(
        &mut self,
        long: &[u8],
        remaining_arguments: &mut impl Iterator<Item = &'a Vec<u8>>,
    ) -> Result<(), FlagError> {
        let text = String::from_utf8_lossy(long);
        if text.starts_with(['-', '=']) {
            return Err(FlagError::Invalid(format!("bad flag syntax: --{text}")));
        }
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (&*text, None),
        };
        if name == "help" {
            return Err(FlagError::Help);
        }
        let Some(state) = self.flags.get(name) else {
            return Err(FlagError::Unknown(name.to_owned()));
        };
        let value = match (value, state.flag.kind) {
            (Some(value), _) => value,
            (None, FlagType::Bool) => "true".to_owned(),
            (None, _) => {
                let missing_value =
                    || FlagError::Invalid(format!("flag needs an argument: --{name}"));
                String::from_utf8_lossy(remaining_arguments.next().ok_or_else(missing_value)?)
                    .into_owned()
            }
        };
        self.set_from_argument(state.flag, &value)
    }

    fn parse_short<'a>(
        &mut self,
        short: &[u8],
        remaining_arguments: &mut impl Iterator<Item = &'a Vec<u8>>,
    ) -> Result<(), FlagError> {
        let text = String::from_utf8_lossy(short).into_owned();
        let mut letters = text.chars();
        while let Some(letter) = letters.next() {
            let mut flags = self.flags.values().map(|state| state.flag);
            let Some(flag) = flags.find(|flag| flag.short == Some(letter)) else {
                // A command may define its own `-h`, so `-h` means help only if it does not.
                if letter == 'h' {
                    return Err(FlagError::Help);
                }
                let message = format!("unknown shorthand flag: '{letter}' in -{text}");
                return Err(FlagError::Invalid(message));
            };
            let remainder = letters.as_str();
            if let Some(value) = remainder.strip_prefix('=') {
                return self.set_from_argument(flag, value);
            }
            // A boolean flag takes no value, so more short flags may follow it in the same
            // argument.
            if flag.kind == FlagType::Bool {
                self.set_from_argument(flag, "true")?;
                continue;
            }
            if !remainder.is_empty() {
                return self.set_from_argument(flag, remainder);
            }
            let missing_value =
                || FlagError::Invalid(format!("flag needs an argument: '{letter}' in -{text}"));
            let value = remaining_arguments.next().ok_or_else(missing_value)?;
            return self.set_from_argument(flag, &String::from_utf8_lossy(value));
        }
        Ok(())
    }

    fn set_from_argument(&mut self, flag: &'static Flag, text: &str) -> Result<(), FlagError> {
        self.assign(flag.name, text).map_err(|reason| {
            let names = match flag.short {
                Some(short) => format!("-{short}, --{}", flag.name),
                None => format!("--{}", flag.name),
            };
            FlagError::Invalid(format!("invalid argument {text:?} for \"{names}\" flag: {reason}"))
        })
    }

    /// Parses `text`, and sets the flag to that value.
    ///
    /// # Errors
    ///
    /// Returns the reason if `text` is not a valid value for this flag.
    ///
    /// # Panics
    ///
    /// Panics if the command has no such flag.
    pub fn assign(&mut self, name: &str, text: &str) -> Result<(), InvalidValue> {
        let state = self.flags.get_mut(name).expect("the command must have this flag");
        let mut value = state.flag.parse_value(text)?;
        // The first use of a list flag replaces its default. Only later uses append.
        if let (FlagValue::Strings(new), FlagValue::Strings(old)) = (&mut value, &mut state.value)
            && state.is_set
        {
            let added = mem::take(new);
            new.append(old);
            new.extend(added);
        }
        state.value = value;
        state.is_set = true;
        Ok(())
    }

    /// Returns whether the command accepts this flag.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.flags.contains_key(name)
    }

    /// Returns whether the flag was set explicitly, even if to its default value.
    ///
    /// # Panics
    ///
    /// Panics if the command has no such flag.
    #[must_use]
    pub fn is_set(&self, name: &str) -> bool {
        self.flag_state(name).is_set
    }

    /// Returns the value of a [`FlagType::Bool`] flag.
    ///
    /// # Panics
    ///
    /// Panics if the command has no such flag, or the flag has a different type.
    #[must_use]
    pub fn bool(&self, name: &str) -> bool {
        match &self.flag_state(name).value {
            FlagValue::Bool(value) => *value,
            other => panic!("--{name} is not a bool: {other:?}"),
        }
    }

    /// Returns the value of a [`FlagType::Duration`] or [`FlagType::Period`] flag.
    ///
    /// # Panics
    ///
    /// Panics if the command has no such flag, or the flag has a different type.
    #[must_use]
    pub fn duration(&self, name: &str) -> Duration {
        match &self.flag_state(name).value {
            FlagValue::Duration(value) => *value,
            other => panic!("--{name} is not a duration: {other:?}"),
        }
    }

    /// Returns the value of a [`FlagType::Int`] flag.
    ///
    /// # Panics
    ///
    /// Panics if the command has no such flag, or the flag has a different type.
    #[must_use]
    pub fn int(&self, name: &str) -> i64 {
        match &self.flag_state(name).value {
            FlagValue::Int(value) => *value,
            other => panic!("--{name} is not an int: {other:?}"),
        }
    }

    /// Returns the value of a [`FlagType::String`] flag.
    ///
    /// # Panics
    ///
    /// Panics if the command has no such flag, or the flag has a different type.
    #[must_use]
    pub fn string(&self, name: &str) -> &str {
        match &self.flag_state(name).value {
            FlagValue::String(value) => value,
            other => panic!("--{name} is not a string: {other:?}"),
        }
    }

    /// Returns the value of a [`FlagType::Strings`] flag.
    ///
    /// # Panics
    ///
    /// Panics if the command has no such flag, or the flag has a different type.
    #[must_use]
    pub fn strings(&self, name: &str) -> &[String] {
        match &self.flag_state(name).value {
            FlagValue::Strings(values) => values,
            other => panic!("--{name} is not a list: {other:?}"),
        }
    }

    /// Returns the value of a flag of any type.
    ///
    /// # Panics
    ///
    /// Panics if the command has no such flag.
    #[must_use]
    pub fn value(&self, name: &str) -> &FlagValue {
        &self.flag_state(name).value
    }

    fn flag_state(&self, name: &str) -> &FlagState {
        self.flags.get(name).unwrap_or_else(|| panic!("the command has no flag --{name}"))
    }
}

/// Splits a list at its commas. A value in double quotes may contain commas; a quote inside it is
/// written twice.
fn split_list(text: &str) -> Vec<String> {
    if text.is_empty() {
        return Vec::new();
    }
    let mut values = vec![String::new()];
    let mut quoted = false;
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        let value = values.last_mut().expect("the list starts with one value");
        match character {
            '"' if quoted && characters.next_if_eq(&'"').is_some() => value.push('"'),
            '"' if quoted || value.is_empty() => quoted = !quoted,
            ',' if !quoted => values.push(String::new()),
            character => value.push(character),
        }
    }
    values
}
