//! The maintenance commands: `alarm`, `defrag` and `move-leader`.

use std::time::Instant;

use go::{Base, format_duration, parse_uint};
use proto::etcdserverpb::AlarmResponse;

use crate::call::Call;
use crate::commands::{endpoint, text};
use crate::failure::{Exit, Failure, write_out};
use crate::print::Answer;

pub(crate) fn alarm_list(call: &Call) -> Result<(), Failure> {
    let [] = call.exactly("alarm list command accepts no arguments")?;
    let response = call.answer(call.client()?.alarms())?;
    call.show(Answer::Alarms(&response))
}

/// Disarms every alarm with a request of its own, and prints the alarms as one answer. It has no
/// header, because it combines several responses.
pub(crate) fn alarm_disarm(call: &Call) -> Result<(), Failure> {
    let [] = call.exactly("alarm disarm command accepts no arguments")?;
    let client = call.client()?;
    let mut ended = AlarmResponse::default();
    for alarm in call.answer(client.alarms())?.alarms {
        ended.alarms.extend(call.answer(client.alarm_disarm(alarm))?.alarms);
    }
    call.show(Answer::Alarms(&ended))
}

/// Defragments one member after the other, because a member may not answer meanwhile and the
/// cluster needs a majority.
pub(crate) fn defrag(call: &Call) -> Result<(), Failure> {
    let mut failed = false;
    for endpoint in endpoint::endpoints(call)? {
        let client = call.client_at(&endpoint)?;
        let begun = Instant::now();
        let outcome = call.outcome(client.defragment())?;
        let took = format_duration(begun.elapsed());
        match outcome {
            Ok(_) => {
                let line = format!("Finished defragmenting etcd member[{endpoint}]. took {took}\n");
                write_out(line.as_bytes())?;
            }
            Err(error) => {
                eprintln!("Failed to defragment etcd member[{endpoint}]. took {took}. ({error})");
                failed = true;
            }
        }
    }
    if failed { Err(Failure::silent(Exit::Error)) } else { Ok(()) }
}

/// Sends the request to the leader, because no other member accepts it. The leader must be one of
/// the endpoints.
pub(crate) fn move_leader(call: &Call) -> Result<(), Failure> {
    let [target] = call.exactly("move-leader command needs 1 argument")?;
    let target = parse_uint(&text(target), Base::Sixteen)
        .map_err(|error| Failure::arguments(error.to_string()))?;
    let endpoints = &call.settings()?.endpoints;
    for endpoint in endpoints {
        let client = call.client_at(endpoint)?;
        let status = call.answer(client.status())?;
        let member = status.header.map_or(0, |header| header.member_id);
        if status.leader == member {
            let response = call.answer(client.move_leader(target))?;
            return call.show(Answer::MoveLeader(&response, member, target));
        }
    }
    let endpoints = endpoints.join(" ");
    Err(Failure::arguments(format!("no leader endpoint given at [{endpoints}]")))
}
