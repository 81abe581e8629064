//! The `init`, `join`, `move`, `promote` and `verify` subcommands.
//!
//! The *machine directory* holds a machine's certificates, its credential and its member's
//! configuration. `init`, `join` and `move` prepare that directory and start the member, and
//! `verify` checks it.
//!
//! Every step is idempotent, and the member's configuration is written last, so an interrupted
//! command can be run again.

mod configuration;
mod context;
mod force;
mod init;
mod join;
mod launch;
mod promote;
mod relocate;
mod restore;
mod retry;
mod unit;
mod verify;

use std::process::ExitCode;

use cmdline::command::{CliCommand, CommandAction};
use cmdline::failure::{CliFailure, ExitKind, write_stdout};
use cmdline::flags::{FlagError, ParsedArgs};
use cmdline::help::{description, usage};

use self::context::SetupContext;

static ROOT_COMMAND: CliCommand<ParsedArgs> = CliCommand::group("etcdd", "", &[]);

static COMMANDS: [CliCommand<ParsedArgs>; 5] = [
    CliCommand::new(
        "init",
        "[-- --flag=value...]",
        "Bootstraps a cluster with mTLS and RBAC, and starts its first member.\n\n\
         Flags after `--` are those of a member. Machines that join get those that are not\n\
         specific to one machine. A repeated command only starts the member.",
        |flags| prepare_and_start(SetupContext::new(flags), init::run),
    )
    .examples(&[
        "etcdd init --tls-san etcd.example.com -- --backup-target=/mnt/backups/etcdd",
        "etcdd init --restore /mnt/backups/etcdd --identity-file etcdd-backups.key",
    ])
    .flags(&init::FLAGS),
    CliCommand::new(
        "join",
        "[token] [-- --flag=value...]",
        "Adds this machine to a cluster, and starts its member.\n\n\
         Flags after `--` are those of this member. On a machine that is set up, this command\n\
         needs no token, and only starts the member. With a token and another --address, it\n\
         also moves that machine.",
        |flags| prepare_and_start(SetupContext::new(flags), join::run),
    )
    .examples(&["etcdd join --token-file token", "etcdd join --token-file token --standby"])
    .flags(&join::FLAGS),
    CliCommand::new(
        "move",
        "",
        "Changes the address of this machine, and starts its member with the same data.\n\n\
         All running peers must reach the new address. The other voters must have a quorum,\n\
         except with --force. Stop the member first if systemd does not run it. After an\n\
         interruption, repeat the command.",
        |flags| prepare_and_start(SetupContext::existing(flags), relocate::run),
    )
    .examples(&["etcdd move --address 10.0.0.9"])
    .flags(&relocate::FLAGS),
    CliCommand::new(
        "promote",
        "",
        "Makes this standby the only voter after a site is lost, and starts its member.\n\n\
         Writes that the standby has not received are lost. Stop the member first if systemd\n\
         does not run it. A repeated command only starts the member.",
        |flags| prepare_and_start(SetupContext::existing(flags), promote::run),
    )
    .examples(&["etcdd promote"])
    .flags(&promote::FLAGS),
    CliCommand::new(
        "verify",
        "",
        "Checks this machine's directories and certificates, as the user of its member.",
        |flags| verify::run(flags).map_err(|why| CliFailure::new(ExitKind::Error, why)),
    )
    .examples(&["etcdd verify"])
    .flags(&[context::DIR]),
];

/// Runs the setup subcommand that the first argument names. Returns `None` if it names none of
/// them.
pub(crate) fn run(arguments: &[String]) -> Option<ExitCode> {
    let (name, rest) = arguments.split_first()?;
    let command = COMMANDS.iter().find(|command| command.name == name)?;
    let raw_arguments: Vec<Vec<u8>> =
        rest.iter().map(|argument| argument.as_bytes().to_vec()).collect();
    let path = vec![&ROOT_COMMAND, command];
    let outcome = match (ParsedArgs::new(command.flags).parse(&raw_arguments), &command.action) {
        (Ok(flags), CommandAction::Run(run)) => run(&flags),
        (Err(error @ FlagError::Unknown(_)), _) => {
            let hint = format!("flags of the member follow `--`; see `etcdd {name} --help`");
            Err(CliFailure::new(ExitKind::Error, format!("{error}; {hint}")))
        }
        (Err(error @ FlagError::Invalid(_)), _) => Err(CliFailure::bad_flags(error, usage(&path))),
        _ => write_stdout(description(&path).as_bytes()),
    };
    Some(outcome.map_or_else(CliFailure::report, |()| ExitCode::SUCCESS))
}

/// Runs `prepare`, or forces a new cluster if the command requests that, and then starts the
/// member.
fn prepare_and_start(
    ctx: Result<SetupContext<'_>, String>,
    prepare: impl AsyncFnOnce(&SetupContext<'_>) -> Result<(), String>,
) -> Result<(), CliFailure> {
    let run = || {
        let ctx = ctx?;
        ctx.loader.reexec_with_cloud_credentials()?;
        let runtime = tokio::runtime::Runtime::new().map_err(|error| error.to_string())?;
        match force::is_requested(&ctx) {
            true => runtime.block_on(force::run(&ctx))?,
            false => runtime.block_on(prepare(&ctx)).and_then(|()| force::clear_marker(&ctx))?,
        }
        drop(runtime);
        launch::start(&ctx)
    };
    run().map_err(|message: String| CliFailure::new(ExitKind::Error, message))
}
