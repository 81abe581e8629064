//! The `lease` commands, which grant, revoke, renew and list leases.

use client::{Lost, Reason};
use go::{NumberBase, hex16, parse_int};

use crate::call::CommandCall;
use crate::commands::text;
use crate::failure::{CliFailure, ExitKind, write_stdout};
use crate::flags::{Flag, FlagType};
use crate::print::{AttachedKeys, OutputFormat, Printable};

pub(crate) static KEEP_ALIVE_FLAGS: [Flag; 1] =
    [Flag::new("once", FlagType::Bool, "renew the lease once and exit")];

pub(crate) static TIMETOLIVE_FLAGS: [Flag; 1] =
    [Flag::new("keys", FlagType::Bool, "also print the keys that are attached to the lease")];

pub(crate) fn grant(call: &CommandCall) -> Result<(), CliFailure> {
    let [ttl] = call.exact_arguments("lease grant command needs TTL argument")?;
    let ttl_s = parse_int(&text(ttl), NumberBase::Ten)
        .map_err(|error| CliFailure::bad_arguments(format!("bad TTL ({error})")))?;
    let response = call.try_request(call.client()?.grant(ttl_s, 0))?.map_err(|error| {
        CliFailure::new(ExitKind::Error, format!("failed to grant lease ({error})"))
    })?;
    call.show(Printable::Grant(&response))
}

pub(crate) fn revoke(call: &CommandCall) -> Result<(), CliFailure> {
    let [id] = call.exact_arguments("lease revoke command needs 1 argument")?;
    let id = lease_id(id)?;
    let response = call.try_request(call.client()?.revoke(id))?.map_err(|error| {
        CliFailure::new(ExitKind::Error, format!("failed to revoke lease ({error})"))
    })?;
    call.show(Printable::Revoke(&response, id))
}

pub(crate) fn timetolive(call: &CommandCall) -> Result<(), CliFailure> {
    let [id] = call.exact_arguments("lease timetolive command needs lease ID as argument")?;
    let id = lease_id(id)?;
    let client = call.client()?;
    let (response, keys) = if call.flags.bool("keys") {
        (call.try_request(client.time_to_live_with_keys(id))?, AttachedKeys::Requested)
    } else {
        (call.try_request(client.time_to_live(id))?, AttachedKeys::NotRequested)
    };
    call.show(Printable::TimeToLive(&response.map_err(bad_connection)?, keys))
}

pub(crate) fn list(call: &CommandCall) -> Result<(), CliFailure> {
    let response = call.try_request(call.client()?.leases())?.map_err(bad_connection)?;
    call.show(Printable::Leases(&response))
}

pub(crate) fn keep_alive(call: &CommandCall) -> Result<(), CliFailure> {
    let [id] = call.exact_arguments("lease keep-alive command needs lease ID as argument")?;
    let id = lease_id(id)?;
    let client = call.client()?;
    if call.flags.bool("once") {
        let response = call.try_request(client.keep_alive_once(id))?.map_err(bad_connection)?;
        return call.show(Printable::KeepAlive(&response));
    }
    let mut keeper = match call.block_on(client.keep_alive(id))? {
        Ok(keeper) => keeper,
        Err(error) if error.reason() == Reason::LeaseNotFound => return report_expired(call, id),
        Err(error) => return Err(bad_connection(error)),
    };
    let mut renewal = keeper.last();
    loop {
        match renewal {
            Ok(response) => call.show(Printable::KeepAlive(&response))?,
            Err(Lost::Refused(error)) => return Err(bad_connection(error)),
            Err(Lost::Ended) => return report_expired(call, id),
            Err(Lost::Unanswered) => {
                let id = hex16(id);
                let message = format!(
                    "no member has renewed lease {id} within its TTL; `etcdctl lease timetolive \
                     {id}` shows whether it has expired"
                );
                return Err(CliFailure::new(ExitKind::BadConnection, message));
            }
        }
        renewal = call.block_on(keeper.renewed())?;
    }
}

/// Reports that the lease expired or was revoked. Only the `simple` format prints this.
fn report_expired(call: &CommandCall, id: i64) -> Result<(), CliFailure> {
    if call.settings()?.format == OutputFormat::Simple {
        write_stdout(format!("lease {} expired or revoked.\n", hex16(id)).as_bytes())?;
    }
    Ok(())
}

fn lease_id(argument: &[u8]) -> Result<i64, CliFailure> {
    parse_int(&text(argument), NumberBase::Sixteen).map_err(|error| {
        CliFailure::bad_arguments(format!("bad lease ID arg ({error}), expecting ID in Hex"))
    })
}

/// Converts an error into a failure with the exit code of a failed connection.
pub(crate) fn bad_connection(error: client::Error) -> CliFailure {
    CliFailure::new(ExitKind::BadConnection, error.to_string())
}
