//! The entry point of the `etcdd` process: parses arguments, runs a member, and returns an exit
//! code.

mod notify;

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::pin::pin;
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::time::Duration;
use std::{env, process};

use config::build_info::{GO_VERSION, architecture, git_sha};
use config::secrets::redact_arguments;
use config::{
    BadConfig, Config, Error, FlagParseError, Invocation, LogConfig, LogLevel, RawSettings,
    SHADOWED_ENV_VAR_MESSAGE, StartupNotice, help, parse, usage,
};
use datadir::raise_descriptors_max;
use lifecycle::ExitAction;
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;
use tracing::{Dispatch, Level, error, info, warn};

use crate::context::CheckedConfig;
use crate::failure::MemberExit;
use crate::log::{Logger, log_exit};
use crate::serving::RoutesFactory;
use crate::{Assembly, Member};

/// The delay before the process restarts itself. Without it, a member whose disk keeps corrupting
/// its data would request one repair after another, and keep the other members constantly busy.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// The exit code for an invalid flag, as in Go's `flag` package.
const EXIT_SYNTAX: u8 = 2;

/// The exit code of a Go panic.
const EXIT_PANIC: u8 = 2;

/// Runs etcdd with the given arguments (excluding the binary name) and environment variables. It
/// prints the help or the version, or runs a member until SIGTERM or SIGINT.
///
/// With `--auto-repair` or `--consensus=journal`, a damaged storage engine makes the process
/// re-execute its own binary. With `--consensus=journal`, a member that the leader has removed as
/// unresponsive restarts with a new ID.
pub fn run(
    arguments: impl IntoIterator<Item = String>,
    environment: impl IntoIterator<Item = (String, String)>,
) -> ExitCode {
    run_of(Assembly::usual(), arguments, environment)
}

/// Like [`run()`], but the member uses the components and routes of `assembly`.
pub fn run_of(
    assembly: Assembly,
    arguments: impl IntoIterator<Item = String>,
    environment: impl IntoIterator<Item = (String, String)>,
) -> ExitCode {
    let arguments: Vec<String> = arguments.into_iter().collect();
    let environment: Vec<(String, String)> = environment.into_iter().collect();
    let notify_socket = environment.iter().find(|(name, _)| name == notify::SOCKET_ENV_VAR);
    let notify_socket = notify_socket.map(|(_, socket)| socket.clone());
    let settings = match parse(arguments.iter().cloned(), environment) {
        Ok(Invocation::Help) => return print_stdout(&help(assembly.commands)),
        Ok(Invocation::Version) => return print_stdout(&version_text(assembly.release)),
        Ok(Invocation::Run(settings)) => settings,
        Err(FlagParseError::Syntax(text)) => {
            eprint!("{text}\n{}", usage(assembly.commands));
            return ExitCode::from(EXIT_SYNTAX);
        }
        Err(FlagParseError::Invalid(text)) => return reject_flags(&text),
        Err(FlagParseError::Shadowed(name)) => {
            return fail_early(
                LogLevel::Fatal,
                SHADOWED_ENV_VAR_MESSAGE,
                ("environment-variable", &name),
            );
        }
    };
    raise_descriptors_max();
    let configured = LogConfig::from_settings(&settings)
        .map_err(Error::from)
        .and_then(|log| Logger::open(&log).map_err(|error| Error::Log(error.to_string())))
        .and_then(|log| Ok((log, Config::from_settings(&settings)?)))
        .and_then(|(log, config)| {
            // A missing component is reported like an invalid flag.
            Ok((log, assembly.resolve(config)?))
        });
    let (log, (checked, routes)) = match configured {
        Ok(configured) => configured,
        Err(Error::Config(error @ BadConfig::LogLevel(_))) => {
            eprintln!("panic: {error}");
            return ExitCode::from(EXIT_PANIC);
        }
        Err(Error::Config(error @ BadConfig::AdvertiseClientUrls)) => {
            let text = error.to_string();
            // As in etcd, a log line follows the usage text, and determines the exit code.
            let _ = reject_flags(&text);
            return fail_early(
                LogLevel::Warn,
                "advertise client URLs are not set",
                ("error", &text),
            );
        }
        Err(error) => return reject_flags(&error.to_string()),
    };
    let log = Arc::new(log);
    // An embedding application may already have installed a subscriber, which then stays in use.
    drop(tracing::dispatcher::set_global_default(Dispatch::from(Arc::clone(&log))));
    info!("args" = ?redact_arguments(&arguments), "Running: ");
    log_startup_notices(&settings, &checked.config);
    serve(checked, routes, notify_socket.as_deref())
        .map_or_else(|exit| exit_or_restart(exit, &log), |()| ExitCode::SUCCESS)
}

/// Logs why the member has stopped and returns the exit code, or re-executes the binary.
fn exit_or_restart(MemberExit { error, next }: MemberExit, log: &Logger) -> ExitCode {
    match next {
        // The member could not restart within this process: it was removed during startup, or it
        // has custom routes, which can be built only once.
        ExitAction::Rejoin | ExitAction::Force => {
            log_restart(next);
            let error = reexec().to_string();
            log_exit(log, LogLevel::Fatal, "failed to restart", ("error", &error));
            return ExitCode::FAILURE;
        }
        ExitAction::Succeed => {
            warn!("the member has been permanently removed from the cluster");
            return ExitCode::SUCCESS;
        }
        ExitAction::Repair => {
            error!("error" = %error, "the data of this member is damaged; restarting to repair it");
            let error = reexec();
            warn!("error" = %error, "failed to restart; the next start repairs this member");
        }
        ExitAction::Fail | ExitAction::SyncAndFail => {}
    }
    let message = match error {
        Error::Ended(_) => "the member failed",
        // etcd's message for every error that prevents a start.
        _ => "discovery failed",
    };
    log_exit(log, LogLevel::Fatal, message, ("error", &error.to_string()));
    ExitCode::FAILURE
}

/// Logs that the member restarts with a new ID. A restart that forces a new cluster is not logged
/// here, because [`lifecycle::timeline_monitor`] has already logged it.
fn log_restart(next: ExitAction) {
    if next == ExitAction::Rejoin {
        warn!("starting again as a new member");
    }
}

/// Re-executes the current binary with the same arguments. That terminates all threads, including
/// those of a failed engine, and keeps the process ID. Returns only on failure. A stop signal
/// during the delay ends the process instead.
fn reexec() -> io::Error {
    let is_stopped = Builder::new_current_thread().enable_all().build().and_then(|runtime| {
        runtime.block_on(async {
            let stop = stop_signal().map_err(|error| io::Error::other(error.to_string()))?;
            Ok(timeout(RESTART_DELAY, stop).await.is_ok())
        })
    });
    match is_stopped {
        Ok(true) => process::exit(0),
        Ok(false) => {}
        Err(error) => return error,
    }
    match env::current_exe() {
        Ok(binary) => Command::new(binary).args(env::args_os().skip(1)).exec(),
        Err(error) => error,
    }
}

/// Runs a service other than a member, such as a proxy, as the main task of the process. It logs to
/// standard error in etcd's format, and notifies systemd when it is ready. Debug lines are logged
/// if `level` includes them.
///
/// `start` initializes the service, and resolves to a second future, which serves requests. The
/// watch channel that is passed to `start` changes to `true` on SIGTERM or SIGINT, and the second
/// future must then complete.
///
/// # Errors
///
/// Returns an error if `start` fails, or if threads or signal handlers cannot be created.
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
    let log = Logger::open(&LogConfig { level, ..LogConfig::default() })
        .map_err(|error| error.to_string())?;
    // The application may already have installed a subscriber, which then stays in use.
    drop(tracing::dispatcher::set_global_default(Dispatch::new(log)));
    build_runtime().map_err(|error| error.to_string())?.block_on(async {
        let mut shutdown = pin!(stop_signal().map_err(|error| error.to_string())?);
        let (stop, stopping) = tokio::sync::watch::channel(false);
        let serving = tokio::select! {
            started = start(stopping) => started?,
            () = &mut shutdown => return Ok(()),
        };
        let mut serving = pin!(serving);
        notify::ready(env::var(notify::SOCKET_ENV_VAR).ok().as_deref());
        tokio::select! {
            () = &mut serving => return Ok(()),
            () = shutdown => {}
        }
        stop.send_replace(true);
        serving.await;
        Ok(())
    })
}

/// Writes to standard output. `print!` would panic if this fails, for example on a full disk.
fn print_stdout(text: &str) -> ExitCode {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => ExitCode::SUCCESS,
        // etcd is killed by SIGPIPE in this case, which shells report as status 141.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::from(141),
        Err(_) => ExitCode::FAILURE,
    }
}

#[track_caller]
fn reject_flags(text: &str) -> ExitCode {
    fail_early(LogLevel::Warn, "failed to verify flags", ("error", text))
}

/// Logs an error with the default log settings, because the configured log is not open yet.
#[track_caller]
fn fail_early(level: LogLevel, message: &str, field: (&str, &str)) -> ExitCode {
    match Logger::open(&LogConfig::default()) {
        Ok(log) => log_exit(&log, level, message, field),
        Err(error) => eprintln!("{message}: {} ({error})", field.1),
    }
    ExitCode::FAILURE
}

/// Logs the notices and warnings that were collected while the settings were parsed.
fn log_startup_notices(settings: &RawSettings, config: &Config) {
    for notice in &settings.notices {
        match notice {
            StartupNotice::File(path) => info!(
                "path" = path,
                "loaded server configuration, other configuration command line flags and \
                 environment variables will be ignored if provided"
            ),
            StartupNotice::LegacyFlag { setting, replacement } => warn!(
                "setting" = setting,
                "replacement" = replacement,
                "this setting has another name in etcd 3.7"
            ),
            StartupNotice::NoEffect { setting, reason: why } => {
                warn!("setting" = setting, "reason" = why, "this setting has no effect");
            }
            StartupNotice::IgnoredFlag(name) => {
                warn!("flag" = name, "command-line flag is ignored");
            }
            StartupNotice::InformationalVariable { name, value } => {
                warn!("key" = name, "value" = value, "cannot set special environment variable");
            }
            StartupNotice::UnknownKey(key) => {
                warn!("key" = key, "unrecognized key in the configuration file is ignored");
            }
            StartupNotice::UnknownVariable(variable) => {
                warn!("environment-variable" = variable, "unrecognized environment variable");
            }
            StartupNotice::UsedVariable { name, value } => info!(
                "variable-name" = name,
                "variable-value" = value,
                "recognized and used environment variable"
            ),
        }
    }
    settings.log_warnings(config);
}

/// Runs a member until a signal arrives or the member stops. Restarts it within the process if it
/// must rejoin with a new ID, or force a new cluster.
fn serve(
    checked: CheckedConfig,
    mut routes: Option<RoutesFactory>,
    notify_socket: Option<&str>,
) -> Result<(), MemberExit> {
    // `RoutesFactory` is an `FnOnce`, so a member with custom routes cannot restart in the same
    // process.
    let can_restart = routes.is_none();
    build_runtime()?.block_on(async {
        // Install the handlers first, so that a signal during startup does not kill the process.
        let mut shutdown = pin!(stop_signal()?);
        loop {
            let member = tokio::select! {
                member = Member::start_checked(checked.clone(), routes.take()) => member?,
                // The member serves no clients yet, so it can exit immediately.
                () = &mut shutdown => return Ok(()),
            };
            notify::ready(notify_socket);
            let outcome = tokio::select! {
                outcome = member.wait_for_exit() => Some(outcome),
                () = &mut shutdown => None,
            };
            match outcome {
                None => return Ok(member.stop().await?),
                Some(Err(exit))
                    if matches!(exit.next, ExitAction::Rejoin | ExitAction::Force)
                        && can_restart =>
                {
                    member.stop().await?;
                    log_restart(exit.next);
                }
                Some(Err(exit)) if exit.next == ExitAction::SyncAndFail => {
                    member.stop().await?;
                    return Err(exit);
                }
                Some(outcome) => return outcome,
            }
        }
    })
}

fn build_runtime() -> Result<Runtime, Error> {
    Builder::new_multi_thread().enable_all().build().map_err(|error| {
        Error::System(format!("the threads of the runtime cannot be started: {error}"))
    })
}

/// Installs the handlers for SIGTERM and SIGINT. The future waits for one of these signals.
fn stop_signal() -> Result<impl Future<Output = ()>, Error> {
    let mut terminate = install_handler(SignalKind::terminate())?;
    let mut interrupt = install_handler(SignalKind::interrupt())?;
    Ok(async move {
        let name = tokio::select! {
            _ = terminate.recv() => "terminated",
            _ = interrupt.recv() => "interrupt",
        };
        info!("signal" = name, "received signal; shutting down");
    })
}

fn install_handler(kind: SignalKind) -> Result<tokio::signal::unix::Signal, Error> {
    signal(kind)
        .map_err(|error| Error::System(format!("the signal handlers cannot be installed: {error}")))
}

/// Returns the output of `--version`. It has the same four lines as etcd's, because tools parse it.
fn version_text(release: &str) -> String {
    let sha = git_sha(release);
    let os = env::consts::OS;
    let arch = architecture();
    format!(
        "etcd Version: {}\nGit SHA: {sha}\nGo Version: {GO_VERSION}\nGo OS/Arch: {os}/{arch}\n",
        proto::ETCD_VERSION
    )
}
