//! `etcdctl` with `ETCDCTL_API=2`: the commands of etcd 3.4 for the v2 API.
//!
//! ```text
//!   arguments ─► table: finds the command ─► flags ─► keys, members, users ─► call ─► v2client
//! ```
//!
//! This mode has its own parser, help and exit codes, because etcd wrote it with another library
//! than its commands for the v3 API.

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

/// Runs a command line. The arguments do not include the program's name.
pub(crate) fn run(arguments: &[Vec<u8>]) -> ExitCode {
    match dispatch(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

/// Whether the members that a command would call serve the v2 API; `None` if the arguments are no
/// valid command.
pub(crate) fn probe_support(arguments: &[Vec<u8>], timeout: Duration) -> Option<V2Support> {
    let global = V2Args::new(ROOT.flags, layout(&ROOT), arguments).ok()?;
    let (mut command, mut flags) = (&ROOT, global.clone());
    while let V2Action::Subcommands(commands) = command.action {
        let (name, rest) = flags.arguments.split_first()?;
        command = commands.iter().find(|command| command.name.as_bytes() == name)?;
        flags = V2Args::new(command.flags, layout(command), rest).ok()?;
    }
    // The command itself reports mistakes in its settings.
    let support = V2CommandCall::new(global, flags).and_then(|call| call.probe_support(timeout));
    Some(support.unwrap_or(V2Support::Unknown))
}

fn dispatch(arguments: &[Vec<u8>]) -> Result<(), V2Failure> {
    let global = parse(&ROOT, ROOT.name, arguments)?;
    if global.is_on("version") {
        return print(format!("etcdctl version: {ETCD_VERSION}\nAPI version: 2\n"));
    }
    let (mut command, mut path, mut flags) = (&ROOT, ROOT.name.to_owned(), global.clone());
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
        let Some(chosen) = commands.iter().find(|command| command.name == name) else {
            return Err(V2Failure::new(
                V2Exit::UnknownCommand,
                format!("No help topic for '{name}'"),
            ));
        };
        command = chosen;
        path = format!("{path} {name}");
        flags = parse(command, &path, rest)?;
    }
}

/// Reads the flags of a command. If they are wrong, this function prints its help.
fn parse(command: &V2Command, path: &str, arguments: &[Vec<u8>]) -> Result<V2Args, V2Failure> {
    let punctuation = if matches!(command.action, V2Action::Run(_)) { ':' } else { '.' };
    match V2Args::new(command.flags, layout(command), arguments) {
        Ok(parsed) => Ok(parsed),
        Err(why) => {
            print(format!("Incorrect Usage{punctuation} {why}\n\n{}", help::text(command, path)))?;
            Err(V2Failure::plain(why))
        }
    }
}

fn layout(command: &V2Command) -> FlagPlacement {
    match command.action {
        V2Action::Run(_) => FlagPlacement::Mixed,
        V2Action::Subcommands(_) => FlagPlacement::FlagsFirst,
    }
}
