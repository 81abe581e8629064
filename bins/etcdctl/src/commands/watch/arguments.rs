//! Parses the keys and options of the `watch` command from its arguments, the environment, or a
//! line of interactive input.

use std::env;
use std::os::unix::ffi::OsStringExt;

use client::{Keys, Watch};
use go::quote;

use super::FLAGS;
use crate::commands::txn::split_words;
use crate::failure::CliFailure;
use crate::flags::ParsedArgs;

/// The environment variables that can replace the key and range end arguments of `watch`.
#[derive(Clone, Debug, Default)]
pub(super) struct WatchEnv {
    pub(super) key: Vec<u8>,
    pub(super) range_end: Vec<u8>,
}

impl WatchEnv {
    pub(super) fn read() -> Self {
        let read = |name| env::var_os(name).map(OsStringExt::into_vec).unwrap_or_default();
        Self { key: read("ETCDCTL_WATCH_KEY"), range_end: read("ETCDCTL_WATCH_RANGE_END") }
    }
}

/// A watch to start, and the command to run for each event. `command` is empty if there is none.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct WatchSpec {
    pub(super) watch: Watch,
    pub(super) command: Vec<Vec<u8>>,
}

impl WatchSpec {
    pub(super) fn from_arguments(flags: &ParsedArgs, env: &WatchEnv) -> Result<Self, CliFailure> {
        let (arguments, command) = split_arguments(flags, env)?;
        Ok(Self { watch: build_watch(flags, &arguments)?, command })
    }
}

/// A line of standard input in interactive mode.
#[derive(Debug, PartialEq)]
pub(super) enum InteractiveLine {
    /// An invalid line, with the message to print.
    Invalid(String),
    Progress,
    Watch(WatchSpec),
}

impl InteractiveLine {
    /// Parses a line. As in etcd's `etcdctl`, some errors are fatal, and the others yield
    /// [`Self::Invalid`].
    pub(super) fn parse(line: &[u8], env: &WatchEnv) -> Result<Self, CliFailure> {
        let line_text = String::from_utf8_lossy(line);
        let invalid =
            |reason: &str| Ok(Self::Invalid(format!("Invalid command {line_text} ({reason})")));
        let Ok(words) = split_words(line) else { return invalid("invalid syntax") };
        let Some((name, rest)) = words.split_first() else {
            let message = format!("Invalid command: {line_text} (watch and progress supported)");
            return Ok(Self::Invalid(message));
        };
        match &name[..] {
            b"progress" => return Ok(Self::Progress),
            b"watch" if rest.is_empty() && env.key.is_empty() => {
                return invalid("command type or key is not provided");
            }
            b"watch" => {}
            _ => return invalid("only support watch"),
        }
        let flags = ParsedArgs::new(&FLAGS)
            .parse(rest)
            .map_err(|error| CliFailure::bad_arguments(error.to_string()))?;
        let (arguments, command) = split_arguments(&flags, env)?;
        match build_watch(&flags, &arguments) {
            Ok(watch) => Ok(Self::Watch(WatchSpec { watch, command })),
            Err(failure) => invalid(&failure.message.unwrap_or_default()),
        }
    }
}

type WordList = Vec<Vec<u8>>;

/// Splits the arguments at `--` into two lists: the key with its optional range end, and the
/// command. If the environment sets a key, the arguments must not contain one.
fn split_arguments(flags: &ParsedArgs, env: &WatchEnv) -> Result<(WordList, WordList), CliFailure> {
    let WatchEnv { key, range_end } = env;
    if key.is_empty() && !range_end.is_empty() {
        let end = quote(range_end);
        return Err(CliFailure::bad_arguments(format!(
            "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={end}"
        )));
    }
    let (arguments, command) = match flags.dash_position {
        Some(dash) => flags.arguments.split_at(dash),
        None => (&flags.arguments[..], &[][..]),
    };
    if flags.dash_position.is_some() && command.is_empty() {
        let message = "bad number of arguments (found separator --, but no commands)";
        return Err(CliFailure::bad_arguments(message));
    }
    if !key.is_empty() {
        if !arguments.is_empty() {
            let message = "bad number of arguments (found conflicting environment key)";
            return Err(CliFailure::bad_arguments(message));
        }
        let keys = [key, range_end].into_iter().filter(|word| !word.is_empty()).cloned();
        return Ok((keys.collect(), command.to_vec()));
    }
    if arguments.is_empty() && flags.dash_position.is_none() {
        return Err(CliFailure::bad_arguments("bad number of arguments"));
    }
    Ok((arguments.to_vec(), command.to_vec()))
}

/// Builds the watch request from the flags and the key arguments.
fn build_watch(flags: &ParsedArgs, arguments: &[Vec<u8>]) -> Result<Watch, CliFailure> {
    let prefix = flags.bool("prefix");
    let keys = match arguments {
        [] => return Err(CliFailure::bad_arguments("bad number of arguments")),
        [_, _] if prefix => {
            return Err(CliFailure::bad_arguments(
                "`range_end` and `--prefix` are mutually exclusive",
            ));
        }
        [key, end] => Keys::range(key.clone(), end.clone()),
        [key, ..] if prefix => Keys::prefix(key.clone()),
        [key, ..] => Keys::one(key.clone()),
    };
    let mut watch = Watch::new(keys).start_revision(flags.int("rev"));
    if flags.bool("prev-kv") {
        watch = watch.with_previous();
    }
    if flags.bool("progress-notify") {
        watch = watch.progress_notify();
    }
    Ok(watch)
}
