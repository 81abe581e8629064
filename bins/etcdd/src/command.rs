//! Flags and argument parsing shared by the `gateway` and `grpc-proxy` subcommands.

use std::process::ExitCode;

use cmdline::command::{CliCommand, CommandAction};
use cmdline::failure::{CliFailure, ExitKind, write_stdout};
use cmdline::flags::{Flag, FlagError, FlagType, ParsedArgs};
use cmdline::help::{description, usage};
use urls::Urls;

pub(crate) const ENDPOINTS: Flag =
    Flag::new("endpoints", FlagType::Strings, "comma-separated client endpoints of the members")
        .default("127.0.0.1:2379");

/// etcd's default listen address for both the proxy and the gateway.
pub(crate) const DEFAULT_LISTEN_ADDR: &str = "127.0.0.1:23790";

pub(crate) const LISTEN_ADDR: Flag =
    Flag::new("listen-addr", FlagType::String, "listen address").default(DEFAULT_LISTEN_ADDR);

static ROOT_COMMAND: CliCommand<ParsedArgs> = CliCommand::group("etcdd", "", &[]);

/// Runs a subcommand of this group. Returns `None` if the first argument is not the group's name.
pub(crate) fn run(
    group: &'static CliCommand<ParsedArgs>,
    arguments: &[String],
) -> Option<ExitCode> {
    let (_, rest) = arguments.split_first().filter(|(name, _)| *name == group.name)?;
    Some(run_subcommand(group, rest).map_or_else(CliFailure::report, |()| ExitCode::SUCCESS))
}

/// Parses the arguments, and runs the subcommand or prints help. This does not use
/// `cmdline::command::run`, whose help text refers to an `options` command.
fn run_subcommand(
    group: &'static CliCommand<ParsedArgs>,
    arguments: &[String],
) -> Result<(), CliFailure> {
    let CommandAction::Group([(_, commands)]) = group.action else {
        unreachable!("the command group {} must have exactly one list of subcommands", group.name)
    };
    let raw_arguments: Vec<Vec<u8>> =
        arguments.iter().map(|word| word.as_bytes().to_vec()).collect();
    // Flags may precede the subcommand's name. If they are invalid, the subcommand reports the
    // error.
    let subcommand = commands.iter().find(|candidate| {
        match ParsedArgs::new(candidate.flags).parse(&raw_arguments) {
            Ok(flags) => {
                flags.arguments.first().is_some_and(|name| name == candidate.name.as_bytes())
            }
            Err(_) => arguments.iter().any(|word| word == candidate.name),
        }
    });
    let path: Vec<_> = [&ROOT_COMMAND, group].into_iter().chain(subcommand).collect();
    let command = subcommand.unwrap_or(group);
    match (ParsedArgs::new(command.flags).parse(&raw_arguments), &command.action) {
        (Ok(flags), CommandAction::Run(run)) => run(&flags),
        (Ok(_) | Err(FlagError::Help), _) => write_stdout(description(&path).as_bytes()),
        (Err(error), _) => Err(CliFailure::bad_flags(error, usage(&path))),
    }
}

/// Returns a failure that prints only the reason, as etcd's `gateway` and `grpc-proxy` do.
pub(crate) fn plain_failure(reason: String) -> CliFailure {
    CliFailure::log_lines(ExitKind::Error, reason)
}

/// Converts `--listen-addr` to a URL. An address without a host listens on all interfaces.
pub(crate) fn listen_url(flags: &ParsedArgs, scheme: &str) -> Result<Urls, String> {
    let address = flags.string(LISTEN_ADDR.name);
    let default_host = if address.starts_with(':') { "0.0.0.0" } else { "" };
    Urls::parse(&[format!("{scheme}://{default_host}{address}")])
        .map_err(|error| format!("invalid listen-addr {address:?}: {error}"))
}
