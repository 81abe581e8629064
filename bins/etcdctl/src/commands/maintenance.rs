//! The maintenance commands: `alarm`, `defrag` and `move-leader`.

use std::time::Instant;

use go::{NumberBase, format_duration, parse_uint};
use proto::etcdserverpb::AlarmResponse;

use crate::call::CommandCall;
use crate::commands::{endpoint, text};
use crate::failure::{CliFailure, ExitKind, write_stdout};
use crate::print::Printable;

pub(crate) fn alarm_list(call: &CommandCall) -> Result<(), CliFailure> {
    let [] = call.exact_arguments("alarm list command accepts no arguments")?;
    let response = call.request(call.client()?.alarms())?;
    call.show(Printable::Alarms(&response))
}

/// Disarms each alarm with a separate request, and prints the disarmed alarms as one merged
/// response, which has no header.
pub(crate) fn alarm_disarm(call: &CommandCall) -> Result<(), CliFailure> {
    let [] = call.exact_arguments("alarm disarm command accepts no arguments")?;
    let client = call.client()?;
    let mut disarmed = AlarmResponse::default();
    for alarm in call.request(client.alarms())?.alarms {
        disarmed.alarms.extend(call.request(client.alarm_disarm(alarm))?.alarms);
    }
    call.show(Printable::Alarms(&disarmed))
}

/// Defragments the members one at a time. A member may be unresponsive while it defragments, and
/// the cluster needs a quorum.
pub(crate) fn defrag(call: &CommandCall) -> Result<(), CliFailure> {
    let mut failed = false;
    for endpoint in endpoint::endpoints(call)? {
        let client = call.client_at(&endpoint)?;
        let started = Instant::now();
        let outcome = call.try_request(client.defragment())?;
        let took = format_duration(started.elapsed());
        match outcome {
            Ok(_) => {
                let line = format!("Finished defragmenting etcd member[{endpoint}]. took {took}\n");
                write_stdout(line.as_bytes())?;
            }
            Err(error) => {
                eprintln!("Failed to defragment etcd member[{endpoint}]. took {took}. ({error})");
                failed = true;
            }
        }
    }
    if failed { Err(CliFailure::silent(ExitKind::Error)) } else { Ok(()) }
}

/// Transfers the leadership. Only the leader accepts this request, so it must be one of the
/// endpoints.
pub(crate) fn move_leader(call: &CommandCall) -> Result<(), CliFailure> {
    let [target] = call.exact_arguments("move-leader command needs 1 argument")?;
    let target = parse_uint(&text(target), NumberBase::Sixteen)
        .map_err(|error| CliFailure::bad_arguments(error.to_string()))?;
    let endpoints = &call.settings()?.endpoints;
    for endpoint in endpoints {
        let client = call.client_at(endpoint)?;
        let status = call.request(client.status())?;
        let member = status.header.map_or(0, |header| header.member_id);
        if status.leader == member {
            let response = call.request(client.move_leader(target))?;
            return call.show(Printable::MoveLeader(&response, member, target));
        }
    }
    let endpoints = endpoints.join(" ");
    Err(CliFailure::bad_arguments(format!("no leader endpoint given at [{endpoints}]")))
}
