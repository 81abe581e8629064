//! The `history` command, which lists the past changes of a key or a prefix.

use bytes::Bytes;
use client::Client;
use go::format_size;
use proto::mvccpb::KeyValue;
use recovery::times::{AmbiguityCause, RevisionTimes, TimeMap};
use tools::inspect::{
    Cell, HistoryItem, KeyHistory, KeyScope, RevisionView, describe_object, escape,
};

use super::{if_inspect, int_flag, read};
use crate::call::CommandCall;
use crate::command::CliCommand;
use crate::commands::report::RowPrinter;
use crate::commands::times::{self, TimeFlag};
use crate::failure::CliFailure;
use crate::flags::{Flag, FlagType};

pub(crate) const COMMAND: CliCommand<CommandCall> = CliCommand::new(
    "history",
    "<key>",
    "Lists the changes of a key or a prefix, including deletions, oldest first.\n\n\
     Each line has the revision and the time of a change. The time is - if it is unknown, as it\n\
     always is with etcd. To undo a change, roll back to the revision before it.",
    if_inspect(history),
)
.examples(&["etcdctl history /app/color --values", "etcdctl history /app/ --prefix --from-time 1h"])
.flags(&FLAGS);

static FLAGS: [Flag; 6] = [
    Flag::new("from-rev", FlagType::Int, "first revision to list; 0 means the oldest one"),
    times::FROM_TIME,
    Flag::new("prefix", FlagType::Bool, "list the changes of all keys that start with <key>"),
    Flag::new("to-rev", FlagType::Int, "last revision to list; 0 means the current one"),
    times::TO_TIME,
    Flag::new("values", FlagType::Bool, "also print the values"),
];

const COLUMNS: [&str; 9] =
    ["revision", "time", "change", "key", "version", "bytes", "lease", "object", "value"];

/// Prints changes with their times.
struct HistoryPrinter {
    rows: RowPrinter<9>,
    /// Each member's mapping from revisions to wall-clock times. Empty for etcd, which records
    /// none.
    times: Vec<RevisionTimes>,
    shows_values: bool,
    is_empty: bool,
}

fn history(call: &CommandCall) -> Result<(), CliFailure> {
    let [key] = call.exact_arguments("history expects one argument <key>")?;
    let scope = if call.flags.bool("prefix") { KeyScope::Prefix } else { KeyScope::Exact };
    let from = int_flag(call, "from-rev", 0..=i64::MAX)?;
    let to = int_flag(call, "to-rev", 0..=i64::MAX)?;
    let from_time = TimeFlag::read(call, "from-")?;
    let to_time = TimeFlag::read(call, "to-")?;
    let key = Bytes::from(key.clone());
    let rows = RowPrinter::new(call, COLUMNS)?;
    let (client, to) = times::open(call, call.settings()?, to, to_time)?;
    let from = from_time.map_or(Ok(from), |time| first_revision_since(call, &client, time))?;
    let view = read(
        call,
        RevisionView::open_scoped(
            client.clone(),
            call.settings()?.source_name(),
            (scope, &key),
            to,
        ),
    )?;
    if from > view.revision() + 1 {
        let end = view.revision();
        return Err(CliFailure::bad_arguments(format!(
            "the start, revision {from}, is after the end, revision {end}"
        )));
    }
    // Collect the revision times of the endpoint first, and then those of the other members.
    let time_maps = call
        .request(client.revision_times())?
        .into_iter()
        .chain(times::fetch_all_time_maps(call, &client)?);
    let times = time_maps
        .map(|response| RevisionTimes::new(&TimeMap::decode(&response.time_map)))
        .collect();
    let mut printer =
        HistoryPrinter { rows, times, shows_values: call.flags.bool("values"), is_empty: true };
    let result =
        call.block_on(KeyHistory::new(&view, &key, from).list(|item| printer.show(item)))?;
    printer.rows.finish()?;
    if printer.is_empty && result.is_ok() {
        let hint = if scope == KeyScope::Exact { "; for a prefix, pass --prefix" } else { "" };
        eprintln!("No changes found up to revision {}{hint}", view.revision());
    }
    result
}

/// Returns the first revision that was written at or after `time`.
fn first_revision_since(
    call: &CommandCall,
    client: &Client,
    time: TimeFlag,
) -> Result<i64, CliFailure> {
    let lookup = time.resolve_in_cluster(call, client)?;
    if lookup.revision.as_ref().is_err_and(|error| error.cause == AmbiguityCause::BeforeStart) {
        eprintln!("--from-time is before the first recorded time, so all changes are listed");
        return Ok(0);
    }
    // `report` prints and returns the revision that was current at `time`.
    Ok(lookup.report()? + 1)
}

impl HistoryPrinter {
    fn show(&mut self, item: HistoryItem) -> Result<(), CliFailure> {
        match item {
            HistoryItem::Put(record) if record.version == 1 => {
                self.print_row("created", &record)?
            }
            HistoryItem::Put(record) => self.print_row("updated", &record)?,
            HistoryItem::Delete(record) => self.print_row("deleted", &record)?,
            HistoryItem::Compacted(revision) => eprintln!(
                "The history before revision {revision}{} is compacted; only the versions that \
                 were current then are left",
                self.format_time_of(revision).map(|time| format!(" ({time})")).unwrap_or_default()
            ),
            HistoryItem::UnconfirmedEnd(version) => {
                eprintln!(
                    "Warning: etcd {} cannot confirm that this list is complete",
                    escape(version.as_bytes())
                );
            }
            other => unreachable!("etcdctl must handle every history item, but got {other:?}"),
        }
        Ok(())
    }

    fn format_time_of(&self, revision: i64) -> Option<String> {
        self.times.iter().find_map(|times| times.second_of(revision)).map(times::format_time)
    }

    fn print_row(&mut self, change: &str, record: &KeyValue) -> Result<(), CliFailure> {
        self.is_empty = false;
        let KeyValue { key, value, mod_revision: revision, version, lease, .. } = record;
        let time = self.format_time_of(*revision);
        let object = describe_object(value);
        let exists = *version > 0;
        let lease = (*lease != 0).then(|| format!("{lease:016x}"));
        let shown_value = (exists && self.shows_values).then_some(&value[..]);

        let mut simple = format!(
            "{revision}  {}  {change}  {}",
            time.as_deref().unwrap_or("-"),
            self.rows.format_key(key)
        );
        simple.extend(object.iter().map(|object| format!("  ({})", escape(object.as_bytes()))));
        if exists {
            let lease = lease.as_ref().map(|id| format!(", lease {id}")).unwrap_or_default();
            simple += &format!("  [{}{lease}]", format_size(value.len() as u64));
        }
        let lines = shown_value.into_iter().flat_map(|value| self.rows.format_value(value));
        simple.extend(lines.map(|line| format!("\n    {line}")));

        let [time, lease, object] =
            [&time, &lease, &object].map(|text| text.as_deref().map_or(Cell::Absent, Cell::Text));
        let [version, bytes] = [version.unsigned_abs(), value.len() as u64]
            .map(|number| if exists { Cell::Number(number) } else { Cell::Absent });
        let revision = Cell::Number(revision.unsigned_abs());
        let value = shown_value.map_or(Cell::Absent, Cell::Bytes);
        self.rows.row(
            &simple,
            [
                revision,
                time,
                Cell::Text(change),
                Cell::Bytes(key),
                version,
                bytes,
                lease,
                object,
                value,
            ],
        )
    }
}
