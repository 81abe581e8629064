//! Builds the plan for `rollback` from its arguments. A plan lists the writes that return the
//! selected keys to their state in the source: an earlier revision, a backup or a snapshot.
//!
//! A backup or snapshot must share this cluster's history, unless `--other-history` is set. This is
//! checked by comparing timelines.

use std::collections::BTreeSet;
use std::path::Path;

use backup::{BackupName, BackupSelection, BackupStore, RestorePoint};
use bytes::Bytes;
use client::{Client, Consistency, Get, Reason};
use recovery::{Timeline, TimelineRelation};
use tools::inspect::rollback::{PlanOptions, RollbackError, RollbackPlan};
use tools::inspect::{KeyReadError, KeyScope, RevisionView};

use crate::call::{CommandCall, request_failure};
use crate::commands::backup::{backup_name, store, with_identities};
use crate::commands::inspect::{int_flag, read, read_failure, with_context};
use crate::commands::times::{self, TimeFlag};
use crate::failure::{CliFailure, ExitKind};
use crate::features::BACKUP;
use crate::offline::{self, OfflineSource};

/// The flags that select the keys of a new plan.
const KEY_FLAGS: [&str; 5] = ["all", "deleted-only", "exact", "include-leased", "undo-rev"];
/// The flags that select the earlier state to return to.
const SOURCE_FLAGS: [&str; 6] =
    ["from-backup", "from-snapshot", "number", "other-history", "rev", "time"];

/// Loads the plan for `--resume` or `--undo`, or builds one by comparing two revisions.
pub(super) fn plan(call: &CommandCall) -> Result<RollbackPlan, CliFailure> {
    if let Some(file) = text_flag(call, "resume")? {
        return load_plan(call, file, "resume", &["undo", "plan-file"]);
    }
    if let Some(file) = text_flag(call, "undo")? {
        return call
            .block_on(load_plan(call, file, "undo", &[])?.undo(&cluster_client(call)?))?
            .map_err(rollback_failure);
    }
    if call.flags.bool("prefix") && call.flags.bool("exact") {
        return Err(CliFailure::bad_arguments("--prefix does not go with --exact"));
    }
    let prefixes = prefixes(call)?;
    let scope = if call.flags.bool("exact") { KeyScope::Exact } else { KeyScope::Prefix };
    let cluster_name = call.settings()?.source_name();
    let (undo_revision, (source, source_name, revision)) = if call.flags.is_set("undo-rev") {
        reject_combination(call, "undo-rev", &SOURCE_FLAGS)?;
        let undone_revision: i64 = int_flag(call, "undo-rev", 2..=i64::MAX)?;
        (undone_revision, (cluster_client(call)?, cluster_name.clone(), undone_revision - 1))
    } else {
        (0, open_source(call, &prefixes[0])?)
    };
    let opening =
        RevisionView::open_scoped(source, source_name.clone(), (scope, &prefixes[0]), revision);
    let earlier = call.block_on(opening)?.map_err(|error| match &error {
        KeyReadError::Range { source, .. } if source.reason() == Reason::Compacted => {
            let hint = "pass --from-backup or an older --from-snapshot, and a --rev to return to";
            CliFailure::new(ExitKind::Error, format!("{error}; {hint}"))
        }
        _ => read_failure(error),
    })?;
    let current = read(
        call,
        RevisionView::open_scoped(
            cluster_client(call)?,
            cluster_name,
            (scope, &prefixes[0]),
            undo_revision,
        ),
    )?;
    eprintln!(
        "Planning a rollback from revision {} to revision {} of {source_name}",
        current.revision(),
        earlier.revision()
    );
    let mut options = PlanOptions::default();
    options.restores_only_deleted = call.flags.bool("deleted-only");
    options.includes_leased = call.flags.bool("include-leased");
    options.allows_other_history = call.flags.bool("other-history");
    options.is_one_cluster =
        !call.flags.is_set("from-backup") && !call.flags.is_set("from-snapshot");
    if earlier.revision() > current.revision() && !options.allows_other_history {
        return Err(CliFailure::new(
            ExitKind::Error,
            "the source is ahead of this cluster; to use it anyway, pass --other-history",
        ));
    }
    let client = cluster_client(call)?;
    let planned = call.block_on(async {
        let mut plan = RollbackPlan::between(&earlier, &current, &prefixes, options).await?;
        // With `--undo-rev`, the plan starts from a past revision, so rebase it onto the current
        // one.
        if undo_revision == 0 { Ok(plan) } else { plan.rebase(&client, options).await }
    })?;
    planned.map_err(|error| with_context("no key was changed", rollback_failure(error)))
}

fn load_plan(
    call: &CommandCall,
    file: &str,
    flag: &str,
    excluded: &[&str],
) -> Result<RollbackPlan, CliFailure> {
    reject_combination(call, flag, &[&KEY_FLAGS[..], &SOURCE_FLAGS, excluded].concat())?;
    call.exact_arguments::<0>(&format!("--{flag} does not go with a prefix"))?;
    let loaded = call.block_on(RollbackPlan::load(Path::new(file), &cluster_client(call)?))?;
    loaded.map_err(|error| with_context(&format!("{file:?}"), rollback_failure(error)))
}

/// Fails if `flag` is combined with any of `others`.
fn reject_combination(call: &CommandCall, flag: &str, others: &[&str]) -> Result<(), CliFailure> {
    match others.iter().find(|other| call.flags.is_set(flag) && call.flags.is_set(other)) {
        Some(other) => {
            Err(CliFailure::bad_arguments(format!("--{flag} does not go with --{other}")))
        }
        None => Ok(()),
    }
}

fn prefixes(call: &CommandCall) -> Result<Vec<Bytes>, CliFailure> {
    match (call.arguments(), call.flags.bool("all")) {
        ([], true) if !call.flags.bool("exact") => Ok(vec![Bytes::new()]),
        (_, true) => Err(CliFailure::bad_arguments("--all does not go with a prefix or --exact")),
        (prefixes, false) if prefixes.is_empty() || prefixes.iter().any(Vec::is_empty) => {
            Err(CliFailure::bad_arguments(
                "rollback expects prefixes that are not empty, or --all for the whole keyspace",
            ))
        }
        (prefixes, false) => {
            reject_ambiguous_name(call)?;
            Ok(prefixes.iter().cloned().map(Bytes::from).collect())
        }
    }
}

/// Fails for a name such as `/app`, unless a flag says what it means. As a prefix, it also selects
/// `/apple/`, whose newer keys the rollback would delete.
fn reject_ambiguous_name(call: &CommandCall) -> Result<(), CliFailure> {
    match call.arguments().iter().find(|name| !name.ends_with(b"/")) {
        Some(name) if !call.flags.bool("prefix") && !call.flags.bool("exact") => {
            Err(CliFailure::bad_arguments(format!(
                "{} does not end with a slash: write {} for the keys below it, pass --exact for \
                 this key, or pass --prefix for all keys that start with it",
                go::quote(name),
                go::quote(&[&name[..], b"/"].concat())
            )))
        }
        _ => Ok(()),
    }
}

/// Opens the source of the earlier state. Returns its client, its display name, and the revision to
/// read, where 0 means the source's latest. `readable_key` is a key that the user has permission to
/// read.
fn open_source(
    call: &CommandCall,
    readable_key: &Bytes,
) -> Result<(Client, String, i64), CliFailure> {
    let time = TimeFlag::read(call, "")?;
    let revision = if call.flags.is_set("rev") { int_flag(call, "rev", 1..=i64::MAX)? } else { 0 };
    if (call.flags.is_set("from-backup") || call.flags.is_set("from-snapshot"))
        && call
            .request(cluster_client(call)?.revision_times())?
            .is_some_and(|times| times.has_namespace)
    {
        return Err(CliFailure::bad_arguments(
            "this proxy has a namespace, but backups and snapshots have whole keys; connect to a \
             member, and put the namespace before each prefix",
        ));
    }
    if call.flags.is_set("number") && !call.flags.is_set("from-backup") {
        return Err(CliFailure::bad_arguments("--number needs --from-backup"));
    }
    let target = match (text_flag(call, "from-backup")?, text_flag(call, "from-snapshot")?) {
        (Some(_), Some(_)) => {
            return Err(CliFailure::bad_arguments(
                "pass --from-backup or --from-snapshot, not both",
            ));
        }
        (None, None) if revision == 0 && time.is_none() => {
            return Err(CliFailure::bad_arguments(
                "rollback needs --rev, --time, --from-backup or --from-snapshot",
            ));
        }
        (None, None) => {
            let (cluster, revision) = times::open(call, call.settings()?, revision, time)?;
            return Ok((cluster, call.settings()?.source_name(), revision));
        }
        (None, Some(file)) if !Path::new(file).is_dir() => {
            if let Some(time) = time {
                let revision = time.resolve_in_cluster(call, &cluster_client(call)?)?.report()?;
                return Err(CliFailure::bad_arguments(format!(
                    "a snapshot has no times; if it was saved from this cluster after that time, \
                     and the cluster was not restored since, pass --rev {revision}"
                )));
            }
            let snapshot = OfflineSource::Snapshot { path: file.into(), identity_file: None };
            let snapshot = snapshot.open(call.runtime()?, revision)?;
            check_snapshot(call, &snapshot, revision)?;
            return Ok((snapshot, file.to_owned(), revision));
        }
        (Some(target), None) | (None, Some(target)) => target,
    };
    let (client, revision) = open_backup(call, target, readable_key, revision, time)?;
    Ok((client, target.to_owned(), revision))
}

/// Opens the backup for `revision` or `time`, and checks that it belongs to this cluster's history.
fn open_backup(
    call: &CommandCall,
    target: &str,
    readable_key: &Bytes,
    revision: i64,
    time: Option<TimeFlag>,
) -> Result<(Client, i64), CliFailure> {
    if !BACKUP.is_enabled {
        return Err(BACKUP.missing_error());
    }
    let store = with_identities(call, store(call, target.as_bytes())?)?;
    let cluster = cluster_client(call)?;
    let member_times = call.request(cluster.revision_times())?;
    let last_backup = backup_name(call)?;
    let member_now = member_times.as_ref().map(|response| response.now_seconds);
    let selection = match time
        .map(|time| (time, time.resolve_in_backups(call, &store, last_backup, member_now)))
    {
        None => select_revision(call, &store, revision, last_backup)?,
        Some((_, Ok(selection))) => selection,
        // If the backups cannot map the time to a revision, query the members instead. Their result
        // is valid for the backup too, because the check below proves that both share one history.
        Some((time, Err(failure))) => {
            let can_query = member_now.is_some() && !call.flags.bool("other-history");
            let lookup = can_query.then(|| time.resolve_in_cluster(call, &cluster)).transpose()?;
            let revision =
                lookup.filter(|response| response.revision.is_ok()).ok_or(failure)?.report()?;
            select_revision(call, &store, revision, last_backup)?
        }
    };
    let point = selection.point();
    let revision = selection.revision;
    let is_of_earlier_history = selection.is_of_earlier_history;
    let selection = selection.backup;

    // Read any permitted key, to get the cluster ID from the response header.
    let key = if readable_key.is_empty() { Bytes::from_static(&[0]) } else { readable_key.clone() };
    let header = call.request(cluster.get(Get::new(key).count_only()))?.header.unwrap_or_default();
    let timeline: Timeline = member_times.unwrap_or_default().timeline.parse()?;
    let is_same_history = match timeline.compare(selection.timeline()).differs() {
        true => timeline.fork_point(selection.timeline()) >= Some(revision),
        // An equal timeline is not enough: a cluster whose disks were rolled back keeps its
        // timeline and its cluster ID. So also reject the backup if a later backup starts another
        // history.
        false => {
            !is_of_earlier_history && selection.cluster_id() == format!("{:x}", header.cluster_id)
        }
    };
    require_same_history(call, is_same_history, &format!("revision {revision} in these backups"))?;
    Ok((offline::open_backup(call.runtime()?, &store, point)?, revision))
}

/// Selects the backup that contains `revision`, among `last_backup` and its ancestors. Revision
/// 0 means the newest.
fn select_revision(
    call: &CommandCall,
    store: &BackupStore,
    revision: i64,
    last_backup: Option<BackupName>,
) -> Result<BackupSelection, CliFailure> {
    let point = match revision {
        0 => last_backup.map_or(RestorePoint::Newest, RestorePoint::Backup),
        _ => RestorePoint::Revision(revision, last_backup),
    };
    let selection = call.block_on(offline::select(store, point))?.map_err(|error| {
        let hint = "`etcdctl backup list` shows the saved revisions";
        CliFailure::new(ExitKind::Error, format!("{}\n{hint}", error.with_alternative_flags("--")))
    })?;
    selection.warnings.iter().for_each(|warning| eprintln!("Warning: {warning}"));
    Ok(selection)
}

/// Checks that `revision` of a snapshot belongs to this cluster's history. Revision 0 means the
/// snapshot's latest.
fn check_snapshot(call: &CommandCall, snapshot: &Client, revision: i64) -> Result<(), CliFailure> {
    let cluster = cluster_client(call)?;
    let saved = call.request(snapshot.revision_times())?.unwrap_or_default();
    let revision = if revision == 0 { saved.header.unwrap_or_default().revision } else { revision };
    let saved: Timeline = saved.timeline.parse()?;
    let cluster_timeline: Timeline =
        call.request(cluster.revision_times())?.unwrap_or_default().timeline.parse()?;
    let member_ids = |client: &Client| -> Result<BTreeSet<u64>, CliFailure> {
        let response = call.request(client.members(Consistency::Serializable))?;
        Ok(response.members.iter().map(|member| member.id).collect())
    };
    let is_same_history = match cluster_timeline.compare(&saved) {
        TimelineRelation::Same => true,
        // One of the timelines has no ID yet, and a snapshot has no cluster ID, so look for a
        // common member ID instead.
        TimelineRelation::Unknown => !member_ids(snapshot)?.is_disjoint(&member_ids(&cluster)?),
        _ => cluster_timeline.fork_point(&saved) >= Some(revision),
    };
    require_same_history(call, is_same_history, &format!("revision {revision} in this snapshot"))
}

fn require_same_history(
    call: &CommandCall,
    is_same_history: bool,
    source_label: &str,
) -> Result<(), CliFailure> {
    if is_same_history || call.flags.bool("other-history") {
        return Ok(());
    }
    let reason = "is from another cluster, or was discarded by a restore";
    Err(CliFailure::new(
        ExitKind::Error,
        format!("{source_label} {reason}; to use it anyway, pass --other-history"),
    ))
}

/// Returns the value of a string flag if it is set. An empty value is rejected, because it usually
/// comes from an unset shell variable.
pub(super) fn text_flag<'a>(
    call: &'a CommandCall,
    flag: &str,
) -> Result<Option<&'a str>, CliFailure> {
    match call.flags.is_set(flag).then(|| call.flags.string(flag)) {
        Some("") => {
            Err(CliFailure::bad_arguments(format!("empty string is passed to --{flag} option")))
        }
        value => Ok(value),
    }
}

pub(super) fn rollback_failure(error: RollbackError) -> CliFailure {
    match error {
        RollbackError::Read(error) => read_failure(error),
        RollbackError::Request(error) if error.reason() == Reason::NoSpace => {
            with_context("save a snapshot before you compact to free space", request_failure(error))
        }
        RollbackError::Request(error @ client::Error::Refused { code, .. })
            if !matches!(code, client::Code::Unavailable | client::Code::DeadlineExceeded) =>
        {
            request_failure(error)
        }
        RollbackError::Request(error) => with_context(
            "`etcdctl history` shows whether the last request was applied",
            request_failure(error),
        ),
        RollbackError::NotAtomic(_) => {
            CliFailure::new(ExitKind::Error, format!("{error}; lower --max-txn-ops to use several"))
        }
        RollbackError::OtherHistory(_) => CliFailure::new(
            ExitKind::Error,
            format!("{error}; to use it anyway, pass --other-history"),
        ),
        RollbackError::File(_) => CliFailure::new(ExitKind::Io, error.to_string()),
        error => error.into(),
    }
}

/// Returns a client that waits when it is rate limited, so that a rollback does not stop halfway.
pub(super) fn cluster_client(call: &CommandCall) -> Result<Client, CliFailure> {
    Ok(call.client()?.waiting_at_rate_limit())
}
