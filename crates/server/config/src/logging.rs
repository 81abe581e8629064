//! The logging settings: level, format, outputs and rotation.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value as Json;

use crate::{BadConfig, RawSettings};

/// `--log-level`, `--log-format`, `--log-outputs` and the flags for rotation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// The minimum level that is logged.
    pub level: LogLevel,
    /// The format of a line.
    pub format: LogFormat,
    /// The log destinations, without duplicates.
    pub outputs: Vec<LogOutput>,
    /// The rotation settings, or `None` if log files grow without limit.
    pub rotation: Option<Rotation>,
}

/// `--log-rotation-config-json`: when a log file is rotated, and how long rotated files are
/// retained.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rotation {
    /// The size at which a file is rotated.
    pub bytes_max: u64,
    /// The maximum number of rotated files to retain. `usize::MAX` retains all.
    pub files_max: usize,
    /// How long a rotated file is retained.
    pub age_max: Option<Duration>,
    /// Whether the names of rotated files contain the local time instead of UTC.
    pub is_local_time: bool,
    /// Whether rotated files are compressed.
    pub compresses: bool,
}

/// The severity of a log line. `Panic` and `Fatal` are only logged when the member exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// Details for troubleshooting.
    Debug,
    /// Normal operation.
    Info,
    /// An unusual condition.
    Warn,
    /// An operation has failed.
    Error,
    /// The member cannot trust its own state.
    Panic,
    /// The member cannot continue.
    Fatal,
}

/// The format of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Text, with tabs between the columns.
    Console,
    /// One JSON object per line.
    Json,
}

/// A log destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput {
    /// Appends to this file.
    File(PathBuf),
    /// The systemd journal.
    Journal,
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
}

impl LogOutput {
    pub(crate) fn from_name(name: &str) -> Self {
        match name {
            "default" | "stderr" => Self::Stderr,
            "stdout" => Self::Stdout,
            JOURNAL => Self::Journal,
            path => Self::File(PathBuf::from(path)),
        }
    }
}

impl LogLevel {
    const ALL: [Self; 6] =
        [Self::Debug, Self::Info, Self::Warn, Self::Error, Self::Panic, Self::Fatal];

    /// Parses a level case-insensitively, with the names that zap, etcd's logging library, accepts.
    fn parse(text: &str) -> Result<Self, BadConfig> {
        let lowercase = text.to_ascii_lowercase();
        let known = match lowercase.as_str() {
            "" => Some(Self::Info),
            "warning" => Some(Self::Warn),
            // In zap, this level panics only in development mode.
            "dpanic" => Some(Self::Panic),
            word => Self::ALL.into_iter().find(|known| known.as_str() == word),
        };
        known.ok_or_else(|| BadConfig::LogLevel(text.to_owned()))
    }

    /// Returns the level's name as it appears in log lines.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Debug => "debug",
            Self::Info => "info",
            Self::Warn => "warn",
            Self::Error => "error",
            Self::Panic => "panic",
            Self::Fatal => "fatal",
        }
    }
}

impl Default for LogConfig {
    /// Returns the settings that apply if no logging flag is set.
    fn default() -> Self {
        let level = LogLevel::Info;
        let format = LogFormat::Json;
        Self { level, format, outputs: vec![LogOutput::Stderr], rotation: None }
    }
}

impl LogConfig {
    /// Reads the logging flags.
    ///
    /// # Errors
    ///
    /// Returns an error for the first invalid setting.
    pub fn from_settings(settings: &RawSettings) -> Result<Self, BadConfig> {
        match settings.text("logger") {
            "zap" => {}
            "capnslog" => {
                return Err(BadConfig::Log("--logger=capnslog is removed in v3.5".to_owned()));
            }
            other => return Err(BadConfig::Log(format!("unknown logger option {other:?}"))),
        }
        let outputs = outputs(&settings.list("log-outputs"))?;
        let rotation = if settings.bool("enable-log-rotation") {
            // Rotation also applies to the audit log. If that is enabled, `--log-outputs` need not
            // contain a file.
            let has_file = outputs.iter().any(|output| matches!(output, LogOutput::File(_)));
            if has_file || settings.text("audit-log-outputs").is_empty() {
                check_rotation_outputs(&outputs)?;
            }
            let options = Rotation::parse(settings.text("log-rotation-config-json"));
            Some(options.map_err(|error| BadConfig::Log(error.to_string()))?)
        } else {
            None
        };
        let level = LogLevel::parse(settings.text("log-level"))?;
        let format = match settings.text("log-format") {
            "" | "json" => LogFormat::Json,
            "console" => LogFormat::Console,
            other => {
                return Err(BadConfig::Log(format!(
                    "unknown log format: {other}, supported values json, console"
                )));
            }
        };
        Ok(Self { level, format, outputs, rotation })
    }
}

/// Checks that the outputs can be rotated: at most one may be a file, and if there is only one
/// output, it must be a file. The systemd journal counts as a file here.
fn check_rotation_outputs(outputs: &[LogOutput]) -> Result<(), BadConfig> {
    let is_file = |output: &&LogOutput| !matches!(output, LogOutput::Stderr | LogOutput::Stdout);
    let files = outputs.iter().filter(is_file).count();
    if files > 1 || (files == 0 && outputs.len() == 1) {
        return Err(BadConfig::Log(
            "--log-outputs requires a single file path when --log-rotate-config-json is defined"
                .to_owned(),
        ));
    }
    Ok(())
}

/// Why `--log-rotation-config-json` is invalid. The messages are etcd's.
#[derive(Debug, thiserror::Error)]
enum RotationConfigError {
    #[error("improperly formatted log rotation config: unexpected end of JSON input")]
    Truncated,
    #[error("improperly formatted log rotation config: {0}")]
    Syntax(serde_json::Error),
    #[error("invalid log rotation config: json: cannot unmarshal {found_type} into Go {target}")]
    WrongType { found_type: String, target: String },
}

impl Rotation {
    /// The unit of `maxsize`.
    const MEGABYTE: u64 = 1 << 20;

    /// The default of `maxsize`.
    const MEGABYTES_DEFAULT: u64 = 100;

    /// The unit of `maxage`.
    const DAY: Duration = Duration::from_secs(86_400);

    /// Parses `--log-rotation-config-json`. A missing or zero field selects the default, as in
    /// etcd's rotation library. Error messages start with the same text as etcd's.
    fn parse(text: &str) -> Result<Self, RotationConfigError> {
        let options: Json = serde_json::from_str(text).map_err(|error| match error.is_eof() {
            true => RotationConfigError::Truncated,
            false => RotationConfigError::Syntax(error),
        })?;
        let Some(options) = options.as_object() else {
            return Err(unmarshal_error(&options, "value of type embed.logRotationConfig"));
        };
        let option = |name: &str| {
            let mut options = options.iter().filter(|(known, _)| known.eq_ignore_ascii_case(name));
            options.next_back().map(|(_, value)| value).filter(|value| !value.is_null())
        };
        let field = |name: &str| format!("struct field logRotationConfig.Logger.{name} of type");
        let number = |name| -> Result<Option<u64>, RotationConfigError> {
            let Some(value) = option(name) else { return Ok(None) };
            let number = value.as_i64();
            let number = number.ok_or_else(|| unmarshal_error(value, &(field(name) + " int")))?;
            Ok(u64::try_from(number).ok().filter(|number| *number > 0))
        };
        let boolean = |name| match option(name) {
            None => Ok(false),
            Some(value) => {
                value.as_bool().ok_or_else(|| unmarshal_error(value, &(field(name) + " bool")))
            }
        };
        let days = number("maxage")?.map(|days| u32::try_from(days).unwrap_or(u32::MAX));
        Ok(Self {
            bytes_max: number("maxsize")?
                .unwrap_or(Self::MEGABYTES_DEFAULT)
                .saturating_mul(Self::MEGABYTE),
            files_max: number("maxbackups")?
                .map_or(usize::MAX, |files| usize::try_from(files).unwrap_or(usize::MAX)),
            age_max: days.map(|days| Self::DAY * days),
            is_local_time: boolean("localtime")?,
            compresses: boolean("compress")?,
        })
    }
}

/// Formats a type mismatch like Go's `encoding/json` does.
fn unmarshal_error(value: &Json, target: &str) -> RotationConfigError {
    let found_type = match value {
        Json::Null => "null".to_owned(),
        Json::Bool(_) => "bool".to_owned(),
        Json::Number(number) => format!("number {number}"),
        Json::String(_) => "string".to_owned(),
        Json::Array(_) => "array".to_owned(),
        Json::Object(_) => "object".to_owned(),
    };
    RotationConfigError::WrongType { found_type, target: target.to_string() }
}

/// The name of the systemd journal in `--log-outputs`.
const JOURNAL: &str = "systemd/journal";

/// Parses the items of `--log-outputs`, and removes duplicates.
fn outputs(names: &[&str]) -> Result<Vec<LogOutput>, BadConfig> {
    if names.len() > 1 && names.contains(&JOURNAL) {
        let names = go::quote_each(names);
        return Err(BadConfig::Log(format!(
            "running with {JOURNAL} but other '--log-outputs' values ({names}) are configured with \
             'default'; override 'default' value with something else"
        )));
    }
    let mut outputs = Vec::new();
    for name in names {
        let output = match *name {
            "default" if names.len() > 1 => {
                return Err(BadConfig::Log(
                    "multi logoutput for \"default\" is not supported yet".to_owned(),
                ));
            }
            name => LogOutput::from_name(name),
        };
        if !outputs.contains(&output) {
            outputs.push(output);
        }
    }
    Ok(outputs)
}

#[cfg(test)]
mod tests;
