//! The `upgrade` commands, which show and finish a rolling upgrade of etcdd. etcd's `etcdctl` does
//! not have them.
//!
//! Finishing raises the cluster's command level.

use client::{Client, Code, Error};
use cmdline::table;
use proto::upgradepb::{MemberRelease, StatusResponse};
use serde_json::{Value, json};

use crate::call::{CommandCall, request_failure};
use crate::failure::{CliFailure, write_stdout};
use crate::print::OutputFormat;

type Command = crate::command::CliCommand<CommandCall>;

pub(crate) static COMMANDS: [Command; 2] = [
    Command::new(
        "finish",
        "",
        "Enables the features of the release that all members run.\n\n\
         Earlier releases refuse the data afterwards. Until then, you can roll back.",
        finish,
    )
    .examples(&["etcdctl upgrade finish"]),
    Command::new(
        "status",
        "",
        "Shows the release of each member, and what waits for `upgrade finish`.",
        status,
    )
    .examples(&["etcdctl upgrade status"]),
];

fn status(call: &CommandCall) -> Result<(), CliFailure> {
    let format = output_format(call)?;
    let status = call_with_fallback(call, async |client| client.upgrade_status().await)?;
    let text = if format == OutputFormat::Json { as_json(&status) } else { as_text(&status) };
    write_stdout(format!("{text}\n").as_bytes())
}

fn finish(call: &CommandCall) -> Result<(), CliFailure> {
    let format = output_format(call)?;
    let level = call_with_fallback(call, async |client| client.upgrade_finish().await)?.level;
    let text = match format {
        OutputFormat::Json => json!({ "level": level }).to_string(),
        _ => format!("the cluster uses command level {level}"),
    };
    write_stdout(format!("{text}\n").as_bytes())
}

fn output_format(call: &CommandCall) -> Result<OutputFormat, CliFailure> {
    call.exact_arguments::<0>("the commands of upgrade accept no arguments")?;
    match call.settings()?.format {
        format @ (OutputFormat::Json | OutputFormat::Simple | OutputFormat::Table) => Ok(format),
        _ => {
            Err(CliFailure::bad_feature("the commands of upgrade print only simple, table or json"))
        }
    }
}

/// Returns the request timeout. The default is four times the usual one, because the member may
/// wait for an unresponsive peer for longer than the usual timeout.
fn timeout(call: &CommandCall) -> Result<Option<std::time::Duration>, CliFailure> {
    let settings = call.settings()?;
    Ok(Some(settings.command_timeout * if settings.is_command_timeout_set { 1 } else { 4 }))
}

/// Calls `rpc`. If the responding member does not implement it, tries each endpoint individually.
fn call_with_fallback<T>(
    call: &CommandCall,
    rpc: impl AsyncFn(Client) -> Result<T, Error>,
) -> Result<T, CliFailure> {
    match call.block_on(rpc(call.client()?.with_timeout(timeout(call)?)))? {
        Err(Error::Refused { code: Code::Unimplemented, .. }) => {}
        result => return result.map_err(request_failure),
    }
    let mut message = "no endpoint runs etcdd; use a member that does".to_owned();
    for endpoint in &call.settings()?.endpoints {
        let client = call.lazy_client_at(endpoint)?.with_timeout(timeout(call)?);
        match call.block_on(rpc(client))? {
            Err(Error::Refused { code: Code::Unimplemented, .. }) => {}
            Err(error @ (Error::Connect { .. } | Error::Deadline { .. })) => {
                message += &format!("; {endpoint}: {error}");
            }
            result => return result.map_err(request_failure),
        }
    }
    Err(CliFailure::bad_feature(message))
}

fn as_text(status: &StatusResponse) -> String {
    let row = |member: &MemberRelease| {
        let (release, level) = match member.release.as_str() {
            "" => ("-".to_owned(), "-".to_owned()),
            release => (go::escape(release), member.known_level.to_string()),
        };
        [format!("{:x}", member.id), go::escape(&member.name), release, level]
    };
    let are_all_releases_known = status.members.iter().all(|member| !member.release.is_empty());
    // `obstacles` lists what blocks `upgrade finish`, and `waiting` lists the features that it
    // would enable.
    let next_step = match (status.obstacles.is_empty(), status.waiting.is_empty()) {
        (false, _) => status.obstacles.join("; ").replace(char::is_control, " "),
        (true, true) if are_all_releases_known => "nothing".to_owned(),
        (true, true) => "repeat this command when all members answer".to_owned(),
        (true, false) => "`etcdctl upgrade finish`; until then, each member can go back".to_owned(),
    };
    let waiting: String = status.waiting.iter().map(|item| format!("waiting: {item}\n")).collect();
    let members = table::draw(["ID", "NAME", "RELEASE", "LEVEL"], status.members.iter().map(row));
    format!("{members}command level: {}\n{waiting}next: {next_step}", status.level)
}

fn as_json(status: &StatusResponse) -> String {
    let member = |item: &MemberRelease| {
        let release = Some(&item.release).filter(|release| !release.is_empty());
        json!({ "id": item.id, "name": item.name, "release": release, "level": item.known_level })
    };
    let members: Vec<Value> = status.members.iter().map(member).collect();
    let StatusResponse { level, waiting, obstacles, .. } = status;
    json!({ "level": level, "members": members, "waiting": waiting, "obstacles": obstacles })
        .to_string()
}
