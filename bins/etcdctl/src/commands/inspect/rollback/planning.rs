//! Turns the arguments of `rollback` into a plan.

use std::collections::BTreeSet;
use std::path::Path;

use backup::{BackupSelection, BackupStore, RestorePoint};
use bytes::Bytes;
use client::{Client, Consistency, Get, Reason};
use recovery::{Timeline, TimelineRelation};
use tools::inspect::rollback::{Plan, PlanOptions, RollbackError};
use tools::inspect::{KeyScope, ReadError, View};

use crate::call::{Call, no_answer};
use crate::commands::backup::{store, with_identities};
use crate::commands::inspect::{explained, number, read, unread};
use crate::commands::times::{self, TimeFlag};
use crate::failure::{Exit, Failure};
use crate::features::BACKUP;
use crate::offline::{self, Offline};

/// The flags that select the keys of a new plan, and their earlier state.
const KEY_FLAGS: [&str; 5] = ["all", "deleted-only", "exact", "include-leased", "undo-rev"];
const SOURCE_FLAGS: [&str; 6] =
    ["from-backup", "from-snapshot", "number", "other-history", "rev", "time"];

pub(super) fn plan(call: &Call) -> Result<Plan, Failure> {
    if let Some(file) = text_flag(call, "resume")? {
        return load(call, file, "resume", &["undo", "plan-file"]);
    }
    if let Some(file) = text_flag(call, "undo")? {
        return call
            .wait(load(call, file, "undo", &[])?.undo(&cluster_client(call)?))?
            .map_err(failure_of);
    }
    if call.flags.bool("prefix") && call.flags.bool("exact") {
        return Err(Failure::arguments("--prefix does not go with --exact"));
    }
    let prefixes = prefixes(call)?;
    let scope = if call.flags.bool("exact") { KeyScope::Exact } else { KeyScope::Prefix };
    let cluster = call.settings()?.source_name();
    let (start, (source, name, revision)) = if call.flags.given("undo-rev") {
        refuse_with(call, "undo-rev", &SOURCE_FLAGS)?;
        let undone: i64 = number(call, "undo-rev", 2..=i64::MAX)?;
        (undone, (cluster_client(call)?, cluster.clone(), undone - 1))
    } else {
        (0, source(call, &prefixes[0])?)
    };
    let opening = View::open_scoped(source, name.clone(), (scope, &prefixes[0]), revision);
    let earlier = call.wait(opening)?.map_err(|error| match &error {
        ReadError::Range { source, .. } if source.reason() == Reason::Compacted => Failure::new(
            Exit::Error,
            format!(
                "{error}; pass --from-backup or an older --from-snapshot, and a --rev to return to"
            ),
        ),
        _ => unread(error),
    })?;
    let current = read(
        call,
        View::open_scoped(cluster_client(call)?, cluster, (scope, &prefixes[0]), start),
    )?;
    eprintln!(
        "Planning a rollback from revision {} to revision {} of {name}",
        current.revision(),
        earlier.revision()
    );
    let mut options = PlanOptions::default();
    options.restores_only_deleted = call.flags.bool("deleted-only");
    options.includes_leased = call.flags.bool("include-leased");
    options.allows_other_history = call.flags.bool("other-history");
    options.is_one_cluster = !call.flags.given("from-backup") && !call.flags.given("from-snapshot");
    if earlier.revision() > current.revision() && !options.allows_other_history {
        return Err(Failure::new(
            Exit::Error,
            "the source is ahead of this cluster; to use it anyway, pass --other-history",
        ));
    }
    let client = cluster_client(call)?;
    let planned = call.wait(async {
        let mut plan = Plan::between(&earlier, &current, &prefixes, options).await?;
        if start == 0 { Ok(plan) } else { plan.rebase(&client, options).await }
    })?;
    planned.map_err(|error| explained("no key was changed", failure_of(error)))
}

fn load(call: &Call, file: &str, flag: &str, excluded: &[&str]) -> Result<Plan, Failure> {
    refuse_with(call, flag, &[&KEY_FLAGS[..], &SOURCE_FLAGS, excluded].concat())?;
    call.exactly::<0>(&format!("--{flag} does not go with a prefix"))?;
    let loaded = call.wait(Plan::load(Path::new(file), &cluster_client(call)?))?;
    loaded.map_err(|error| explained(&format!("{file:?}"), failure_of(error)))
}

fn refuse_with(call: &Call, flag: &str, others: &[&str]) -> Result<(), Failure> {
    match others.iter().find(|other| call.flags.given(flag) && call.flags.given(other)) {
        Some(other) => Err(Failure::arguments(format!("--{flag} does not go with --{other}"))),
        None => Ok(()),
    }
}

fn prefixes(call: &Call) -> Result<Vec<Bytes>, Failure> {
    match (call.arguments(), call.flags.bool("all")) {
        ([], true) if !call.flags.bool("exact") => Ok(vec![Bytes::new()]),
        (_, true) => Err(Failure::arguments("--all does not go with a prefix or --exact")),
        (prefixes, false) if prefixes.is_empty() || prefixes.iter().any(Vec::is_empty) => {
            Err(Failure::arguments(
                "rollback expects prefixes that are not empty, or --all for the whole keyspace",
            ))
        }
        (prefixes, false) => Ok(prefixes.iter().cloned().map(Bytes::from).collect()),
    }
}

/// The source of the old keys, its name, and the revision to read; 0 means its newest.
fn source(call: &Call, readable_key: &Bytes) -> Result<(Client, String, i64), Failure> {
    let time = TimeFlag::read(call, "")?;
    let revision = if call.flags.given("rev") { number(call, "rev", 1..=i64::MAX)? } else { 0 };
    if (call.flags.given("from-backup") || call.flags.given("from-snapshot"))
        && call.answer(cluster_client(call)?.revision_times())?.is_some_and(|it| it.has_namespace)
    {
        return Err(Failure::arguments(
            "this proxy has a namespace, but backups and snapshots have whole keys; connect to a \
             member, and put the namespace before each prefix",
        ));
    }
    if call.flags.given("number") && !call.flags.given("from-backup") {
        return Err(Failure::arguments("--number needs --from-backup"));
    }
    let target = match (text_flag(call, "from-backup")?, text_flag(call, "from-snapshot")?) {
        (Some(_), Some(_)) => {
            return Err(Failure::arguments("pass --from-backup or --from-snapshot, not both"));
        }
        (None, None) if revision == 0 && time.is_none() => {
            return Err(Failure::arguments(
                "rollback needs --rev, --time, --from-backup or --from-snapshot",
            ));
        }
        (None, None) => {
            let (cluster, revision) = times::open(call, call.settings()?, revision, time)?;
            return Ok((cluster, call.settings()?.source_name(), revision));
        }
        (None, Some(file)) if !Path::new(file).is_dir() => {
            if let Some(time) = time {
                let revision = time.in_cluster(call, &cluster_client(call)?)?.report()?;
                return Err(Failure::arguments(format!(
                    "a snapshot has no times; if it was saved from this cluster after that time, \
                     and the cluster was not restored since, pass --rev {revision}"
                )));
            }
            let snapshot = Offline::Snapshot { path: file.into(), identity_file: None };
            let snapshot = snapshot.open(call.runtime()?, revision)?;
            check_snapshot(call, &snapshot, revision)?;
            return Ok((snapshot, file.to_owned(), revision));
        }
        (Some(target), None) | (None, Some(target)) => target,
    };
    let (client, revision) = open_backup(call, target, readable_key, revision, time)?;
    Ok((client, target.to_owned(), revision))
}

fn open_backup(
    call: &Call,
    target: &str,
    readable_key: &Bytes,
    revision: i64,
    time: Option<TimeFlag>,
) -> Result<(Client, i64), Failure> {
    if !BACKUP.is_on {
        return Err(BACKUP.missing());
    }
    let (store, cluster) =
        (with_identities(call, store(call, target.as_bytes())?)?, cluster_client(call)?);
    let member = call.answer(cluster.revision_times())?;
    let last =
        call.flags.given("number").then(|| number(call, "number", 1..=i64::MAX)).transpose()?;
    let now = member.as_ref().map(|it| it.now_seconds);
    let chosen = match time.map(|time| (time, time.in_backups(call, &store, last, now))) {
        None => select_revision(call, &store, revision, last)?,
        Some((_, Ok(chosen))) => chosen,
        // The members can fill a gap, because the check below proves that the revision is theirs.
        Some((time, Err(failure))) => {
            let may_ask = now.is_some() && !call.flags.bool("other-history");
            let live = may_ask.then(|| time.in_cluster(call, &cluster)).transpose()?;
            let revision = live.filter(|it| it.revision.is_ok()).ok_or(failure)?.report()?;
            select_revision(call, &store, revision, last)?
        }
    };
    let (point, revision, is_earlier, chosen) =
        (chosen.point(), chosen.revision, chosen.is_of_earlier_history, chosen.backup);

    let key = if readable_key.is_empty() { Bytes::from_static(&[0]) } else { readable_key.clone() };
    let header = call.answer(cluster.get(Get::new(key).count_only()))?.header.unwrap_or_default();
    let timeline: Timeline = member.unwrap_or_default().timeline.parse()?;
    let is_own_past = match timeline.compare(chosen.timeline()).differs() {
        true => timeline.fork_point(chosen.timeline()) >= Some(revision),
        // A rolled-back disk keeps its timeline and its cluster ID.
        false => !is_earlier && chosen.cluster_id() == format!("{:x}", header.cluster_id),
    };
    require_own_past(call, is_own_past, &format!("revision {revision} in these backups"))?;
    Ok((offline::open_backup(call.runtime()?, &store, point)?, revision))
}

/// Selects a revision among the backups up to `last`; 0 means their newest.
fn select_revision(
    call: &Call,
    store: &BackupStore,
    revision: i64,
    last: Option<u64>,
) -> Result<BackupSelection, Failure> {
    let point = match revision {
        0 => last.map_or(RestorePoint::Newest, RestorePoint::Number),
        _ => RestorePoint::Revision(revision, last),
    };
    let chosen = call.wait(backup::select(store, point))?.map_err(|error| {
        let hint = "`etcdctl backup list` shows the saved revisions";
        Failure::new(Exit::Error, format!("{error}; {hint}"))
    })?;
    chosen.warnings.iter().for_each(|warning| eprintln!("Warning: {warning}"));
    Ok(chosen)
}

/// Checks that a revision of a snapshot is in the cluster's past; 0 means its newest.
fn check_snapshot(call: &Call, snapshot: &Client, revision: i64) -> Result<(), Failure> {
    let cluster = cluster_client(call)?;
    let saved = call.answer(snapshot.revision_times())?.unwrap_or_default();
    let revision = if revision == 0 { saved.header.unwrap_or_default().revision } else { revision };
    let saved: Timeline = saved.timeline.parse()?;
    let own: Timeline =
        call.answer(cluster.revision_times())?.unwrap_or_default().timeline.parse()?;
    let member_ids = |client: &Client| -> Result<BTreeSet<u64>, Failure> {
        let listed = call.answer(client.members(Consistency::Serializable))?;
        Ok(listed.members.iter().map(|member| member.id).collect())
    };
    let is_own_past = match own.compare(&saved) {
        TimelineRelation::Same => true,
        // A snapshot has no cluster ID.
        TimelineRelation::Unknown => !member_ids(snapshot)?.is_disjoint(&member_ids(&cluster)?),
        _ => own.fork_point(&saved) >= Some(revision),
    };
    require_own_past(call, is_own_past, &format!("revision {revision} in this snapshot"))
}

fn require_own_past(call: &Call, is_own_past: bool, source: &str) -> Result<(), Failure> {
    if is_own_past || call.flags.bool("other-history") {
        return Ok(());
    }
    let why = "is from another cluster, or was discarded by a restore";
    Err(Failure::new(
        Exit::Error,
        format!("{source} {why}; to use it anyway, pass --other-history"),
    ))
}

/// The value of a flag, if it is set. An empty one usually comes from an unset shell variable.
pub(super) fn text_flag<'a>(call: &'a Call, flag: &str) -> Result<Option<&'a str>, Failure> {
    match call.flags.given(flag).then(|| call.flags.string(flag)) {
        Some("") => Err(Failure::arguments(format!("empty string is passed to --{flag} option"))),
        value => Ok(value),
    }
}

pub(super) fn failure_of(error: RollbackError) -> Failure {
    match error {
        RollbackError::Read(error) => unread(error),
        RollbackError::Request(error) if error.reason() == Reason::NoSpace => {
            explained("save a snapshot before you compact to free space", no_answer(error))
        }
        RollbackError::Request(error @ client::Error::Refused { code, .. })
            if !matches!(code, client::Code::Unavailable | client::Code::DeadlineExceeded) =>
        {
            no_answer(error)
        }
        RollbackError::Request(error) => explained(
            "`etcdctl history` shows whether the last request was applied",
            no_answer(error),
        ),
        RollbackError::NotAtomic(_) => {
            Failure::new(Exit::Error, format!("{error}; lower --max-txn-ops to use several"))
        }
        RollbackError::OtherHistory(_) => {
            Failure::new(Exit::Error, format!("{error}; to use it anyway, pass --other-history"))
        }
        RollbackError::File(_) => Failure::new(Exit::Io, error.to_string()),
        error => error.into(),
    }
}

/// A rate limit must not stop a rollback halfway.
pub(super) fn cluster_client(call: &Call) -> Result<Client, Failure> {
    Ok(call.client()?.waiting_at_rate_limit())
}
