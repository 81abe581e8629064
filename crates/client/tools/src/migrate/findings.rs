//! Evaluates the facts about a cluster, to decide whether it can migrate from etcd to etcdd. The
//! results are the output of `etcdctl migrate check`.
//!
//! A migration (a "move" in the messages) replaces one member at a time, so etcd and etcdd run
//! alongside each other in a mixed cluster until `etcdctl migrate finish`.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;

use go::format_size;
use proto::etcdserverpb::{Member, StatusResponse};
use proto::{ApplyRule, V2_DEPTH_MAX};
use urls::{Url, Urls};

use super::inventory::{MemberSoftware, display_name};
use crate::QueryError;
use crate::member_queries::{ONE_WAY_REMEDY, cannot_dial};

#[cfg(test)]
mod tests;

/// The etcd versions that can share a cluster with etcdd.
const COMPATIBLE_VERSIONS: RangeInclusive<[u16; 2]> = [3, 4]..=[3, 7];

/// With fewer voters, the cluster has no quorum while one of them is stopped.
const VOTERS_MIN: usize = 3;

/// How many copies of the data a member needs space for when it receives a snapshot from etcd: the
/// received file, the converted file, and the storage engine. An in-place conversion needs less.
const SNAPSHOT_COPIES: u64 = 3;

/// The advice if an etcd release handles alarms differently from etcdd. During an alarm, etcd's
/// behavior depends on when it last restarted, which etcdd cannot know.
const ALARM_REMEDY: &str = "after an alarm, compare the hashes with `etcdctl migrate status`, \
    because etcdd can miss a difference, or raise CORRUPT without one";

/// The advice for a cluster that uses the v2 API. etcdd applies etcd's v2 writes, but does not
/// serve the v2 API in a mixed cluster.
const V2_REMEDY: &str = "etcdd keeps v2 keys, but serves them only with --enable-v2 after \
    `etcdctl migrate finish`; until then, clients of the v2 API need a member that runs etcd";

/// The advice for users that were created on etcd 3.4, where each member stores a different hash of
/// the same password. The corruption checks ignore that difference, but `etcdctl member repair`
/// compares the voters' stored users.
const PASSWORD_REMEDY: &str = "each member hashes their passwords differently, so `etcdctl member \
    repair` would find no majority: after `etcdctl migrate finish`, set each password again with \
    `etcdctl user passwd`";

/// One result of `etcdctl migrate check`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MigrationFinding {
    /// Whether the finding blocks the migration.
    pub severity: MigrationSeverity,
    /// What was found, and what to do about it.
    pub text: String,
}

impl MigrationFinding {
    /// Creates a finding that must be fixed before the migration.
    #[must_use]
    pub fn problem(text: String) -> Self {
        problem(text)
    }

    /// Creates a finding that needs care, but does not block the migration.
    #[must_use]
    pub fn warning(text: String) -> Self {
        warning(text)
    }
}

/// Whether a finding blocks the migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MigrationSeverity {
    /// There is nothing to do.
    Ok,
    /// The migration is possible, but needs care.
    Warning,
    /// The finding must be fixed first.
    Problem,
}

impl fmt::Display for MigrationSeverity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ok => "ok",
            Self::Warning => "warning",
            Self::Problem => "problem",
        })
    }
}

/// The facts collected about a cluster. An error explains why a fact could not be determined.
pub(super) struct MigrationFacts {
    pub(super) members: Vec<MemberFacts>,
    /// A message for each member that differs, or could not be compared.
    pub(super) differences: Vec<String>,
    pub(super) has_auth: Result<bool, QueryError>,
    /// Whether users exist, authentication is disabled, and a member runs etcd 3.4.
    pub(super) has_etcd_3_4_users: Result<bool, QueryError>,
    pub(super) is_downgrading: Result<bool, QueryError>,
    pub(super) free_bytes: Option<u64>,
    pub(super) reserved_bytes: u64,
}

pub(super) struct MemberFacts {
    pub(super) list_entry: Member,
    pub(super) software: MemberSoftware,
    /// `None` if the member does not respond.
    pub(super) status: Option<StatusResponse>,
    pub(super) v2_keys: V2Keys,
    /// The body of the `/metrics` response. Empty if the member does not respond.
    pub(super) metrics: Result<String, QueryError>,
    /// Why this machine reaches none of the peer URLs, although the member responds to clients.
    pub(super) dial_error: Option<String>,
}

/// The result of listing a member's v2 keys.
pub(super) enum V2Keys {
    /// The member does not respond, or does not serve the v2 API.
    NotServed,
    /// The member serves the v2 API, and its root directory has this many nodes.
    Listed(usize),
    /// A key is nested too deeply.
    TooDeep,
    /// The keys could not be listed, for the given reason.
    Unknown(String),
}

impl MemberFacts {
    fn display_name(&self) -> String {
        display_name(self.list_entry.id, &self.list_entry.name)
    }
}

pub(super) fn evaluate(facts: &MigrationFacts) -> Vec<MigrationFinding> {
    let members = &facts.members;
    // Each check is paired with the message to show if it has no findings.
    let topics = [
        (check_health(members), "all members answer, have a leader and report no alarm"),
        (check_versions(facts), "etcdd can run beside this version of etcd"),
        (check_apply_rules(facts), "authentication and the patch releases of etcd need no change"),
        (check_v2(members), "no etcd serves the v2 API"),
        (check_membership(members), "the voters keep a quorum while one is replaced"),
        (
            [check_peer_urls(members), check_dialing(facts)].concat(),
            "etcd and etcdd can use all peer URLs",
        ),
    ];
    let findings_or_ok = |(findings, text): (Vec<MigrationFinding>, &str)| {
        if findings.is_empty() { vec![ok(text.to_owned())] } else { findings }
    };
    let differences = facts.differences.iter().cloned().map(problem);
    let findings = topics.into_iter().flat_map(findings_or_ok).chain(differences);
    findings
        .chain(check_one_way_links(members))
        .chain(check_status_needs_login(facts))
        .chain(check_passwords(facts))
        .chain([check_disk_space(facts)])
        .collect()
}

fn check_health(members: &[MemberFacts]) -> Vec<MigrationFinding> {
    let mut findings = Vec::new();
    for member in members {
        let name = member.display_name();
        let Some(status) = &member.status else {
            let urls = member.list_entry.client_urls.join(",");
            findings.push(problem(format!(
                "{name} does not answer at its client URLs [{}]: start it, remove it, or add its \
                 address to --endpoints",
                go::escape(&urls)
            )));
            continue;
        };
        if member.software == MemberSoftware::Unreachable {
            findings.push(problem(format!("{name} answers clients, but not its peers")));
        }
        findings.extend(status.errors.iter().map(|error| {
            let error = go::escape(error.trim());
            problem(format!("{name} reports \"{error}\": mend that first"))
        }));
    }
    findings
}

fn check_versions(facts: &MigrationFacts) -> Vec<MigrationFinding> {
    let mut findings = Vec::new();
    let mut versions = BTreeSet::<[u16; 2]>::new();
    for member in facts
        .members
        .iter()
        .filter(|candidate| matches!(candidate.software, MemberSoftware::Etcd(_)))
    {
        let version = member.software.release().map(|[major, minor, _]| [major, minor]);
        versions.extend(version);
        if !version.is_some_and(|version| COMPATIBLE_VERSIONS.contains(&version)) {
            findings.push(problem(format!(
                "{} runs {}, and etcdd runs only beside etcd {} to {}",
                member.display_name(),
                go::escape(&member.software.to_string()),
                format_version(COMPATIBLE_VERSIONS.start()),
                format_version(COMPATIBLE_VERSIONS.end())
            )));
        }
    }
    if versions.len() > 1 {
        let version_list: Vec<String> =
            versions.iter().map(|version| format_version(version)).collect();
        let version_list = version_list.join(" and ");
        findings.push(problem(format!(
            "the members run etcd {version_list}: complete the upgrade first"
        )));
    }
    if facts.members.iter().all(|member| member.software == MemberSoftware::Etcdd) {
        findings.push(warning("no member runs etcd: see `etcdctl migrate status`".to_owned()));
    }
    match &facts.is_downgrading {
        Ok(false) => {}
        Ok(true) => findings.push(problem(
            "a downgrade is enabled, or the cluster's version is below that of a member: complete \
             the change, or run `etcdctl downgrade cancel`"
                .to_owned(),
        )),
        Err(error) => findings.push(problem(format!("cannot find out about downgrades: {error}"))),
    }
    findings
}

/// Reports the etcd releases that would apply some log entry differently from etcdd. Each
/// [`ApplyRule`] is a check on committed entries that etcdd performs, and that older etcd releases
/// lack.
fn check_apply_rules(facts: &MigrationFacts) -> Vec<MigrationFinding> {
    let has_auth = match &facts.has_auth {
        Ok(has_auth) => *has_auth,
        Err(error) => {
            return vec![problem(format!("cannot find out about authentication: {error}"))];
        }
    };
    let releases = facts.members.iter().filter_map(|member| member.software.release());
    let releases: BTreeSet<[u16; 3]> = releases.collect();
    if has_auth && releases.iter().any(|release| release[..2] == [3, 4]) {
        return vec![problem(
            "authentication is enabled, and etcd 3.4 sends passwords in a form that etcdd cannot \
             apply: upgrade to 3.5, or run `etcdctl auth disable`"
                .to_owned(),
        )];
    }
    // Each row has a rule, whether it can affect this cluster, and the severity if a release lacks
    // it.
    let rules = [
        (ApplyRule::PermissionsInTransactions, has_auth, MigrationSeverity::Problem),
        (ApplyRule::PermissionsDuringAlarms, has_auth, MigrationSeverity::Warning),
        (ApplyRule::GrantedRanges, true, MigrationSeverity::Warning),
        (ApplyRule::NestedPutsNeedSpace, true, MigrationSeverity::Warning),
        (ApplyRule::SeparateAlarms, true, MigrationSeverity::Warning),
    ];
    let mut findings = Vec::new();
    for release in releases {
        for (rule, is_relevant, severity) in rules {
            if !is_relevant || rule.is_in(release) {
                continue;
            }
            let is_about_alarms =
                matches!(rule, ApplyRule::PermissionsDuringAlarms | ApplyRule::SeparateAlarms);
            let remedy = match rule.first_release(release) {
                Some(fixed_in) => format!("upgrade to {} or later", format_version(&fixed_in)),
                None if is_about_alarms => ALARM_REMEDY.to_owned(),
                None => "avoid such requests until the move is finished".to_owned(),
            };
            let release = format_version(&release);
            let text = format!("etcd {release} {rule}, so its data could differ: {remedy}");
            findings.push(MigrationFinding { severity, text });
        }
    }
    findings
}

fn check_one_way_links(members: &[MemberFacts]) -> Vec<MigrationFinding> {
    let mut findings = Vec::new();
    for member in members.iter().filter(|_| members.len() > 1) {
        let member_name = member.display_name();
        let metrics = member.metrics.as_deref().unwrap_or_else(|error| {
            findings.push(warning(format!(
                "cannot find out whether {member_name} can dial its peers: {error}"
            )));
            ""
        });
        for peer in members.iter().filter(|peer| peer.status.is_some()) {
            let metric = |name: &str, label: &str| {
                let label = format!("{label}=\"{:x}\"", peer.list_entry.id);
                let line =
                    metrics.lines().find(|line| line.starts_with(name) && line.contains(&label));
                line?.rsplit(' ').next()?.parse().ok()
            };
            if cannot_dial(metric) {
                let peer = peer.display_name();
                findings.push(problem(format!(
                    "the link is one-way, because {member_name} cannot dial {peer}: \
                     {ONE_WAY_REMEDY}"
                )));
            }
        }
    }
    findings
}

/// Warns that clients will need to log in for the `Status` RPC, which older etcd releases do not
/// require.
fn check_status_needs_login(facts: &MigrationFacts) -> Option<MigrationFinding> {
    let oldest = facts.members.iter().filter_map(|member| member.software.release()).min()?;
    // Migrating from 3.4 requires disabling authentication, but existing users suggest that it will
    // be enabled again.
    let has_auth = facts.has_auth == Ok(true) || facts.has_etcd_3_4_users == Ok(true);
    (has_auth && oldest < [3, 6, 0]).then(|| {
        warning(
            "with authentication, etcdd and etcd 3.7 require a login for `Status`, unlike earlier \
             releases of 3.4 and 3.5: check for clients that call it first, such as RabbitMQ 4.2"
                .to_owned(),
        )
    })
}

fn check_passwords(facts: &MigrationFacts) -> Option<MigrationFinding> {
    let observation = match &facts.has_etcd_3_4_users {
        Ok(false) => return None,
        Ok(true) => "etcd 3.4 has users".to_owned(),
        Err(error) => format!("cannot find out whether etcd 3.4 has users ({error})"),
    };
    Some(warning(format!("{observation}: {PASSWORD_REMEDY}")))
}

fn check_v2(members: &[MemberFacts]) -> Vec<MigrationFinding> {
    let finding = |member: &MemberFacts| {
        let name = member.display_name();
        match &member.v2_keys {
            V2Keys::NotServed => None,
            // The listing omits keys that start with an underscore, so there may be keys anyway.
            V2Keys::Listed(0) => Some(warning(format!("{name} serves the v2 API: {V2_REMEDY}"))),
            V2Keys::Listed(_) => Some(warning(format!("{name} has v2 keys: {V2_REMEDY}"))),
            V2Keys::TooDeep => Some(problem(format!(
                "{name} has a v2 key of more than {V2_DEPTH_MAX} levels: delete it"
            ))),
            V2Keys::Unknown(error) => Some(warning(format!(
                "cannot find out whether {name} serves the v2 API ({error}): {V2_REMEDY}"
            ))),
        }
    };
    members.iter().filter_map(finding).collect()
}

fn check_membership(members: &[MemberFacts]) -> Vec<MigrationFinding> {
    let learners = members.iter().filter(|member| member.list_entry.is_learner);
    let mut findings: Vec<MigrationFinding> = learners
        .map(|learner| {
            warning(format!(
                "{} is a learner: promote or remove it before you add another one, and give all \
                 members the same --max-learners",
                learner.display_name()
            ))
        })
        .collect();
    let voters = members.len() - findings.len();
    if voters < VOTERS_MIN {
        findings.push(warning(format!(
            "the cluster has fewer than {VOTERS_MIN} voters, so it does not serve while one is \
             stopped: add etcdd as a new member to avoid that"
        )));
    }
    findings
}

fn check_peer_urls(members: &[MemberFacts]) -> Vec<MigrationFinding> {
    let finding = |member: &MemberFacts| {
        let urls = &member.list_entry.peer_urls;
        let is_usable = Urls::parse(urls).is_ok_and(|urls| !urls.iter().any(Url::is_quic));
        (!is_usable).then(|| {
            let name = member.display_name();
            let id = member.list_entry.id;
            problem(format!(
                "{name} has the peer URLs {urls:?}: run `etcdctl member update {id:x} \
                 --peer-urls=URL`"
            ))
        })
    };
    members.iter().filter_map(finding).collect()
}

/// Reports the running members whose peer port this machine cannot reach.
fn check_dialing(facts: &MigrationFacts) -> Vec<MigrationFinding> {
    let members = facts.members.iter();
    let failures =
        Vec::from_iter(members.filter_map(|member| Some((member, member.dial_error.as_ref()?))));
    // Only `--data-dir`, which gives the free space, shows that this is a member's machine. A
    // member never dials itself, so it takes two failures to prove that one is a peer's.
    let is_proven = facts.free_bytes.is_some() && failures.len() > 1;
    let finding = |(member, error): (&MemberFacts, &String)| {
        let text = format!(
            "this machine cannot dial {} ({}): run the check on another member's machine, with \
             etcd's HTTPS_PROXY, HTTP_PROXY and NO_PROXY",
            member.display_name(),
            go::escape(error)
        );
        if is_proven { problem(text) } else { warning(text) }
    };
    failures.into_iter().map(finding).collect()
}

fn check_disk_space(facts: &MigrationFacts) -> MigrationFinding {
    let statuses = facts.members.iter().filter_map(|member| member.status.as_ref());
    let largest = statuses.map(|status| status.db_size).fold(0, i64::max).unsigned_abs();
    let needed = largest.saturating_mul(SNAPSHOT_COPIES).saturating_add(facts.reserved_bytes);
    let requirement = format!("each member needs {} of free disk space", format_size(needed));
    // The free space is known only if the command was run with `--data-dir`. In the messages,
    // "this" is the disk of that directory.
    match facts.free_bytes {
        None => warning(format!(
            "{requirement}, beside a reserve that depends on the disk: --data-dir checks both on \
             the member's machine"
        )),
        Some(free) if free >= needed => {
            ok(format!("{requirement}, and this has {}", format_size(free)))
        }
        Some(free) => problem(format!(
            "{requirement}, and this has only {}: free some, or compact and defragment",
            format_size(free)
        )),
    }
}

fn format_version(numbers: &[u16]) -> String {
    numbers.iter().map(u16::to_string).collect::<Vec<_>>().join(".")
}

fn ok(text: String) -> MigrationFinding {
    MigrationFinding { severity: MigrationSeverity::Ok, text }
}

fn warning(text: String) -> MigrationFinding {
    MigrationFinding { severity: MigrationSeverity::Warning, text }
}

fn problem(text: String) -> MigrationFinding {
    MigrationFinding { severity: MigrationSeverity::Problem, text }
}
