//! `elect` and `lock`: occupy a place in an election or a lock until a signal arrives.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::process::exit;

use client::{Client, Error, Get, Session};
use proto::etcdserverpb::RangeResponse;

use crate::call::Call;
use crate::child::{self, Unsuccessful};
use crate::failure::{Exit, Failure};
use crate::flags::{Flag, FlagType};
use crate::print::{Answer, Printer, Show};
use crate::signals::{Signals, canceled};

pub(crate) static ELECT_FLAGS: [Flag; 1] =
    [Flag::new("listen", FlagType::Bool, "print every leader instead of taking part").short('l')];

pub(crate) static LOCK_FLAGS: [Flag; 1] =
    [Flag::new("ttl", FlagType::Int, "seconds until the lock is free if this process crashes")
        .default("10")];

/// The TTL of a session for which the user gives none, in seconds.
const TTL_S: i64 = 60;

pub(crate) fn elect(call: &Call) -> Result<(), Failure> {
    let refuse = |message| Err(Failure::arguments(message));
    match (call.arguments(), call.flags.bool("listen")) {
        ([name], true) => {
            let (client, printer) = (call.client()?, call.printer()?);
            call.wait(observe(&client, name, printer))?
        }
        ([name, value], false) => {
            let (client, printer) = (call.client()?, call.printer()?);
            call.wait(campaign(&client, name, value, printer))?
        }
        ([_], false) => refuse("no proposal argument but -l not set"),
        ([_, _], true) => refuse("proposal given but -l is set"),
        _ => refuse("elect takes one election name argument and an optional proposal argument"),
    }
}

pub(crate) fn lock(call: &Call) -> Result<(), Failure> {
    let [name, command @ ..] = call.arguments() else {
        let message = "lock takes a lock name argument and an optional command to execute";
        return Err(Failure::arguments(message));
    };
    let ttl_s = Some(call.flags.int("ttl")).filter(|ttl| *ttl > 0).unwrap_or(TTL_S);
    let (client, printer) = (call.client()?, call.printer()?);
    if command.is_empty() {
        return call.wait(hold(&client, name, ttl_s, printer))?;
    }
    match call.wait(run(&client, name, ttl_s, command))?? {
        Ok(()) => Ok(()),
        Err(Unsuccessful { code, why, .. }) => {
            eprintln!("Error: {why}");
            // This is the command's exit code. `Failure` has only etcd's own ones.
            exit(code)
        }
    }
}

/// Prints every leader until a signal arrives.
async fn observe(client: &Client, name: &[u8], printer: Printer) -> Result<(), Failure> {
    let mut signals = Signals::new()?;
    let mut leaders = client.observe(name);
    while let Some(leader) = signals.or(leaders.next()).await {
        let leader = leader.map_err(|error| {
            let logged = Some(error.to_string());
            Failure { logged, ..Failure::new(Exit::Error, "elect: observer lost") }
        })?;
        let kvs = leader.kv.into_iter().collect();
        let response = RangeResponse { header: leader.header, kvs, ..RangeResponse::default() };
        printer.show(Answer::Get(&response, Show::Pairs))?;
    }
    Ok(())
}

/// Leads an election until a signal arrives.
async fn campaign(
    client: &Client,
    name: &[u8],
    value: &[u8],
    printer: Printer,
) -> Result<(), Failure> {
    let mut signals = Signals::new()?;
    let session = client.session(TTL_S).await?;
    let leadership = signals.or(session.campaign(name, value.to_vec())).await;
    let outcome = async {
        let leadership = leadership.ok_or_else(canceled)??;
        let response = client.get(Get::new(leadership.key().clone())).await?;
        printer.show(Answer::Get(&response, Show::Pairs))?;
        match signals.or(session.lost()).await {
            None => Ok(leadership.resign().await?),
            Some(_) => Err(Failure::new(Exit::Error, "elect: session expired")),
        }
    };
    let outcome = outcome.await;
    end(session).await;
    outcome
}

/// Holds a lock until a signal arrives.
async fn hold(client: &Client, name: &[u8], ttl_s: i64, printer: Printer) -> Result<(), Failure> {
    let mut signals = Signals::new()?;
    let session = client.session(ttl_s).await?;
    let lock = signals.or(session.lock(name)).await;
    let outcome = async {
        let lock = lock.ok_or_else(canceled)??;
        let response = client.get(Get::new(lock.key().clone())).await?;
        if response.kvs.is_empty() {
            return Err(Failure::new(Exit::Error, "lock lost on init"));
        }
        printer.show(Answer::Get(&response, Show::Pairs))?;
        match signals.or(session.lost()).await {
            None => Ok(lock.release().await?),
            Some(_) => Err(Failure::new(Exit::Error, "session expired")),
        }
    };
    let outcome = outcome.await;
    end(session).await;
    outcome
}

/// Runs a command while this process holds a lock. A signal stops the waiting for the lock. Later,
/// it does not end this process, which has to release the lock when the command has exited.
async fn run(
    client: &Client,
    name: &[u8],
    ttl_s: i64,
    command: &[Vec<u8>],
) -> Result<Result<(), Unsuccessful>, Failure> {
    let mut signals = Signals::new()?;
    let session = client.session(ttl_s).await?;
    let lock = signals.or(session.lock(name)).await;
    let outcome = async {
        let lock = lock.ok_or_else(canceled)??;
        let variables = [
            ("ETCD_LOCK_KEY", OsString::from_vec(lock.key().to_vec())),
            ("ETCD_LOCK_REV", lock.revision().to_string().into()),
        ];
        let outcome = child::run(command, variables).await;
        match lock.release().await {
            // The exit code belongs to the command, so this is only a warning.
            Err(error @ Error::NotOwner { .. }) => eprintln!("Warning: {error}"),
            // The failure of the command is reported first.
            Err(error) if outcome.is_ok() => return Err(error.into()),
            Ok(()) | Err(_) => {}
        }
        Ok(outcome)
    };
    let outcome = outcome.await;
    end(session).await;
    outcome
}

/// Ends a session, so that its lease and its keys do not remain until the lease expires. If this
/// fails, they do.
async fn end(session: Session) {
    drop(session.close().await);
}
