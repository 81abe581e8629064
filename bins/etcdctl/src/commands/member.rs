//! The `member` commands, which list, add, promote, update, repair and remove members.

use client::{Code, Consistency, Error, Role};
use go::{NumberBase, parse_uint, quote};
use urls::Url;

use super::revocation::with_report;
use crate::call::CommandCall;
use crate::commands::text;
use crate::failure::{CliFailure, ExitKind};
use crate::flags::{Flag, FlagType};
use crate::print::Printable;

pub(crate) static ADD_FLAGS: [Flag; 2] = [
    Flag::new("learner", FlagType::Bool, "add the member as a learner, without a vote"),
    Flag::new("peer-urls", FlagType::String, "peer URLs of the new member, separated by commas"),
];

pub(crate) static LIST_FLAGS: [Flag; 1] = [CONSISTENCY];

pub(super) const CONSISTENCY: Flag = Flag::new(
    "consistency",
    FlagType::String,
    "l (linearizable) or s (serializable, may be stale)",
)
.default("l");

pub(crate) static UPDATE_FLAGS: [Flag; 1] =
    [Flag::new("peer-urls", FlagType::String, "new peer URLs of the member, separated by commas")];

pub(crate) fn add(call: &CommandCall) -> Result<(), CliFailure> {
    let name = match call.arguments() {
        [] => return Err(CliFailure::bad_arguments("member name not provided")),
        [name] => text(name),
        arguments => return Err(too_many_arguments(&arguments[1..])),
    };
    let mut peer_urls = peer_urls(call)?;
    peer_urls.sort();
    let role = if call.flags.bool("learner") { Role::Learner } else { Role::Voter };
    let response = call.request(call.client()?.member_add(peer_urls, role))?;
    call.show(Printable::MemberAdd(&response, &name))
}

pub(crate) fn list(call: &CommandCall) -> Result<(), CliFailure> {
    let consistency = consistency(call)?;
    let response = call.request(call.client()?.members(consistency))?;
    call.show(Printable::Members(&response))
}

/// Parses the [`CONSISTENCY`] flag.
pub(super) fn consistency(call: &CommandCall) -> Result<Consistency, CliFailure> {
    match call.flags.string(CONSISTENCY.name) {
        "l" => Ok(Consistency::Linearizable),
        "s" => Ok(Consistency::Serializable),
        other => {
            let message = format!("unknown consistency flag {}", quote(other.as_bytes()));
            Err(CliFailure::bad_feature(message))
        }
    }
}

pub(crate) fn promote(call: &CommandCall) -> Result<(), CliFailure> {
    let id = member_id(call)?;
    let response = call.request(call.client()?.member_promote(id))?;
    call.show(Printable::MemberPromote(&response, id))
}

pub(crate) fn remove(call: &CommandCall) -> Result<(), CliFailure> {
    let id = member_id(call)?;
    let remove = || {
        let response = call.request(call.client()?.member_remove(id))?;
        call.show(Printable::MemberRemove(&response, id))?;
        Ok(response.header.unwrap_or_default().member_id)
    };
    // Also report the certificates that the removal revokes. `responder` is the ID of the member
    // that served the request.
    with_report(call, remove, |before, responder| before.removal_report(call, id, responder))
}

/// Replaces a member's data with a copy from a healthy member. etcd does not have this command.
pub(crate) fn repair(call: &CommandCall) -> Result<(), CliFailure> {
    let id = member_id(call)?;
    let mut client = call.client()?;
    // The default timeout is too short to repair a large database. Use it only to check that a
    // member is reachable, and run the repair without a timeout.
    if !call.settings()?.is_command_timeout_set {
        call.request(client.members(Consistency::Serializable))?;
        client = client.with_timeout(None);
    }
    let header = match call.try_request(client.member_repair(id))? {
        Err(Error::Refused { code: Code::Unimplemented, .. }) => {
            let message = "the endpoint cannot repair members: it is etcd, or etcd's gRPC proxy";
            return Err(CliFailure::new(ExitKind::Error, message));
        }
        response => response?.header,
    };
    let cluster = header.map_or(0, |header| header.cluster_id);
    let line = format!("Member {id:16x} repaired in cluster {cluster:16x}");
    call.show(Printable::Changed(header, line.as_bytes()))
}

pub(crate) fn update(call: &CommandCall) -> Result<(), CliFailure> {
    let id = member_id(call)?;
    let peer_urls = peer_urls(call)?;
    let response = call.request(call.client()?.member_update(id, peer_urls))?;
    call.show(Printable::MemberUpdate(&response, id))
}

fn member_id(call: &CommandCall) -> Result<u64, CliFailure> {
    let [id] = call.exact_arguments("member ID is not provided")?;
    parse_uint(&text(id), NumberBase::Sixteen).map_err(|error| {
        CliFailure::bad_arguments(format!("bad member ID arg ({error}), expecting ID in Hex"))
    })
}

/// Parses `--peer-urls`, so that an invalid URL is rejected before any request is sent.
fn peer_urls(call: &CommandCall) -> Result<Vec<String>, CliFailure> {
    let urls = match call.flags.string("peer-urls") {
        "" => return Err(CliFailure::bad_arguments("member peer urls not provided")),
        urls => urls.split(',').map(str::trim),
    };
    urls.map(|url| match url.parse::<Url>() {
        Ok(_) => Ok(url.to_owned()),
        Err(error) => Err(CliFailure::new(ExitKind::Error, error.to_string())),
    })
    .collect()
}

fn too_many_arguments(arguments: &[Vec<u8>]) -> CliFailure {
    let mut message = "too many arguments".to_owned();
    for argument in arguments.iter().map(|argument| text(argument)) {
        if argument.to_ascii_lowercase().starts_with("http") {
            message.push_str(&format!(", did you mean --peer-urls={argument}"));
        }
    }
    CliFailure::bad_arguments(message)
}
