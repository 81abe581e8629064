//! etcd 3.4's commands for the v2 API, which `etcdctl` runs with `ETCDCTL_API=2`.
//!
//! ```text
//!   arguments ─► table: finds the command ─► flags ─► keys, members, users ─► call ─► v2client
//! ```
//!
//! This mode has its own parser, help and exit codes, because etcd's v2 commands use a different
//! CLI library from its v3 commands.

mod call;
mod failure;
mod flags;
mod help;
mod keys;
mod members;
mod table;
mod users;

use std::process::ExitCode;
use std::time::Duration;

use proto::ETCD_VERSION;
use tools::probe::V2Support;

use self::call::V2CommandCall;
use self::failure::{V2Exit, V2Failure, print};
use self::flags::{FlagPlacement, V2Args};
use self::table::{ROOT, V2Action, V2Command};

/// Runs a command line. `arguments` excludes the binary's name.
pub(crate) fn run(arguments: &[Vec<u8>]) -> ExitCode {
    match dispatch(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

/// Probes whether the command's endpoints serve the v2 API. Returns `None` if the arguments are not
/// a valid v2 command.
pub(crate) fn probe_support(arguments: &[Vec<u8>], timeout: Duration) -> Option<V2Support> {
    let global = V2Args::new(ROOT.flags, flag_placement(&ROOT), arguments).ok()?;
    let mut command = &ROOT;
    let mut flags = global.clone();
    while let V2Action::Subcommands(commands) = command.action {
        let (name, rest) = flags.arguments.split_first()?;
        command = commands.iter().find(|command| command.name.as_bytes() == name)?;
        flags = V2Args::new(command.flags, flag_placement(command), rest).ok()?;
    }
    // Ignore invalid settings here, because the command itself reports them.
    let support = V2CommandCall::new(global, flags).and_then(|call| call.probe_support(timeout));
    Some(support.unwrap_or(V2Support::Unknown))
}

fn dispatch(arguments: &[Vec<u8>]) -> Result<(), V2Failure> {
    let global = parse(&ROOT, ROOT.name, arguments)?;
    if global.is_on("version") {
        return print(format!("etcdctl version: {ETCD_VERSION}\nAPI version: 2\n"));
    }
    let mut command = &ROOT;
    let mut path = ROOT.name.to_owned();
    let mut flags = global.clone();
    let mut wants_help = false;
    loop {
        let commands = match command.action {
            _ if flags.is_on("help") => return print(help::text(command, &path)),
            V2Action::Run(_) if wants_help => return print(help::text(command, &path)),
            V2Action::Run(run) => return V2CommandCall::new(global, flags)?.run(run),
            V2Action::Subcommands(commands) => commands,
        };
        let mut words = flags.arguments.as_slice();
        if words.first().is_some_and(|word| matches!(word.as_slice(), b"help" | b"h")) {
            wants_help = true;
            words = &words[1..];
        }
        let Some((name, rest)) = words.split_first() else {
            return print(help::text(command, &path));
        };
        let name = String::from_utf8_lossy(name).into_owned();
        let Some(subcommand) = commands.iter().find(|command| command.name == name) else {
            return Err(V2Failure::new(
                V2Exit::UnknownCommand,
                format!("No help topic for '{name}'"),
            ));
        };
        command = subcommand;
        path = format!("{path} {name}");
        flags = parse(command, &path, rest)?;
    }
}

/// Parses a command's flags. If they are invalid, prints the command's help and fails.
fn parse(command: &V2Command, path: &str, arguments: &[Vec<u8>]) -> Result<V2Args, V2Failure> {
    // etcd prints "Incorrect Usage:" for a command, and "Incorrect Usage." for a command group.
    let punctuation = if matches!(command.action, V2Action::Run(_)) { ':' } else { '.' };
    match V2Args::new(command.flags, flag_placement(command), arguments) {
        Ok(parsed) => Ok(parsed),
        Err(message) => {
            print(format!(
                "Incorrect Usage{punctuation} {message}\n\n{}",
                help::text(command, path)
            ))?;
            Err(V2Failure::plain(message))
        }
    }
}

fn flag_placement(command: &V2Command) -> FlagPlacement {
    match command.action {
        V2Action::Run(_) => FlagPlacement::Mixed,
        V2Action::Subcommands(_) => FlagPlacement::FlagsFirst,
    }
}
