//! The commands `init`, `join` and `move`, which prepare the directory of a machine and start its
//! member, and `verify`.
//!
//! Each step can be repeated, and the member's configuration is written last.

mod configuration;
mod force;
mod init;
mod join;
mod launch;
mod relocate;
mod restore;
mod retry;
mod site;
mod unit;
mod verify;

use std::process::ExitCode;

use cmdline::command::{Command, CommandAction};
use cmdline::failure::{Exit, Failure, write_out};
use cmdline::flags::{FlagError, Parsed};
use cmdline::help::{description, usage};

use self::site::Site;

static PROGRAM: Command<Parsed> = Command::group("etcdd", "", &[]);

static COMMANDS: [Command<Parsed>; 4] = [
    Command::new(
        "init",
        "[-- --flag=value...]",
        "Bootstraps a cluster with mTLS and RBAC, and starts its first member.\n\n\
         Flags after `--` are those of a member. Machines that join get those that are not\n\
         specific to one machine. A repeated command only starts the member.",
        |flags| prepare_and_start(Site::new(flags), init::run),
    )
    .examples(&[
        "etcdd init --tls-san etcd.example.com -- --backup-target=/mnt/backups/etcdd",
        "etcdd init --restore /mnt/backups/etcdd --identity-file etcdd-backups.key",
    ])
    .flags(&init::FLAGS),
    Command::new(
        "join",
        "[token] [-- --flag=value...]",
        "Adds this machine to a cluster, and starts its member.\n\n\
         Flags after `--` are those of this member. On a machine that is set up, this command\n\
         needs no token, and only starts the member. With a token and another --address, it\n\
         also moves that machine.",
        |flags| prepare_and_start(Site::new(flags), join::run),
    )
    .examples(&["etcdd join --token-file token"])
    .flags(&join::FLAGS),
    Command::new(
        "move",
        "",
        "Changes the address of this machine, and starts its member with the same data.\n\n\
         A running peer must reach the new address. The other voters must have a quorum, except\n\
         with --force. Stop the member first if systemd does not run it. After an interruption,\n\
         repeat the command.",
        |flags| prepare_and_start(Site::existing(flags), relocate::run),
    )
    .examples(&["etcdd move --address 10.0.0.9"])
    .flags(&relocate::FLAGS),
    Command::new(
        "verify",
        "",
        "Checks this machine's directories and certificates, as the user of its member.",
        |flags| verify::run(flags).map_err(|why| Failure::new(Exit::Error, why)),
    )
    .examples(&["etcdd verify"])
    .flags(&[site::DIR]),
];

/// Runs a command. Returns `None` if the first argument names none.
pub(crate) fn run(arguments: &[String]) -> Option<ExitCode> {
    let (name, rest) = arguments.split_first()?;
    let command = COMMANDS.iter().find(|command| command.name == name)?;
    let words: Vec<Vec<u8>> = rest.iter().map(|word| word.as_bytes().to_vec()).collect();
    let path = vec![&PROGRAM, command];
    let outcome = match (Parsed::new(command.flags).read(&words), &command.does) {
        (Ok(flags), CommandAction::Run(run)) => run(&flags),
        (Err(why @ FlagError::Unknown(_)), _) => {
            let hint = format!("flags of the member follow `--`; see `etcdd {name} --help`");
            Err(Failure::new(Exit::Error, format!("{why}; {hint}")))
        }
        (Err(why @ FlagError::Wrong(_)), _) => Err(Failure::flags(why, usage(&path))),
        _ => write_out(description(&path).as_bytes()),
    };
    Some(outcome.map_or_else(Failure::report, |()| ExitCode::SUCCESS))
}

fn prepare_and_start(
    site: Result<Site<'_>, String>,
    prepare: impl AsyncFnOnce(&Site<'_>) -> Result<(), String>,
) -> Result<(), Failure> {
    let run = || {
        let site = site?;
        site.loader.adopt_bucket_variables()?;
        let runtime = tokio::runtime::Runtime::new().map_err(|error| error.to_string())?;
        match force::is_requested(&site) {
            true => runtime.block_on(force::run(&site))?,
            false => runtime.block_on(prepare(&site)).and_then(|()| force::reset(&site))?,
        }
        drop(runtime);
        launch::start(&site)
    };
    run().map_err(|why: String| Failure::new(Exit::Error, why))
}
