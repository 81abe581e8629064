//! The commands of `upgrade`. etcd's `etcdctl` does not have them.

use client::{Client, Code, Error};
use cmdline::table;
use proto::upgradepb::{MemberRelease, StatusResponse};
use serde_json::{Value, json};

use crate::call::{Call, no_answer};
use crate::failure::{Failure, write_out};
use crate::print::Format;

type Command = crate::command::Command<Call>;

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

fn status(call: &Call) -> Result<(), Failure> {
    let format = prepare(call)?;
    let status = outcome(call, async |client| client.upgrade_status().await)?;
    let text = if format == Format::Json { as_json(&status) } else { as_text(&status) };
    write_out(format!("{text}\n").as_bytes())
}

fn finish(call: &Call) -> Result<(), Failure> {
    let format = prepare(call)?;
    let level = outcome(call, async |client| client.upgrade_finish().await)?.level;
    let text = match format {
        Format::Json => json!({ "level": level }).to_string(),
        _ => format!("the cluster uses command level {level}"),
    };
    write_out(format!("{text}\n").as_bytes())
}

fn prepare(call: &Call) -> Result<Format, Failure> {
    call.exactly::<0>("the commands of upgrade accept no arguments")?;
    match call.settings()?.format {
        format @ (Format::Json | Format::Simple | Format::Table) => Ok(format),
        _ => Err(Failure::feature("the commands of upgrade print only simple, table or json")),
    }
}

/// The member waits for a frozen peer longer than a command does by default.
fn timeout(call: &Call) -> Result<Option<std::time::Duration>, Failure> {
    let settings = call.settings()?;
    Ok(Some(settings.command_timeout * if settings.is_command_timeout_set { 1 } else { 4 }))
}

/// Makes a call. If the member that answers lacks it, each endpoint is tried by itself.
fn outcome<T>(call: &Call, work: impl AsyncFn(Client) -> Result<T, Error>) -> Result<T, Failure> {
    match call.wait(work(call.client()?.with_timeout(timeout(call)?)))? {
        Err(Error::Refused { code: Code::Unimplemented, .. }) => {}
        answer => return answer.map_err(no_answer),
    }
    let mut why = "no endpoint runs etcdd 0.1.3 or later; use one that is upgraded".to_owned();
    for endpoint in &call.settings()?.endpoints {
        let client = call.idle_client_at(endpoint)?.with_timeout(timeout(call)?);
        match call.wait(work(client))? {
            Err(Error::Refused { code: Code::Unimplemented, .. }) => {}
            Err(error @ (Error::Connect { .. } | Error::Deadline { .. })) => {
                why += &format!("; {endpoint}: {error}");
            }
            answer => return answer.map_err(no_answer),
        }
    }
    Err(Failure::feature(why))
}

fn as_text(status: &StatusResponse) -> String {
    let row = |member: &MemberRelease| {
        let (release, level) = match member.release.as_str() {
            "" => ("-".to_owned(), "-".to_owned()),
            release => (release.escape_debug().to_string(), member.known_level.to_string()),
        };
        [format!("{:x}", member.id), member.name.escape_debug().to_string(), release, level]
    };
    let has_all = status.members.iter().all(|member| !member.release.is_empty());
    let next = match (status.obstacles.is_empty(), status.waiting.is_empty()) {
        (false, _) => status.obstacles.join("; ").replace(char::is_control, " "),
        (true, true) if has_all => "nothing".to_owned(),
        (true, true) => "repeat this command when all members answer".to_owned(),
        (true, false) => "`etcdctl upgrade finish`; until then, each member can go back".to_owned(),
    };
    let waiting: String = status.waiting.iter().map(|one| format!("waiting: {one}\n")).collect();
    let members = table::draw(["ID", "NAME", "RELEASE", "LEVEL"], status.members.iter().map(row));
    format!("{members}command level: {}\n{waiting}next: {next}", status.level)
}

fn as_json(status: &StatusResponse) -> String {
    let member = |one: &MemberRelease| {
        let release = Some(&one.release).filter(|release| !release.is_empty());
        json!({ "id": one.id, "name": one.name, "release": release, "level": one.known_level })
    };
    let members: Vec<Value> = status.members.iter().map(member).collect();
    let StatusResponse { level, waiting, obstacles, .. } = status;
    json!({ "level": level, "members": members, "waiting": waiting, "obstacles": obstacles })
        .to_string()
}
