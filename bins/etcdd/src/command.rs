//! What the commands `gateway` and `grpc-proxy` share.

use std::process::ExitCode;

use cmdline::command::{Command, CommandAction};
use cmdline::failure::{Exit, Failure, write_out};
use cmdline::flags::{Flag, FlagError, FlagType, Parsed};
use cmdline::help::{description, usage};
use urls::Urls;

pub(crate) const ENDPOINTS: Flag =
    Flag::new("endpoints", FlagType::Strings, "comma-separated client endpoints of the members")
        .default("127.0.0.1:2379");

/// etcd's default address of a proxy and of a gateway.
pub(crate) const ADDRESS: &str = "127.0.0.1:23790";

pub(crate) const LISTEN_ADDR: Flag =
    Flag::new("listen-addr", FlagType::String, "listen address").default(ADDRESS);

static PROGRAM: Command<Parsed> = Command::group("etcdd", "", &[]);

/// Runs a subcommand of this group. Returns `None` if the first argument is not the group's name.
pub(crate) fn run(group: &'static Command<Parsed>, arguments: &[String]) -> Option<ExitCode> {
    let (_, rest) = arguments.split_first().filter(|(name, _)| *name == group.name)?;
    Some(run_in(group, rest).map_or_else(Failure::report, |()| ExitCode::SUCCESS))
}

/// `cmdline::command::run` does not fit, because its help refers to a command `options`.
fn run_in(group: &'static Command<Parsed>, arguments: &[String]) -> Result<(), Failure> {
    let CommandAction::Group([(_, commands)]) = group.does else {
        unreachable!("{} has one list of subcommands", group.name)
    };
    let words: Vec<Vec<u8>> = arguments.iter().map(|word| word.as_bytes().to_vec()).collect();
    // Flags may precede the name. If they are wrong, the subcommand reports that.
    let named = commands.iter().find(|one| match Parsed::new(one.flags).read(&words) {
        Ok(flags) => flags.arguments.first().is_some_and(|name| name == one.name.as_bytes()),
        Err(_) => arguments.iter().any(|word| word == one.name),
    });
    let path: Vec<_> = [&PROGRAM, group].into_iter().chain(named).collect();
    let command = named.unwrap_or(group);
    match (Parsed::new(command.flags).read(&words), &command.does) {
        (Ok(flags), CommandAction::Run(run)) => run(&flags),
        (Ok(_) | Err(FlagError::Help), _) => write_out(description(&path).as_bytes()),
        (Err(error), _) => Err(Failure::flags(error, usage(&path))),
    }
}

/// A failure that prints its reason alone, as these commands of etcd do.
pub(crate) fn refusal(reason: String) -> Failure {
    Failure::logged(Exit::Error, reason)
}

/// `--listen-addr` as a URL. An address without a host means all addresses of the machine.
pub(crate) fn listen_url(flags: &Parsed, scheme: &str) -> Result<Urls, String> {
    let address = flags.string(LISTEN_ADDR.name);
    let any = if address.starts_with(':') { "0.0.0.0" } else { "" };
    Urls::parse(&[format!("{scheme}://{any}{address}")])
        .map_err(|error| format!("invalid listen-addr {address:?}: {error}"))
}
