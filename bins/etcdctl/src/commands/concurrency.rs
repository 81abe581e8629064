//! The `elect` and `lock` commands. `elect` campaigns in an election or observes it, and `lock`
//! acquires a lock. Both run until a signal arrives, unless `lock` has a command to run.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::process::exit;

use client::{Client, Error, Get, Session};
use proto::etcdserverpb::RangeResponse;

use crate::call::CommandCall;
use crate::child::{self, ChildFailure};
use crate::failure::{CliFailure, ExitKind};
use crate::flags::{Flag, FlagType};
use crate::print::{Printable, Printer, RangeOutput};
use crate::signals::{ShutdownSignals, canceled};

pub(crate) static ELECT_FLAGS: [Flag; 1] =
    [Flag::new("listen", FlagType::Bool, "print every leader instead of taking part").short('l')];

pub(crate) static LOCK_FLAGS: [Flag; 1] =
    [Flag::new("ttl", FlagType::Int, "seconds until the lock is free if this process crashes")
        .default("10")];

/// The session TTL in seconds, unless the user specifies one.
const DEFAULT_TTL_S: i64 = 60;

pub(crate) fn elect(call: &CommandCall) -> Result<(), CliFailure> {
    let reject = |message| Err(CliFailure::bad_arguments(message));
    match (call.arguments(), call.flags.bool("listen")) {
        ([name], true) => {
            let client = call.client()?;
            let printer = call.printer()?;
            call.block_on(observe(&client, name, printer))?
        }
        ([name, value], false) => {
            let client = call.client()?;
            let printer = call.printer()?;
            call.block_on(campaign(&client, name, value, printer))?
        }
        ([_], false) => reject("no proposal argument but -l not set"),
        ([_, _], true) => reject("proposal given but -l is set"),
        _ => reject("elect takes one election name argument and an optional proposal argument"),
    }
}

pub(crate) fn lock(call: &CommandCall) -> Result<(), CliFailure> {
    let [name, command @ ..] = call.arguments() else {
        let message = "lock takes a lock name argument and an optional command to execute";
        return Err(CliFailure::bad_arguments(message));
    };
    let ttl_s = Some(call.flags.int("ttl")).filter(|ttl| *ttl > 0).unwrap_or(DEFAULT_TTL_S);
    let client = call.client()?;
    let printer = call.printer()?;
    if command.is_empty() {
        return call.block_on(hold_lock(&client, name, ttl_s, printer))?;
    }
    match call.block_on(run_with_lock(&client, name, ttl_s, command))?? {
        Ok(()) => Ok(()),
        Err(ChildFailure { code, reason, .. }) => {
            eprintln!("Error: {reason}");
            // Exit with the child's code. `CliFailure` can only represent etcd's own exit codes.
            exit(code)
        }
    }
}

/// Prints every leader until a signal arrives.
async fn observe(client: &Client, name: &[u8], printer: Printer) -> Result<(), CliFailure> {
    let mut signals = ShutdownSignals::new()?;
    let mut leaders = client.observe(name);
    while let Some(leader) = signals.run_until_signal(leaders.next()).await {
        let leader = leader.map_err(|error| {
            let cause = Some(error.to_string());
            CliFailure {
                log_lines: cause,
                ..CliFailure::new(ExitKind::Error, "elect: observer lost")
            }
        })?;
        let kvs = leader.kv.into_iter().collect();
        let response = RangeResponse { header: leader.header, kvs, ..RangeResponse::default() };
        printer.show(Printable::Get(&response, RangeOutput::Pairs))?;
    }
    Ok(())
}

/// Campaigns in an election, and stays the leader until a signal arrives.
async fn campaign(
    client: &Client,
    name: &[u8],
    value: &[u8],
    printer: Printer,
) -> Result<(), CliFailure> {
    let mut signals = ShutdownSignals::new()?;
    let session = client.session(DEFAULT_TTL_S).await?;
    let leadership = signals.run_until_signal(session.campaign(name, value.to_vec())).await;
    let outcome = async {
        let leadership = leadership.ok_or_else(canceled)??;
        let response = client.get(Get::new(leadership.key().clone())).await?;
        printer.show(Printable::Get(&response, RangeOutput::Pairs))?;
        match signals.run_until_signal(leadership.lost()).await {
            None => Ok(leadership.resign().await?),
            Some(_) => Err(CliFailure::new(ExitKind::Error, "elect: session expired")),
        }
    };
    let outcome = outcome.await;
    close_session(session).await;
    outcome
}

/// Holds a lock until a signal arrives.
async fn hold_lock(
    client: &Client,
    name: &[u8],
    ttl_s: i64,
    printer: Printer,
) -> Result<(), CliFailure> {
    let mut signals = ShutdownSignals::new()?;
    let session = client.session(ttl_s).await?;
    let lock = signals.run_until_signal(session.lock(name)).await;
    let outcome = async {
        let lock = lock.ok_or_else(canceled)??;
        let response = client.get(Get::new(lock.key().clone())).await?;
        if response.kvs.is_empty() {
            return Err(CliFailure::new(ExitKind::Error, "lock lost on init"));
        }
        printer.show(Printable::Get(&response, RangeOutput::Pairs))?;
        match signals.run_until_signal(lock.lost()).await {
            None => Ok(lock.release().await?),
            Some(_) => Err(CliFailure::new(ExitKind::Error, "session expired")),
        }
    };
    let outcome = outcome.await;
    close_session(session).await;
    outcome
}

/// Runs a command while holding a lock. A signal cancels the wait for the lock. Once the command
/// runs, signals are ignored, because this process must release the lock after the command exits.
///
/// If the lock is lost, another process may hold it, so the command is stopped, and counts as
/// failed even if it exits with 0.
async fn run_with_lock(
    client: &Client,
    name: &[u8],
    ttl_s: i64,
    command: &[Vec<u8>],
) -> Result<Result<(), ChildFailure>, CliFailure> {
    let mut signals = ShutdownSignals::new()?;
    let session = client.session(ttl_s).await?;
    let lock = signals.run_until_signal(session.lock(name)).await;
    let outcome = async {
        let lock = lock.ok_or_else(canceled)??;
        let env_vars = [
            ("ETCD_LOCK_KEY", OsString::from_vec(lock.key().to_vec())),
            ("ETCD_LOCK_REV", lock.revision().to_string().into()),
        ];
        let mut is_lost = false;
        let loss = async {
            lock.lost().await;
            eprintln!("The lock is lost; sending SIGTERM to the command");
            is_lost = true;
        };
        let outcome = child::run(command, env_vars, loss).await;
        let lost = || CliFailure::new(ExitKind::Error, "the lock was lost while the command ran");
        if is_lost {
            return Err(lost());
        }
        match lock.release().await {
            Err(Error::NotOwner { .. }) => return Err(lost()),
            // If the child failed too, its failure takes precedence.
            Err(error) if outcome.is_ok() => return Err(error.into()),
            Ok(()) | Err(_) => {}
        }
        Ok(outcome)
    };
    let outcome = outcome.await;
    close_session(session).await;
    outcome
}

/// Closes a session, which removes its lease and keys immediately. Errors are ignored, because the
/// lease expires anyway.
async fn close_session(session: Session) {
    drop(session.close().await);
}
