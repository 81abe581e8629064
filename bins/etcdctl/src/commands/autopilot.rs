//! The `autopilot` commands and `member drain`, which etcd's `etcdctl` does not have.
//!
//! A member is *silent* if it does not respond.
//!
//! This module also has the RPC and output helpers that `ca`, `cert`, `config` and `token` share.

use std::time::{Duration, Instant};

use client::{Client, Code, Consistency, Error};
use cmdline::table;
use jiff::Timestamp;
use proto::autopilotpb::{ConfigureRequest, DrainRequest, MemberStatus, Registry};
use proto::message;
use serde_json::{Value, json};

use crate::call::{CommandCall, request_failure};
use crate::commands::text;
use crate::failure::{CliFailure, ExitKind, write_stdout};
use crate::flags::{Flag, FlagType};
use crate::print::OutputFormat;

type Command = crate::command::CliCommand<CommandCall>;

pub(crate) static COMMANDS: [Command; 3] = [
    Command::new(
        "events",
        "",
        "Lists elections, membership changes, repairs, alarms and backups.",
        events,
    )
    .examples(&["etcdctl autopilot events"]),
    Command::new(
        "set",
        "",
        "Sets the target number of voters, or restricts the members by name.",
        set,
    )
    .examples(&["etcdctl autopilot set --voters 5"])
    .flags(&[
        Flag::new(
            "members",
            FlagType::Strings,
            "remove all members except these; empty allows all",
        ),
        Flag::new("voters", FlagType::Int, "number of voters; the rest are read replicas"),
        Flag::new("wait", FlagType::Duration, "wait this long for promotions and removals"),
    ]),
    Command::new(
        "status",
        "",
        "Shows each member's role and state, and the autopilot's next step.",
        status,
    )
    .examples(&["etcdctl autopilot status"]),
];

pub(crate) const DRAIN: Command = Command::new(
    "drain",
    "<member_id | name>",
    "Prepares a member for a restart by moving the leadership and clients away.\n\n\
     It fails if stopping that member would cost the quorum.",
    drain,
)
.examples(&["etcdctl member drain m3"])
.flags(&[Flag::new("undo", FlagType::Bool, "end the drain without a restart")]);

/// The interval between polls of the cluster status. The autopilot on the leader takes about one
/// step per second.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Calls an autopilot RPC, after checking that the output format is supported. The RPC may wait for
/// other members, so the default timeout is four times the usual one.
pub(super) fn call_rpc<T>(
    call: &CommandCall,
    rpc: impl AsyncFnOnce(Client) -> Result<T, Error>,
) -> Result<T, CliFailure> {
    let settings = call.settings()?;
    if !matches!(settings.format, OutputFormat::Json | OutputFormat::Simple | OutputFormat::Table) {
        return Err(CliFailure::bad_feature("this command prints only simple, table or json"));
    }
    try_call_rpc(call, rpc)?.map_err(|error| match error {
        Error::Refused { code: Code::Unimplemented, message, .. }
            if message.starts_with("unknown") =>
        {
            CliFailure::bad_feature(
                "the endpoint is etcd or etcd's gRPC proxy; use a member that runs etcdd",
            )
        }
        Error::Refused { message, .. } => CliFailure::new(ExitKind::Error, message),
        error => request_failure(error),
    })
}

/// Like [`call_rpc`], but accepts any output format and returns the client's error unchanged.
pub(super) fn try_call_rpc<T>(
    call: &CommandCall,
    rpc: impl AsyncFnOnce(Client) -> Result<T, Error>,
) -> Result<Result<T, Error>, CliFailure> {
    let settings = call.settings()?;
    let timeout = settings.command_timeout * if settings.is_command_timeout_set { 1 } else { 4 };
    call.block_on(rpc(call.client()?.with_timeout(Some(timeout))))
}

/// Fetches the registry and the status of each member.
pub(super) fn fetch_cluster(
    call: &CommandCall,
) -> Result<(Registry, Vec<MemberStatus>), CliFailure> {
    let status = call_rpc(call, async |client| client.autopilot_status(Default::default()).await)?;
    Ok((status.registry.unwrap_or_default(), status.members))
}

/// Prints `json` with `--write-out=json`, and `simple` otherwise.
pub(super) fn print_output(
    call: &CommandCall,
    simple: &str,
    json: &Value,
) -> Result<(), CliFailure> {
    let is_json = call.settings()?.format == OutputFormat::Json;
    let text = if is_json { json.to_string() } else { simple.trim_end().to_owned() };
    write_stdout((text + "\n").as_bytes())
}

/// Formats `rows` both as a table and as JSON objects, whose keys are the lowercased headings.
pub(super) fn tabulate<const N: usize>(
    headings: [&str; N],
    rows: &[[String; N]],
) -> (String, Value) {
    let object = |row: &[String; N]| {
        Value::from_iter(headings.map(str::to_lowercase).into_iter().zip(row.clone()))
    };
    let cells = |row: &[String; N]| row.each_ref().map(|cell| cell.replace(char::is_control, " "));
    (table::draw(headings, rows.iter().map(cells)), rows.iter().map(object).collect())
}

/// Formats a Unix timestamp, or returns "never" if it is out of range.
pub(super) fn format_time(seconds: i64) -> String {
    Timestamp::from_second(seconds).map_or_else(|_| "never".to_owned(), |time| time.to_string())
}

fn status(call: &CommandCall) -> Result<(), CliFailure> {
    call.exact_arguments::<0>("autopilot status accepts no arguments")?;
    let (registry, mut members) = fetch_cluster(call)?;
    members.sort_by(|a, b| a.name.cmp(&b.name));
    let row = |member: &MemberStatus| {
        let role = match member {
            MemberStatus { is_leader: true, .. } => "leader",
            MemberStatus { is_voter: true, .. } => "voter",
            _ if registry.standbys.contains(&member.id) => "standby",
            _ => "replica",
        };
        let state = match member {
            MemberStatus { answers: false, .. } => "silent",
            _ if registry.drained.contains(&member.id) => "drained",
            MemberStatus { has_autopilot: false, .. } => "no autopilot",
            _ => "ok",
        };
        [format!("{:x}", member.id), member.name.clone(), role.to_owned(), state.to_owned()]
    };
    let mut rows = Vec::from_iter(members.iter().map(row));
    // Also list the machines that currently have no member.
    let known_machines = registry.machines.iter().filter(|entry| !entry.is_revoked);
    for machine in
        known_machines.filter(|entry| members.iter().all(|member| member.id != entry.member))
    {
        // `replaced` lists the members that the autopilot has removed, and that may rejoin.
        let (id, state) = match registry.replaced.contains(&machine.member) {
            true => (format!("{:x}", machine.member), "may return"),
            false => (format!("{:.16}", machine.hash), "absent"),
        };
        rows.push([id, machine.name.clone(), "none".into(), state.into()]);
    }
    let (table, json_rows) = tabulate(["ID", "NAME", "ROLE", "STATE"], &rows);
    let voter_count = count_voters(&members);
    let next_step = next_step(&registry, &members);
    let Registry { voters: target_voters, names, .. } = &registry;
    let names_note = if names.is_empty() { String::new() } else { format!(", among {names:?}") };
    let json = json!({
        "members": json_rows, "voters": voter_count, "wanted_voters": target_voters,
        "wanted_members": names, "next": next_step,
    });
    print_output(
        call,
        &format!(
            "{table}voters: {voter_count}, wanted: {target_voters}{names_note}\nnext: {next_step}"
        ),
        &json,
    )
}

/// Describes what the autopilot or the operator has to do next.
///
/// `registry.voters` is the target number of voters, which is 0 until the autopilot becomes active.
/// `registry.wants` checks a name against the list from `autopilot set --members`.
fn next_step(registry: &Registry, members: &[MemberStatus]) -> &'static str {
    let any_member = |predicate: fn(&MemberStatus) -> bool| members.iter().any(predicate);
    let has_replica = any_member(|member| !member.is_voter && member.answers);
    let allowed_members = members.iter().filter(|member| registry.wants(&member.name)).count();
    if !any_member(|member| member.is_leader) {
        "start a majority of the voters; the autopilot does nothing without a quorum"
    } else if any_member(|member| member.answers && !member.has_autopilot) {
        "restart each member with --autopilot"
    } else if registry.voters == 0 && any_member(|member| !member.answers) {
        "start or remove the silent member; otherwise the autopilot begins after \
         --autopilot-replace-after, if `etcdctl upgrade status` is done"
    } else if registry.voters == 0 {
        "the autopilot begins after `etcdctl migrate finish` or `etcdctl upgrade finish`"
    } else if !registry.names.is_empty() && allowed_members < registry.voters as usize {
        "too few members have the wanted names; start them, or correct `autopilot set --members`"
    } else if has_surplus_members(registry, members) {
        "surplus members leave, as far as the quorum allows"
    } else if any_member(|member| member.is_voter && !member.answers) {
        match has_replica {
            true => "a replica replaces the silent voter after --autopilot-replace-after",
            false => "start the silent voter, or add a machine that can replace it",
        }
    } else if count_voters(members) < registry.voters as usize {
        if has_replica {
            "a replica becomes a voter when it has caught up"
        } else if any_member(|member| !member.is_voter) {
            "add a machine, or start the silent replica"
        } else {
            "add a machine"
        }
    } else {
        "nothing"
    }
}

fn set(call: &CommandCall) -> Result<(), CliFailure> {
    configure(call, |registry, members| {
        has_surplus_members(registry, members) || has_pending_promotion(registry, members)
    })
}

/// Like `autopilot set`, but `--wait` only waits for removals. The Helm hook uses this, because a
/// replica that cannot catch up must not block the upgrade that would fix it.
pub(super) fn set_and_await_removals(call: &CommandCall) -> Result<(), CliFailure> {
    configure(call, has_surplus_members)
}

/// Sets the autopilot's target. With `--wait`, then waits until `is_pending` returns false.
fn configure(
    call: &CommandCall,
    is_pending: fn(&Registry, &[MemberStatus]) -> bool,
) -> Result<(), CliFailure> {
    call.exact_arguments::<0>("autopilot set accepts no arguments")?;
    let flags = &call.flags;
    let voters = u32::try_from(call.flags.int("voters")).unwrap_or(0);
    if voters == 0 && (flags.is_set("voters") || !flags.is_set("members")) {
        return Err(CliFailure::bad_arguments(
            "autopilot set needs a positive --voters, or --members",
        ));
    }
    let names = flags.strings("members").iter().map(|name| name.trim().to_owned());
    let names = names.filter(|name| !name.is_empty()).collect();
    let request = message!(ConfigureRequest {
        voters: voters,
        sets_names: flags.is_set("members"),
        names: names
    });
    call_rpc(call, async |client| client.autopilot_configure(request).await)?;
    let started = Instant::now();
    let timeout = flags.duration("wait");
    while !timeout.is_zero() {
        // Errors are retried too, because the endpoint may be a member that is being removed.
        let failure = match fetch_cluster(call) {
            Ok((registry, members))
                if is_pending(&registry, &members)
                    || !members.iter().any(|member| member.is_leader) =>
            {
                CliFailure::new(
                    ExitKind::Error,
                    format!("not done yet: {}", next_step(&registry, &members)),
                )
            }
            Ok(_) => break,
            Err(failure) => failure,
        };
        if started.elapsed() >= timeout {
            return Err(failure);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    status(call)
}

fn events(call: &CommandCall) -> Result<(), CliFailure> {
    call.exact_arguments::<0>("autopilot events accepts no arguments")?;
    let events = call_rpc(call, async |client| client.events(Default::default()).await)?.events;
    let rows = events
        .into_iter()
        .rev()
        .map(|event| [format_time(event.time_ms / 1_000), event.kind, event.text, event.reason]);
    let (table, json) = tabulate(["TIME", "KIND", "EVENT", "REASON"], &Vec::from_iter(rows));
    print_output(call, &table, &json)
}

fn drain(call: &CommandCall) -> Result<(), CliFailure> {
    let [id_or_name] =
        call.exact_arguments("member drain expects one argument <member_id | name>")?;
    let id_or_name = text(id_or_name);
    let undo = call.flags.bool("undo");
    let mut members =
        call_rpc(call, async |client| client.members(Consistency::Serializable).await)?.members;
    members.retain(|candidate| {
        candidate.name == id_or_name || u64::from_str_radix(&id_or_name, 16) == Ok(candidate.id)
    });
    let [member] = &members[..] else {
        return Err(CliFailure::bad_arguments(format!(
            "{} members have the ID or name {id_or_name:?}",
            members.len()
        )));
    };
    let request = message!(DrainRequest { member: member.id, undo: undo });
    call_rpc(call, async |client| client.member_drain(request).await)?;
    let id = format!("{:x}", member.id);
    let result = if undo { "serves again" } else { "is drained, and can be stopped" };
    print_output(call, &format!("Member {id} {result}"), &json!({ "id": id, "drained": !undo }))
}

fn count_voters(members: &[MemberStatus]) -> usize {
    members.iter().filter(|member| member.is_voter).count()
}

/// Returns whether the cluster has too few voters, and a replica that may be promoted. A replica
/// that does not respond counts too, because it may still be starting.
fn has_pending_promotion(registry: &Registry, members: &[MemberStatus]) -> bool {
    let is_candidate = |member: &MemberStatus| {
        !member.is_voter
            && (member.has_autopilot || !member.answers)
            && !registry.drained.contains(&member.id)
    };
    count_voters(members) < registry.voters as usize && members.iter().any(is_candidate)
}

/// Returns whether there are too many voters, or a member that `--members` does not allow.
fn has_surplus_members(registry: &Registry, members: &[MemberStatus]) -> bool {
    count_voters(members) > registry.voters as usize
        || members.iter().any(|member| !member.name.is_empty() && !registry.wants(&member.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_is_still_starting_is_awaited() {
        let registry = message!(Registry { voters: 3 });
        let mut members = vec![message!(MemberStatus {
            is_voter: true,
            is_leader: true,
            answers: true,
            has_autopilot: true
        })];
        assert!(!has_pending_promotion(&registry, &members));
        members.push(message!(MemberStatus { id: 2 }));
        assert!(has_pending_promotion(&registry, &members));
        assert_eq!(next_step(&registry, &members), "add a machine, or start the silent replica");
    }
}
