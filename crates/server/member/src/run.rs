//! The program: reads arguments, runs a member, and returns an exit code.

use std::io::{self, Write};
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;

use api::secrets::without_secrets;
use datadir::raise_descriptors_max;
use host::Ending;
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};
use tracing::{Dispatch, Level, info, warn};

use crate::assembly::Settled;
use crate::build_info::{GO_VERSION, architecture, git_sha};
use crate::config::{
    Invocation, LogConfig, LogLevel, Misuse, Remark, SHADOWED, Settings, help, parse, usage,
};
use crate::log::{Log, last_word};
use crate::repair::execute_again;
use crate::{Assembly, BadConfig, Config, Error, Member, notify};

/// The exit code of Go's programs when a flag is invalid.
const EXIT_SYNTAX: u8 = 2;

/// The exit code of Go's programs when they panic.
const EXIT_PANIC: u8 = 2;

/// The log line of a journal's member that has expired, or was removed.
const STARTING_AGAIN: &str = "starting again as a new member";

/// Does what the arguments (without the program's name) and the environment ask for: shows the help
/// or the version, or runs a member until it receives SIGTERM or SIGINT. With `--auto-repair` or
/// a journal, a damaged engine makes the process execute its own program again. A journal's member
/// that has expired starts again with a new ID.
#[must_use]
pub fn run(
    arguments: impl IntoIterator<Item = String>,
    variables: impl IntoIterator<Item = (String, String)>,
) -> ExitCode {
    run_of(Assembly::usual(), arguments, variables)
}

/// Like [`run()`], with a member that is assembled from `assembly`.
#[must_use]
pub fn run_of(
    assembly: Assembly,
    arguments: impl IntoIterator<Item = String>,
    variables: impl IntoIterator<Item = (String, String)>,
) -> ExitCode {
    let arguments: Vec<String> = arguments.into_iter().collect();
    let variables: Vec<(String, String)> = variables.into_iter().collect();
    let notify = variables.iter().find(|(name, _)| name == notify::VARIABLE);
    let notify = notify.map(|(_, socket)| socket.clone());
    let settings = match parse(arguments.iter().cloned(), variables) {
        Ok(Invocation::Help) => return write_out(&help(assembly.commands)),
        Ok(Invocation::Version) => return write_out(&version(assembly.release)),
        Ok(Invocation::Run(settings)) => settings,
        Err(Misuse::Syntax(text)) => {
            eprint!("{text}\n{}", usage(assembly.commands));
            return ExitCode::from(EXIT_SYNTAX);
        }
        Err(Misuse::Refused(text)) => return refuse(&text),
        Err(Misuse::Shadowed(name)) => {
            return give_up(LogLevel::Fatal, SHADOWED, ("environment-variable", &name));
        }
    };
    raise_descriptors_max();
    let configured = LogConfig::from_settings(&settings)
        .map_err(Error::from)
        .and_then(|log| Log::open(&log).map_err(Error::Log))
        .and_then(|log| Ok((log, Config::from_settings(&settings)?)))
        .and_then(|(log, config)| {
            // A part that is not available is reported like an invalid flag.
            Ok((log, assembly.settle(config)?))
        });
    let (log, settled) = match configured {
        Ok(configured) => configured,
        Err(Error::Config(error @ BadConfig::LogLevel(_))) => {
            eprintln!("panic: {error}");
            return ExitCode::from(EXIT_PANIC);
        }
        Err(Error::Config(error @ BadConfig::AdvertiseClientUrls)) => {
            let text = error.to_string();
            refuse(&text);
            return give_up(LogLevel::Warn, "advertise client URLs are not set", ("error", &text));
        }
        Err(error) => return refuse(&error.to_string()),
    };
    let log = Arc::new(log);
    // A program that embeds members may have installed a log. That log is used then.
    drop(tracing::dispatcher::set_global_default(Dispatch::from(Arc::clone(&log))));
    info!("args" = ?without_secrets(&arguments), "Running: ");
    remark(&settings, &settled.config);
    serve_to_the_end(settled, notify.as_deref(), &log)
}

/// Runs the member, and reports how it has ended.
fn serve_to_the_end(settled: Settled, notify: Option<&str>, log: &Log) -> ExitCode {
    let (restart, has_journal) = (settled.restart.clone(), settled.chosen.journal.is_some());
    match serve(settled, notify) {
        Ok(()) => ExitCode::SUCCESS,
        // It has expired during its start, or has routes that cannot be made again.
        Err(Error::Ended(Ending::Removed)) if has_journal => {
            warn!("{STARTING_AGAIN}");
            let error = execute_again().to_string();
            last_word(log, LogLevel::Fatal, "failed to restart", ("error", &error));
            ExitCode::FAILURE
        }
        // An administrator has removed the member, so this is not a failure.
        Err(Error::Ended(Ending::Removed)) => {
            warn!("the member has been permanently removed from the cluster");
            ExitCode::SUCCESS
        }
        Err(error) => {
            restart.if_due(&error);
            let message = match error {
                Error::Ended(_) => "the member failed",
                // etcd's message for every error that prevents a start.
                _ => "discovery failed",
            };
            last_word(log, LogLevel::Fatal, message, ("error", &error.to_string()));
            ExitCode::FAILURE
        }
    }
}

/// Runs another service than a member, such as a proxy, as the program: with the log in etcd's
/// format on standard error, and with a notice to systemd when it is ready. The log has debug lines
/// if `level` includes them.
///
/// `start` returns the future that serves. Its argument becomes true after SIGTERM or SIGINT, and
/// that future must end then.
///
/// # Errors
///
/// When `start` fails, or when the system refuses threads or signal handlers.
pub fn run_service<F, S>(
    level: Level,
    start: impl FnOnce(tokio::sync::watch::Receiver<bool>) -> F,
) -> Result<(), String>
where
    F: Future<Output = Result<S, String>>,
    S: Future<Output = ()>,
{
    raise_descriptors_max();
    let level = if level >= Level::DEBUG { LogLevel::Debug } else { LogLevel::Info };
    let log = Log::open(&LogConfig { level, ..LogConfig::default() })?;
    // A program may have installed a log. That log is used then.
    drop(tracing::dispatcher::set_global_default(Dispatch::new(log)));
    runtime().map_err(|error| error.to_string())?.block_on(async {
        let mut told_to_stop = pin!(stop_signal().map_err(|error| error.to_string())?);
        let (stop, stopping) = tokio::sync::watch::channel(false);
        let serving = tokio::select! {
            started = start(stopping) => started?,
            () = &mut told_to_stop => return Ok(()),
        };
        let mut serving = pin!(serving);
        notify::ready(std::env::var(notify::VARIABLE).ok().as_deref());
        tokio::select! {
            () = &mut serving => return Ok(()),
            () = told_to_stop => {}
        }
        stop.send_replace(true);
        serving.await;
        Ok(())
    })
}

/// Writes to standard output. `print!` would panic if this fails, for example on a full disk.
fn write_out(text: &str) -> ExitCode {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => ExitCode::SUCCESS,
        // No message, because the usual reason is a pipe that the reader has closed on purpose.
        Err(_) => ExitCode::FAILURE,
    }
}

#[track_caller]
fn refuse(text: &str) -> ExitCode {
    give_up(LogLevel::Warn, "failed to verify flags", ("error", text))
}

/// Reports an error with the log's default settings, because the configured log is not open.
#[track_caller]
fn give_up(level: LogLevel, message: &str, field: (&str, &str)) -> ExitCode {
    match Log::open(&LogConfig::default()) {
        Ok(log) => last_word(&log, level, message, field),
        Err(error) => eprintln!("{message}: {} ({error})", field.1),
    }
    ExitCode::FAILURE
}

fn remark(settings: &Settings, config: &Config) {
    for remark in &settings.remarks {
        match remark {
            Remark::File(path) => info!(
                "path" = path,
                "loaded server configuration, other configuration command line flags and \
                 environment variables will be ignored if provided"
            ),
            Remark::Former { setting, replacement } => warn!(
                "setting" = setting,
                "replacement" = replacement,
                "this setting has another name in etcd 3.7"
            ),
            Remark::Idle { setting, why } => {
                warn!("setting" = setting, "reason" = why, "this setting has no effect");
            }
            Remark::IgnoredFlag(name) => {
                warn!("flag" = name, "command-line flag is ignored");
            }
            Remark::SpecialVariable { name, value } => {
                warn!("key" = name, "value" = value, "cannot set special environment variable");
            }
            Remark::UnknownKey(key) => {
                warn!("key" = key, "unrecognized key in the configuration file is ignored");
            }
            Remark::UnknownVariable(variable) => {
                warn!("environment-variable" = variable, "unrecognized environment variable");
            }
            Remark::UsedVariable { name, value } => info!(
                "variable-name" = name,
                "variable-value" = value,
                "recognized and used environment variable"
            ),
        }
    }
    settings.warn(config);
}

fn serve(mut settled: Settled, notify: Option<&str>) -> Result<(), Error> {
    runtime()?.block_on(async {
        // Without these handlers, a signal during the start would kill the process.
        let mut told_to_stop = pin!(stop_signal()?);
        loop {
            let again = settled.again();
            let member = tokio::select! {
                member = Member::assemble(settled) => member?,
                // The member serves no clients yet, so it can end at once.
                () = &mut told_to_stop => return Ok(()),
            };
            notify::ready(notify);
            let ended = tokio::select! {
                ended = member.ended() => Some(ended),
                () = &mut told_to_stop => None,
            };
            match (ended, again) {
                (None, _) => return member.stop().await,
                // Only a journal's member reports its removal as an error.
                (Some(Err(Error::Ended(Ending::Removed))), Some(again)) => {
                    member.stop().await?;
                    warn!("{STARTING_AGAIN}");
                    settled = again;
                }
                // The stop syncs the engine, which may have the only copy of acknowledged writes.
                (Some(Err(Error::Ended(ending))), _) if ending.is_journal_loss() => {
                    return member.stop().await.and(Err(Error::Ended(ending)));
                }
                (Some(ended), _) => return ended,
            }
        }
    })
}

fn runtime() -> Result<Runtime, Error> {
    Builder::new_multi_thread().enable_all().build().map_err(|error| {
        Error::System(format!("the threads of the runtime cannot be started: {error}"))
    })
}

/// Installs the handlers for SIGTERM and SIGINT. The future waits for one of these signals.
fn stop_signal() -> Result<impl Future<Output = ()>, Error> {
    let mut terminate = handler(SignalKind::terminate())?;
    let mut interrupt = handler(SignalKind::interrupt())?;
    Ok(async move {
        let name = tokio::select! {
            _ = terminate.recv() => "terminated",
            _ = interrupt.recv() => "interrupt",
        };
        info!("signal" = name, "received signal; shutting down");
    })
}

fn handler(kind: SignalKind) -> Result<tokio::signal::unix::Signal, Error> {
    signal(kind)
        .map_err(|error| Error::System(format!("the signal handlers cannot be installed: {error}")))
}

/// Four lines as in etcd, because tools read the version from them.
fn version(release: &str) -> String {
    let sha = git_sha(release);
    let (os, arch) = (std::env::consts::OS, architecture());
    format!(
        "etcd Version: {}\nGit SHA: {sha}\nGo Version: {GO_VERSION}\nGo OS/Arch: {os}/{arch}\n",
        api::VERSION
    )
}
