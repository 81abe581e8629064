//! Reads flags as the Go library `pflag` does.
//!
//! A value is given as `--name value`, `--name=value`, `-n value` or `-nvalue`. Several short flags
//! may be written as one argument. Flags may stand before and after other arguments, up to `--`.

use std::collections::BTreeMap;
use std::time::Duration;
use std::{fmt, mem};

use go::{NumberBase, format_duration, parse_bool, parse_duration, parse_int};

#[cfg(test)]
mod tests;

/// Why a text is not a valid value for a flag.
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
    /// A duration that may begin with days, such as `7d`. Its value is that of a duration.
    Period,
    /// Any text.
    String,
    /// A list, separated by commas. If the flag is used again, the new values are appended.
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
    /// A flag without a short name, whose default is empty.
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
        self.parse_value(text).expect("the default of a flag is valid for its kind")
    }
}

/// The value of a flag.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum FlagValue {
    /// Of [`FlagType::Bool`].
    Bool(bool),
    /// Of [`FlagType::Duration`].
    Duration(Duration),
    /// Of [`FlagType::Int`].
    Int(i64),
    /// Of [`FlagType::String`].
    String(String),
    /// Of [`FlagType::Strings`].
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

/// Why reading the arguments stopped.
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
    /// The names that lead from the program to the command, such as `user` and `get`. Only the
    /// table of commands sets them.
    pub command: Vec<&'static str>,
    /// The arguments that are not flags.
    pub arguments: Vec<Vec<u8>>,
    /// How many of these arguments stand before `--`; none if there is no `--`.
    pub dash_position: Option<usize>,
}

#[derive(Clone, Debug, Eq, PartialEq)]
struct FlagState {
    flag: &'static Flag,
    value: FlagValue,
    is_set: bool,
}

impl ParsedArgs {
    /// Every flag at its default value, and no arguments.
    pub fn new(flags: impl IntoIterator<Item = &'static Flag>) -> Self {
        let settings = flags.into_iter().map(|flag| {
            let setting = FlagState { flag, value: flag.default_value(), is_set: false };
            (flag.name, setting)
        });
        Self {
            flags: settings.collect(),
            command: Vec::new(),
            arguments: Vec::new(),
            dash_position: None,
        }
    }

    /// Reads flags and arguments.
    ///
    /// # Errors
    ///
    /// If the arguments ask for help, or if a flag is unknown or has an invalid value.
    pub fn parse(mut self, arguments: &[Vec<u8>]) -> Result<Self, FlagError> {
        let mut rest = arguments.iter();
        while let Some(argument) = rest.next() {
            if argument == b"--" {
                self.dash_position = Some(self.arguments.len());
                self.arguments.extend(rest.cloned());
                break;
            }
            match argument.as_slice() {
                [b'-', b'-', long @ ..] => self.parse_long(long, &mut rest)?,
                [b'-', short @ ..] if !short.is_empty() => self.parse_short(short, &mut rest)?,
                _ => self.arguments.push(argument.clone()),
            }
        }
        Ok(self)
    }

    fn parse_long<'a>(
        &mut self,
        long: &[u8],
        rest: &mut impl Iterator<Item = &'a Vec<u8>>,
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
        let Some(setting) = self.flags.get(name) else {
            return Err(FlagError::Unknown(name.to_owned()));
        };
        let value = match (value, setting.flag.kind) {
            (Some(value), _) => value,
            (None, FlagType::Bool) => "true".to_owned(),
            (None, _) => {
                let missing_value =
                    || FlagError::Invalid(format!("flag needs an argument: --{name}"));
                String::from_utf8_lossy(rest.next().ok_or_else(missing_value)?).into_owned()
            }
        };
        self.set(setting.flag, &value)
    }

    fn parse_short<'a>(
        &mut self,
        short: &[u8],
        rest: &mut impl Iterator<Item = &'a Vec<u8>>,
    ) -> Result<(), FlagError> {
        let text = String::from_utf8_lossy(short).into_owned();
        let mut letters = text.chars();
        while let Some(letter) = letters.next() {
            let mut flags = self.flags.values().map(|setting| setting.flag);
            let Some(flag) = flags.find(|flag| flag.short == Some(letter)) else {
                // A command may have a flag `-h` of its own, so `-h` only means help if there is
                // none.
                if letter == 'h' {
                    return Err(FlagError::Help);
                }
                let message = format!("unknown shorthand flag: '{letter}' in -{text}");
                return Err(FlagError::Invalid(message));
            };
            let remainder = letters.as_str();
            if let Some(value) = remainder.strip_prefix('=') {
                return self.set(flag, value);
            }
            // Other flags may follow in the same argument, because this one takes no value.
            if flag.kind == FlagType::Bool {
                self.set(flag, "true")?;
                continue;
            }
            if !remainder.is_empty() {
                return self.set(flag, remainder);
            }
            let missing_value =
                || FlagError::Invalid(format!("flag needs an argument: '{letter}' in -{text}"));
            let value = rest.next().ok_or_else(missing_value)?;
            return self.set(flag, &String::from_utf8_lossy(value));
        }
        Ok(())
    }

    fn set(&mut self, flag: &'static Flag, text: &str) -> Result<(), FlagError> {
        self.assign(flag.name, text).map_err(|reason| {
            let names = match flag.short {
                Some(short) => format!("-{short}, --{}", flag.name),
                None => format!("--{}", flag.name),
            };
            FlagError::Invalid(format!("invalid argument {text:?} for \"{names}\" flag: {reason}"))
        })
    }

    /// Sets a flag to a value that is given as text.
    ///
    /// # Errors
    ///
    /// If the text is not a valid value of this flag; with the reason.
    ///
    /// # Panics
    ///
    /// When the command has no such flag.
    pub fn assign(&mut self, name: &str, text: &str) -> Result<(), InvalidValue> {
        let setting = self.flags.get_mut(name).expect("the flag exists");
        let mut value = setting.flag.parse_value(text)?;
        // The first use of a list replaces its default. Only further uses append to it.
        if let (FlagValue::Strings(new), FlagValue::Strings(old)) = (&mut value, &mut setting.value)
            && setting.is_set
        {
            let added = mem::take(new);
            new.append(old);
            new.extend(added);
        }
        setting.value = value;
        setting.is_set = true;
        Ok(())
    }

    /// Whether the command accepts this flag.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.flags.contains_key(name)
    }

    /// Whether the flag was set explicitly, even if to its default value.
    ///
    /// # Panics
    ///
    /// When the command has no such flag.
    #[must_use]
    pub fn is_set(&self, name: &str) -> bool {
        self.setting(name).is_set
    }

    /// The value of a flag of [`FlagType::Bool`].
    ///
    /// # Panics
    ///
    /// When the command has no such flag, or the flag has another kind.
    #[must_use]
    pub fn bool(&self, name: &str) -> bool {
        match &self.setting(name).value {
            FlagValue::Bool(value) => *value,
            other => panic!("--{name} is not a bool: {other:?}"),
        }
    }

    /// The value of a flag of [`FlagType::Duration`].
    ///
    /// # Panics
    ///
    /// When the command has no such flag, or the flag has another kind.
    #[must_use]
    pub fn duration(&self, name: &str) -> Duration {
        match &self.setting(name).value {
            FlagValue::Duration(value) => *value,
            other => panic!("--{name} is not a duration: {other:?}"),
        }
    }

    /// The value of a flag of [`FlagType::Int`].
    ///
    /// # Panics
    ///
    /// When the command has no such flag, or the flag has another kind.
    #[must_use]
    pub fn int(&self, name: &str) -> i64 {
        match &self.setting(name).value {
            FlagValue::Int(value) => *value,
            other => panic!("--{name} is not an int: {other:?}"),
        }
    }

    /// The value of a flag of [`FlagType::String`].
    ///
    /// # Panics
    ///
    /// When the command has no such flag, or the flag has another kind.
    #[must_use]
    pub fn string(&self, name: &str) -> &str {
        match &self.setting(name).value {
            FlagValue::String(value) => value,
            other => panic!("--{name} is not a string: {other:?}"),
        }
    }

    /// The value of a flag of [`FlagType::Strings`].
    ///
    /// # Panics
    ///
    /// When the command has no such flag, or the flag has another kind.
    #[must_use]
    pub fn strings(&self, name: &str) -> &[String] {
        match &self.setting(name).value {
            FlagValue::Strings(values) => values,
            other => panic!("--{name} is not a list: {other:?}"),
        }
    }

    /// The value of a flag of any kind.
    ///
    /// # Panics
    ///
    /// When the command has no such flag.
    #[must_use]
    pub fn value(&self, name: &str) -> &FlagValue {
        &self.setting(name).value
    }

    fn setting(&self, name: &str) -> &FlagState {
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
