//! Turns the arguments of `rollback` into a plan.

use std::path::Path;

use backup::RestorePoint;
use bytes::Bytes;
use client::{Client, Get, Reason};
use tools::inspect::rollback::{Plan, PlanOptions};
use tools::inspect::{KeyScope, ReadError, View};

use super::{failure_of, text_flag};
use crate::call::Call;
use crate::commands::backup::{store, with_identities};
use crate::commands::inspect::{explained, number, read, unread};
use crate::failure::{Exit, Failure};
use crate::features::BACKUP;
use crate::offline::{self, Offline};
use crate::times::{self, TimeFlag};

/// The flags that select what a new plan contains.
const SELECTION: [&str; 8] = [
    "all",
    "deleted-only",
    "exact",
    "from-backup",
    "from-snapshot",
    "include-leased",
    "rev",
    "time",
];

pub(super) fn plan(call: &Call) -> Result<Plan, Failure> {
    if let Some(file) = text_flag(call, "resume")? {
        return load(call, file, "resume", &["undo", "plan-file"]);
    }
    if let Some(file) = text_flag(call, "undo")? {
        return call
            .wait(load(call, file, "undo", &[])?.undo(&call.client()?))?
            .map_err(failure_of);
    }
    let prefixes = prefixes(call)?;
    let scope = if call.flags.bool("exact") { KeyScope::Exact } else { KeyScope::Prefix };
    let (source, name, revision) = source(call, &prefixes[0])?;
    let opening = View::open_scoped(source, name.clone(), (scope, &prefixes[0]), revision);
    let earlier = call.wait(opening)?.map_err(|error| match &error {
        ReadError::Range { source, .. } if source.reason() == Reason::Compacted => Failure::new(
            Exit::Error,
            format!("{error}; pass --from-backup, or an older --from-snapshot"),
        ),
        _ => unread(error),
    })?;
    let cluster = call.settings()?.source_name();
    let current = read(call, View::open_scoped(call.client()?, cluster, (scope, &prefixes[0]), 0))?;
    eprintln!(
        "Planning a rollback from revision {} to revision {} of {name}",
        current.revision(),
        earlier.revision()
    );
    let mut options = PlanOptions::default();
    options.restores_only_deleted = call.flags.bool("deleted-only");
    options.includes_leased = call.flags.bool("include-leased");
    let planned = call.wait(Plan::between(&earlier, &current, &prefixes, options))?;
    planned.map_err(|error| explained("no key was changed", failure_of(error)))
}

fn load(call: &Call, file: &str, flag: &str, excluded: &[&str]) -> Result<Plan, Failure> {
    let other = SELECTION.iter().chain(excluded).find(|other| call.flags.given(other));
    let other = other.map(|other| format!("--{other}"));
    if let Some(other) = other.or_else(|| call.arguments().first().map(|_| "a prefix".to_owned())) {
        return Err(Failure::arguments(format!("--{flag} does not go with {other}")));
    }
    let loaded = call.wait(Plan::load(Path::new(file), &call.client()?))?;
    loaded.map_err(|error| explained(&format!("{file:?}"), failure_of(error)))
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
            // A snapshot has no times, but the cluster keeps them after a compaction.
            let (_, revision) = times::open(call, call.settings()?, revision, time)?;
            let snapshot = Offline::Snapshot { path: file.into(), identity_file: None };
            return Ok((snapshot.open(call.runtime()?, revision)?, file.to_owned(), revision));
        }
        (Some(target), None) | (None, Some(target)) => target,
    };
    if !BACKUP.is_on {
        return Err(BACKUP.missing());
    }
    let store = with_identities(call, store(call, target.as_bytes())?)?;
    let newest = call.wait(backup::select(&store, RestorePoint::Newest))??;
    let key = if readable_key.is_empty() { Bytes::from_static(&[0]) } else { readable_key.clone() };
    let header = call.answer(call.client()?.get(Get::new(key).count_only()))?.header;
    let cluster_id = format!("{:x}", header.unwrap_or_default().cluster_id);
    if newest.cluster_id() != cluster_id {
        eprintln!(
            "Warning: the backups are of cluster {:?}, and this is cluster {cluster_id:?}",
            newest.cluster_id()
        );
    }
    let revision = time.map_or(Ok(revision), |time| time.in_backups(call, &store)?.report())?;
    if revision > newest.revision {
        return Err(Failure::new(
            Exit::Error,
            format!("the backups end at revision {}, before revision {revision}", newest.revision),
        ));
    }
    Ok((offline::open_backup(call.runtime()?, &store, revision)?, target.to_owned(), revision))
}
