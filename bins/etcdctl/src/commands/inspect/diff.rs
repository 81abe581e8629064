//! The `diff` command, which lists the keys that differ between two revisions, clusters or files.
//!
//! The global flags and `--from-*` select the old side, and `--to-*` selects the new side. Either
//! side can be an offline source.

use go::format_size;
use tools::inspect::{Cell, Diff, DiffOptions, KeyDiff, RevisionView, describe_object, escape};

use super::{int_flag, prefix, read, with_context};
use crate::call::CommandCall;
use crate::commands::report::RowPrinter;
use crate::commands::times::{self, TimeFlag};
use crate::failure::{CliFailure, ExitKind};
use crate::flags::{Flag, FlagType, ParsedArgs};
use crate::global::{self, GlobalSettings};
use crate::offline::OfflineSource;
use crate::password;

pub(crate) static FLAGS: [Flag; 16] = [
    Flag::new("exit-code", FlagType::Bool, "exit with 1 if there are differences"),
    Flag::new("from-rev", FlagType::Int, "revision of the old side; 0 means the current one"),
    times::FROM_TIME,
    Flag::new("ignore-leases", FlagType::Bool, "compare only keys and values"),
    Flag::new("to-cacert", FlagType::String, "like --cacert, for --to-endpoints"),
    Flag::new("to-cert", FlagType::String, "like --cert, for --to-endpoints"),
    Flag::new("to-data-dir", FlagType::String, "stopped member's directory of the new side"),
    Flag::new("to-endpoints", FlagType::String, "cluster of the new side; by default --endpoints"),
    Flag::new("to-key", FlagType::String, "like --key, for --to-endpoints"),
    Flag::new("to-password", FlagType::String, "like --password, for --to-endpoints"),
    Flag::new("to-rev", FlagType::Int, "revision of the new side; 0 means the current one"),
    Flag::new("to-snapshot", FlagType::String, "snapshot file of the new side"),
    times::TO_TIME,
    Flag::new("to-user", FlagType::String, "like --user, for --to-endpoints"),
    Flag::new("to-wal-dir", FlagType::String, "like --wal-dir, for --to-data-dir"),
    Flag::new("values", FlagType::Bool, "also print the old and the new value"),
];

/// The global flags that have a `--to-*` counterpart for the second cluster.
const CONNECTION_FLAGS: [&str; 6] = ["cacert", "cert", "endpoints", "key", "password", "user"];

const COLUMNS: [&str; 9] = [
    "change",
    "key",
    "object",
    "old_bytes",
    "new_bytes",
    "old_lease",
    "new_lease",
    "old_value",
    "new_value",
];

pub(crate) fn diff(call: &CommandCall) -> Result<(), CliFailure> {
    let prefix = prefix(call, "diff")?;
    let [from, to] = ["from-rev", "to-rev"].map(|flag| int_flag(call, flag, 0..=i64::MAX));
    let from = from?;
    let to = to?;
    let from_time = TimeFlag::read(call, "from-")?;
    let to_time = TimeFlag::read(call, "to-")?;
    let new_offline = OfflineSource::from_flags(&call.flags, "to-")?;
    let both_are_current = (from, to) == (0, 0) && from_time.or(to_time).is_none();
    if both_are_current && new_offline.is_none() && !call.flags.is_set("to-endpoints") {
        return Err(CliFailure::bad_arguments("diff needs --from-rev, --to-rev or --to-endpoints"));
    }
    let mut printer = RowPrinter::new(call, COLUMNS)?;
    let old_side = call.settings()?;
    let new_side = new_side(call, new_offline)?;
    let opened = times::open(call, &new_side, to, to_time);
    let (new_client, to) = opened.map_err(|failure| match call.flags.is_set("to-endpoints") {
        true => with_context("--to-endpoints", failure),
        false => failure,
    })?;
    // Opening an offline source copies its data, so use one client for both sides if possible. A
    // backup directory is opened once per side, because the two revisions may be in different
    // backups.
    let is_shared = *old_side == new_side
        && from_time.is_none()
        && old_side.offline.as_ref().map_or(Ok(None), OfflineSource::backups)?.is_none();
    let (old_client, from) = if is_shared {
        (new_client.clone(), from)
    } else {
        times::open(call, old_side, from, from_time)?
    };
    let from = read(call, RevisionView::open(old_client, old_side.source_name(), &prefix, from))?;
    let to = read(call, RevisionView::open(new_client, new_side.source_name(), &prefix, to))?;
    let mut options = DiffOptions::default();
    options.ignores_leases = call.flags.bool("ignore-leases");
    options.is_one_cluster = *old_side == new_side && new_side.offline.is_none();
    let mut changes = Diff::new(&from, &to, &prefix, options);
    let mut has_differences = false;
    while let Some(change) = read(call, changes.next())? {
        has_differences = true;
        print_change(call, &mut printer, &change)?;
    }
    printer.finish()?;
    if has_differences && call.flags.bool("exit-code") {
        Err(CliFailure::silent(ExitKind::Error))
    } else {
        Ok(())
    }
}

/// Returns the settings for the new side of the diff. A second cluster never receives the
/// credentials of the first.
fn new_side(
    call: &CommandCall,
    offline: Option<OfflineSource>,
) -> Result<GlobalSettings, CliFailure> {
    let is_other_cluster = call.flags.is_set("to-endpoints");
    let mut flags = ParsedArgs::new(&global::FLAGS);
    for name in CONNECTION_FLAGS {
        let to_flag = format!("to-{name}");
        if call.flags.is_set(&to_flag) {
            if !is_other_cluster {
                return Err(CliFailure::bad_arguments(format!("--{to_flag} needs --to-endpoints")));
            }
            flags
                .assign(name, call.flags.string(&to_flag))
                .map_err(|error| CliFailure::bad_arguments(error.to_string()))?;
        }
    }
    let old_side = call.settings()?.clone();
    if offline.is_some() {
        return Ok(GlobalSettings { offline, ..old_side });
    }
    if !is_other_cluster {
        return Ok(old_side);
    }
    let GlobalSettings { endpoints, tls, credentials, .. } =
        GlobalSettings::read(&flags, [], password::prompt_existing)
            .map_err(|failure| with_context("--to-endpoints", failure))?;
    Ok(GlobalSettings { offline: None, endpoints, tls, credentials, ..old_side })
}

/// Prints one changed key with its old and its new record.
fn print_change(
    call: &CommandCall,
    printer: &mut RowPrinter<9>,
    change: &KeyDiff,
) -> Result<(), CliFailure> {
    let key = &change.key[..];
    let sides = [change.old.as_ref(), change.new.as_ref()];
    let (sign, change) = match sides {
        [None, _] => ('+', "added"),
        [_, None] => ('-', "removed"),
        _ => ('~', "changed"),
    };
    let object = sides.iter().rev().flatten().find_map(|side| describe_object(&side.value));
    let values = sides.map(|side| side.filter(|_| call.flags.bool("values")));
    let leases = sides
        .map(|side| side.filter(|side| side.lease != 0).map(|side| format!("{:016x}", side.lease)));
    let summaries = sides.iter().zip(&leases).filter_map(|(side, lease)| {
        let lease = lease.as_ref().map(|lease| format!(", lease {lease}")).unwrap_or_default();
        side.map(|side| format_size(side.value.len() as u64) + &lease)
    });
    let mut simple = format!("{sign} {}", printer.format_key(key));
    simple.extend(object.iter().map(|object| format!("  ({})", escape(object.as_bytes()))));
    simple += &format!("  [{}]", summaries.collect::<Vec<_>>().join(" -> "));
    for (sign, side) in ['-', '+'].into_iter().zip(values) {
        let lines = side.map(|side| printer.format_value(&side.value)).unwrap_or_default();
        simple.extend(lines.iter().map(|line| format!("\n    {sign} {line}")));
    }
    let [old_bytes, new_bytes] =
        sides.map(|side| side.map_or(Cell::Absent, |side| Cell::Number(side.value.len() as u64)));
    let [object, old_lease, new_lease] = [&object, &leases[0], &leases[1]]
        .map(|text| text.as_deref().map_or(Cell::Absent, Cell::Text));
    let [old, new] = values.map(|side| side.map_or(Cell::Absent, |side| Cell::Bytes(&side.value)));
    let change = Cell::Text(change);
    let key = Cell::Bytes(key);
    printer
        .row(&simple, [change, key, object, old_bytes, new_bytes, old_lease, new_lease, old, new])
}
