//! The `table` output format, which draws a table with borders.

use cmdline::table::draw;
use go::{format_duration, format_size};
use proto::etcdserverpb::{HashKvResponse, Member, StatusResponse};

use crate::print::{EndpointHealth, Printable, Rendered};

/// The columns of `member list`.
const MEMBER_COLUMNS: [&str; 6] =
    ["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];

/// The columns of `endpoint status`.
const STATUS_COLUMNS: [&str; 16] = [
    "ENDPOINT",
    "ID",
    "VERSION",
    "STORAGE VERSION",
    "DB SIZE",
    "IN USE",
    "PERCENTAGE NOT IN USE",
    "QUOTA",
    "IS LEADER",
    "IS LEARNER",
    "RAFT TERM",
    "RAFT INDEX",
    "RAFT APPLIED INDEX",
    "ERRORS",
    "DOWNGRADE TARGET VERSION",
    "DOWNGRADE ENABLED",
];

pub(super) fn render(printable: Printable<'_>) -> Option<Rendered> {
    let text = match printable {
        Printable::Members(response) => {
            draw(MEMBER_COLUMNS, response.members.iter().map(member_row))
        }
        Printable::Statuses(statuses) => draw(
            STATUS_COLUMNS,
            statuses.iter().map(|(endpoint, status)| status_row(endpoint, status)),
        ),
        Printable::EndpointHealth(healths) => {
            draw(["ENDPOINT", "HEALTH", "TOOK", "ERROR"], healths.iter().map(health_row))
        }
        Printable::Hashes(hashes) => draw(
            ["ENDPOINT", "HASH", "HASH REVISION"],
            hashes.iter().map(|(endpoint, hash)| {
                let HashKvResponse { hash, hash_revision, .. } = hash;
                [endpoint.clone(), hash.to_string(), hash_revision.to_string()]
            }),
        ),
        _ => return None,
    };
    Some(Rendered::stdout(text))
}

/// Returns the cells for one member. The `simple` format uses them too.
pub(super) fn member_row(member: &Member) -> [String; 6] {
    [
        format!("{:x}", member.id),
        if member.name.is_empty() { "unstarted" } else { "started" }.to_owned(),
        member.name.clone(),
        member.peer_urls.join(","),
        member.client_urls.join(","),
        member.is_learner.to_string(),
    ]
}

/// Returns the cells for one endpoint's status. The `simple` format uses them too.
pub(super) fn status_row(endpoint: &str, status: &StatusResponse) -> [String; 16] {
    let member = status.header.map_or(0, |header| header.member_id);
    let size = |bytes: i64| format_size(bytes.max(0).unsigned_abs());
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    [
        endpoint.to_owned(),
        format!("{member:x}"),
        status.version.clone(),
        status.storage_version.clone(),
        size(status.db_size),
        size(status.db_size_in_use),
        format!("{}%", percentage_not_in_use(status)),
        size(status.db_size_quota),
        (status.leader == member).to_string(),
        status.is_learner.to_string(),
        status.raft_term.to_string(),
        status.raft_index.to_string(),
        status.raft_applied_index.to_string(),
        status.errors.join(", "),
        downgrade.target_version,
        downgrade.enabled.to_string(),
    ]
}

/// Returns the unused percentage of the database, or 0 if its size is 0. etcd's `etcdctl` divides
/// by zero in that case.
fn percentage_not_in_use(status: &StatusResponse) -> i64 {
    let in_use = status.db_size_in_use.saturating_mul(100);
    in_use.checked_div(status.db_size).map_or(0, |percentage| 100 - percentage)
}

fn health_row(health: &EndpointHealth) -> [String; 4] {
    let EndpointHealth { endpoint, took, error } = health;
    let error = error.as_deref().unwrap_or_default();
    let healthy = error.is_empty().to_string();
    // The message for active alarms ends with a space, which the table omits.
    [endpoint.clone(), healthy, format_duration(*took), error.trim().to_owned()]
}
