//! `member`: lists, adds, promotes, updates, repairs and removes members.

use client::{Code, Consistency, Error, Role};
use go::{Base, parse_uint, quote};
use urls::Url;

use super::revocation::with_report;
use crate::call::Call;
use crate::commands::text;
use crate::failure::{Exit, Failure};
use crate::flags::{Flag, FlagType};
use crate::print::Answer;

pub(crate) static ADD_FLAGS: [Flag; 2] = [
    Flag::new("learner", FlagType::Bool, "add the member as a learner, without a vote"),
    Flag::new("peer-urls", FlagType::String, "peer URLs of the new member, separated by commas"),
];

pub(crate) static LIST_FLAGS: [Flag; 1] = [Flag::new(
    "consistency",
    FlagType::String,
    "l (linearizable) or s (serializable, may be stale)",
)
.default("l")];

pub(crate) static UPDATE_FLAGS: [Flag; 1] =
    [Flag::new("peer-urls", FlagType::String, "new peer URLs of the member, separated by commas")];

pub(crate) fn add(call: &Call) -> Result<(), Failure> {
    let name = match call.arguments() {
        [] => return Err(Failure::arguments("member name not provided")),
        [name] => text(name),
        arguments => return Err(too_many(&arguments[1..])),
    };
    let mut peer_urls = peer_urls(call)?;
    peer_urls.sort();
    let role = if call.flags.bool("learner") { Role::Learner } else { Role::Voter };
    let response = call.answer(call.client()?.member_add(peer_urls, role))?;
    call.show(Answer::MemberAdd(&response, &name))
}

pub(crate) fn list(call: &Call) -> Result<(), Failure> {
    let consistency = match call.flags.string("consistency") {
        "l" => Consistency::Linearizable,
        "s" => Consistency::Serializable,
        other => {
            let message = format!("unknown consistency flag {}", quote(other.as_bytes()));
            return Err(Failure::feature(message));
        }
    };
    let response = call.answer(call.client()?.members(consistency))?;
    call.show(Answer::Members(&response))
}

pub(crate) fn promote(call: &Call) -> Result<(), Failure> {
    let id = member_id(call)?;
    let response = call.answer(call.client()?.member_promote(id))?;
    call.show(Answer::MemberPromote(&response, id))
}

pub(crate) fn remove(call: &Call) -> Result<(), Failure> {
    let id = member_id(call)?;
    let remove = || {
        let response = call.answer(call.client()?.member_remove(id))?;
        call.show(Answer::MemberRemove(&response, id))?;
        Ok(response.header.unwrap_or_default().member_id)
    };
    with_report(call, remove, |before, by| before.removal_report(call, id, by))
}

pub(crate) fn repair(call: &Call) -> Result<(), Failure> {
    let id = member_id(call)?;
    let mut client = call.client()?;
    // The default timeout is too short for a large database. It only limits the wait for a member.
    if !call.settings()?.is_command_timeout_set {
        call.answer(client.members(Consistency::Serializable))?;
        client = client.with_timeout(None);
    }
    let header = match call.outcome(client.member_repair(id))? {
        Err(Error::Refused { code: Code::Unimplemented, .. }) => {
            let why =
                "the endpoint cannot repair members: it is etcd, or an older version of etcdd";
            return Err(Failure::new(Exit::Error, why));
        }
        response => response?.header,
    };
    let cluster = header.map_or(0, |header| header.cluster_id);
    let line = format!("Member {id:16x} repaired in cluster {cluster:16x}");
    call.show(Answer::Changed(header, line.as_bytes()))
}

pub(crate) fn update(call: &Call) -> Result<(), Failure> {
    let id = member_id(call)?;
    let peer_urls = peer_urls(call)?;
    let response = call.answer(call.client()?.member_update(id, peer_urls))?;
    call.show(Answer::MemberUpdate(&response, id))
}

fn member_id(call: &Call) -> Result<u64, Failure> {
    let [id] = call.exactly("member ID is not provided")?;
    parse_uint(&text(id), Base::Sixteen).map_err(|error| {
        Failure::arguments(format!("bad member ID arg ({error}), expecting ID in Hex"))
    })
}

/// The peer URLs of the flag. An invalid one is rejected before any request is sent.
fn peer_urls(call: &Call) -> Result<Vec<String>, Failure> {
    let urls = match call.flags.string("peer-urls") {
        "" => return Err(Failure::arguments("member peer urls not provided")),
        urls => urls.split(',').map(str::trim),
    };
    urls.map(|url| match url.parse::<Url>() {
        Ok(_) => Ok(url.to_owned()),
        Err(error) => Err(Failure::new(Exit::Error, error.to_string())),
    })
    .collect()
}

fn too_many(arguments: &[Vec<u8>]) -> Failure {
    let mut message = "too many arguments".to_owned();
    for argument in arguments.iter().map(|argument| text(argument)) {
        if argument.to_ascii_lowercase().starts_with("http") {
            message.push_str(&format!(", did you mean --peer-urls={argument}"));
        }
    }
    Failure::arguments(message)
}
