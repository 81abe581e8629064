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

use self::call::Call;
use self::failure::{Exit, Failure, print};
use self::flags::{Layout, Parsed};
use self::table::{Action, Command, ROOT};

/// Runs a command line. The arguments do not include the program's name.
pub(crate) fn run(arguments: &[Vec<u8>]) -> ExitCode {
    match dispatch(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

/// Whether the members that a command would call serve the v2 API; `None` if the arguments are no
/// valid command.
pub(crate) fn support(arguments: &[Vec<u8>], within: Duration) -> Option<V2Support> {
    let global = Parsed::new(ROOT.flags, layout(&ROOT), arguments).ok()?;
    let (mut command, mut flags) = (&ROOT, global.clone());
    while let Action::Choose(commands) = command.action {
        let (name, rest) = flags.arguments.split_first()?;
        command = commands.iter().find(|command| command.name.as_bytes() == name)?;
        flags = Parsed::new(command.flags, layout(command), rest).ok()?;
    }
    // The command itself reports mistakes in its settings.
    let support = Call::new(global, flags).and_then(|call| call.support(within));
    Some(support.unwrap_or(V2Support::Unknown))
}

fn dispatch(arguments: &[Vec<u8>]) -> Result<(), Failure> {
    let global = parse(&ROOT, ROOT.name, arguments)?;
    if global.is_on("version") {
        return print(format!("etcdctl version: {ETCD_VERSION}\nAPI version: 2\n"));
    }
    let (mut command, mut path, mut flags) = (&ROOT, ROOT.name.to_owned(), global.clone());
    let mut wants_help = false;
    loop {
        let commands = match command.action {
            _ if flags.is_on("help") => return print(help::text(command, &path)),
            Action::Run(_) if wants_help => return print(help::text(command, &path)),
            Action::Run(run) => return Call::new(global, flags)?.run(run),
            Action::Choose(commands) => commands,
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
            return Err(Failure::new(Exit::UnknownCommand, format!("No help topic for '{name}'")));
        };
        command = chosen;
        path = format!("{path} {name}");
        flags = parse(command, &path, rest)?;
    }
}

/// Reads the flags of a command. If they are wrong, this function prints its help.
fn parse(command: &Command, path: &str, arguments: &[Vec<u8>]) -> Result<Parsed, Failure> {
    let mark = if matches!(command.action, Action::Run(_)) { ':' } else { '.' };
    match Parsed::new(command.flags, layout(command), arguments) {
        Ok(parsed) => Ok(parsed),
        Err(why) => {
            print(format!("Incorrect Usage{mark} {why}\n\n{}", help::text(command, path)))?;
            Err(Failure::plain(why))
        }
    }
}

fn layout(command: &Command) -> Layout {
    match command.action {
        Action::Run(_) => Layout::Mixed,
        Action::Choose(_) => Layout::FlagsFirst,
    }
}
