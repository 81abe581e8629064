//! The `compaction`, `get`, `put` and `del` commands. `txn` reuses the parsers of the last three.

use std::io::Read;
use std::thread;
use std::time::Duration;

use client::{Compaction, Delete, Get, Keys, Order, Put, SortBy};
use go::{NumberBase, parse_int, quote};

use crate::call::CommandCall;
use crate::commands::text;
use crate::commands::times::{self, TimeFlag};
use crate::failure::{CliFailure, ExitKind, write_stdout};
use crate::flags::{Flag, FlagType, ParsedArgs};
use crate::print::{OutputFormat, Printable, RangeOutput};

pub(crate) static COMPACTION_FLAGS: [Flag; 1] = [Flag::new(
    "physical",
    FlagType::Bool,
    "wait until the old revisions are deleted from storage",
)];

/// The flags of `get`. Inside a transaction, `get` accepts all but the last one, `--time`.
pub(crate) static GET_FLAGS: [Flag; 16] = [
    Flag::new(
        "consistency",
        FlagType::String,
        "l (linearizable) or s (serializable, may be stale)",
    )
    .default("l"),
    Flag::new(
        "count-only",
        FlagType::Bool,
        "print only the key count (requires --write-out=fields)",
    ),
    Flag::new("from-key", FlagType::Bool, "read <key> and all keys after it, in byte order"),
    Flag::new("keys-only", FlagType::Bool, "print only the keys"),
    Flag::new("limit", FlagType::Int, "maximum number of keys to print; 0 means no limit"),
    Flag::new("max-create-rev", FlagType::Int, "skip keys that were created after this revision"),
    Flag::new(
        "max-mod-rev",
        FlagType::Int,
        "skip keys that were last modified after this revision",
    ),
    Flag::new("min-create-rev", FlagType::Int, "skip keys that were created before this revision"),
    Flag::new(
        "min-mod-rev",
        FlagType::Int,
        "skip keys that were last modified before this revision",
    ),
    Flag::new("order", FlagType::String, "sort order: ASCEND (default) or DESCEND"),
    Flag::new("prefix", FlagType::Bool, "read all keys that start with <key>"),
    Flag::new(
        "print-value-only",
        FlagType::Bool,
        "print only values (requires --write-out=simple)",
    ),
    Flag::new("rev", FlagType::Int, "revision to read; 0 means the current one"),
    Flag::new(
        "sort-by",
        FlagType::String,
        "sort by CREATE, KEY (default), MODIFY, VALUE or VERSION",
    ),
    Flag::new("stream", FlagType::Bool, "receive the keys in chunks instead of one response"),
    times::TIME,
];

pub(crate) static PUT_FLAGS: [Flag; 4] = [
    Flag::new("ignore-lease", FlagType::Bool, "keep the current lease of the key"),
    Flag::new("ignore-value", FlagType::Bool, "keep the current value of the key"),
    Flag::new("lease", FlagType::String, "hexadecimal ID of the lease to attach; 0 means none")
        .default("0"),
    Flag::new("prev-kv", FlagType::Bool, "also print the previous key-value pair"),
];

pub(crate) static DEL_FLAGS: [Flag; 4] = [
    Flag::new("from-key", FlagType::Bool, "delete <key> and all keys after it, in byte order"),
    Flag::new("prefix", FlagType::Bool, "delete all keys that start with <key>"),
    Flag::new("prev-kv", FlagType::Bool, "also print the deleted key-value pairs"),
    Flag::new(
        "range",
        FlagType::Bool,
        "skip the warning and the delay of 2s before deleting a range",
    ),
];

/// How long `del` waits before it deletes a range, so that the user can cancel the command.
const CANCEL_DELAY: Duration = Duration::from_secs(2);

pub(crate) fn get(call: &CommandCall) -> Result<(), CliFailure> {
    let flags = &call.flags;
    let get = parse_get(flags)?;
    let time = TimeFlag::read(call, "")?;
    let format = call.settings()?.format;
    if flags.bool("count-only") && format != OutputFormat::Fields {
        return Err(CliFailure::bad_arguments("--count-only is only for `--write-out=fields`"));
    }
    if flags.bool("print-value-only") && format != OutputFormat::Simple {
        return Err(CliFailure::bad_arguments("print-value-only is only for `--write-out=simple`"));
    }
    let (client, revision) = times::open(call, call.settings()?, flags.int("rev").max(0), time)?;
    let get = get.revision(revision);
    let response = if flags.bool("stream") {
        call.request(async { client.get_stream(get).await?.collect().await })?
    } else {
        call.request(client.get(get))?
    };
    let output =
        if flags.bool("print-value-only") { RangeOutput::Values } else { RangeOutput::Pairs };
    call.show(Printable::Get(&response, output))
}

pub(crate) fn put(call: &CommandCall) -> Result<(), CliFailure> {
    let mut input = Vec::new();
    if call.arguments().len() == 1 && !call.flags.bool("ignore-value") {
        std::io::stdin()
            .read_to_end(&mut input)
            .map_err(|error| CliFailure::new(ExitKind::Io, error.to_string()))?;
    }
    let put = parse_put(&call.flags, &input)?;
    let response = call.request(call.client()?.put(put))?;
    call.show(Printable::Put(&response))
}

pub(crate) fn del(call: &CommandCall) -> Result<(), CliFailure> {
    let delete = parse_delete(&call.flags, warn_and_pause)?;
    let response = call.request(call.client()?.delete(delete))?;
    call.show(Printable::Delete(&response))
}

pub(crate) fn compaction(call: &CommandCall) -> Result<(), CliFailure> {
    let [revision] = call.exact_arguments("compaction command needs 1 argument")?;
    let revision = parse_int(&text(revision), NumberBase::Ten)
        .map_err(|error| CliFailure::new(ExitKind::Error, error.to_string()))?;
    let compaction = match call.flags.bool("physical") {
        true => Compaction::Physical,
        false => Compaction::Logical,
    };
    call.request(call.client()?.compact(revision, compaction))?;
    write_stdout(format!("compacted revision {revision}\n").as_bytes())
}

/// Builds a range request from the flags and arguments of `get`.
pub(crate) fn parse_get(flags: &ParsedArgs) -> Result<Get, CliFailure> {
    let Some(key) = flags.arguments.first() else {
        return Err(CliFailure::bad_arguments(
            "get command needs one argument as key and an optional argument as range_end",
        ));
    };
    if flags.bool("prefix") && flags.bool("from-key") {
        return Err(conflicting_flags("--prefix", "--from-key"));
    }
    if flags.bool("keys-only") && flags.bool("count-only") {
        return Err(conflicting_flags("--keys-only", "--count-only"));
    }
    let mut get = Get::new(parse_keys(flags, key)?);
    match flags.string("consistency") {
        "l" => {}
        "s" => get = get.serializable(),
        other => {
            let message = format!("unknown consistency flag {}", quote(other.as_bytes()));
            return Err(CliFailure::bad_feature(message));
        }
    }
    get = match parse_sort(flags)? {
        // Members reject a streamed range request that specifies a sort order.
        (by, None) if flags.bool("stream") => get.sorted_by(by),
        (by, order) => get.sorted(by, order.unwrap_or(Order::Ascending)),
    };
    if flags.bool("keys-only") {
        get = get.keys_only();
    }
    if flags.bool("count-only") {
        get = get.count_only();
    }
    let bounds = |field: &str| {
        let name = field.to_ascii_lowercase();
        let min = flags.int(&format!("min-{name}-rev"));
        let max = flags.int(&format!("max-{name}-rev"));
        if max > 0 && min > max {
            let message = format!("getMin{field}Rev(={min}) > getMax{field}Rev(={max})");
            return Err(CliFailure::bad_feature(message));
        }
        Ok((min, max))
    };
    let (mod_min, mod_max) = bounds("Mod")?;
    let (create_min, create_max) = bounds("Create")?;
    Ok(get
        .limit(flags.int("limit"))
        // Negative revisions are ignored, as in etcd's `etcdctl`.
        .revision(flags.int("rev").max(0))
        .mod_revision_min(mod_min.max(0))
        .mod_revision_max(mod_max.max(0))
        .create_revision_min(create_min.max(0))
        .create_revision_max(create_max.max(0)))
}

/// Builds a put request from the flags and arguments of `put`. `input` is the value if the
/// arguments contain none.
pub(crate) fn parse_put(flags: &ParsedArgs, input: &[u8]) -> Result<Put, CliFailure> {
    let missing_argument = || {
        CliFailure::bad_arguments(
            "put command needs 1 argument and input from stdin or 2 arguments",
        )
    };
    let key = flags.arguments.first().ok_or_else(missing_argument)?;
    let mut put = if flags.bool("ignore-value") {
        if flags.arguments.len() > 1 {
            let message = "put command needs only 1 argument when 'ignore-value' is set";
            return Err(CliFailure::bad_arguments(message));
        }
        Put::touch(key.clone())
    } else {
        let value = match flags.arguments.get(1) {
            Some(value) => value,
            None if input.is_empty() => return Err(missing_argument()),
            None => input,
        };
        Put::new(key.clone(), value.to_vec())
    };
    let lease = parse_int(flags.string("lease"), NumberBase::Sixteen).map_err(|error| {
        CliFailure::bad_arguments(format!("bad lease ID ({error}), expecting ID in Hex"))
    })?;
    if lease != 0 {
        put = put.lease(lease);
    }
    if flags.bool("ignore-lease") {
        put = put.same_lease();
    }
    if flags.bool("prev-kv") {
        put = put.with_previous();
    }
    Ok(put)
}

/// Builds a delete request from the flags and arguments of `del`. If there is a range end but no
/// `--range` flag, calls `warn` with both ends.
pub(crate) fn parse_delete(flags: &ParsedArgs, warn: RangeWarning) -> Result<Delete, CliFailure> {
    let ([key] | [key, _]) = &flags.arguments[..] else {
        return Err(CliFailure::bad_arguments(
            "del command needs one argument as key and an optional argument as range_end",
        ));
    };
    if flags.bool("prefix") && flags.bool("from-key") {
        return Err(conflicting_flags("--prefix", "--from-key"));
    }
    let keys = parse_keys(flags, key)?;
    if let Some(end) = flags.arguments.get(1)
        && !flags.bool("range")
    {
        warn(key, end);
    }
    let delete = Delete::new(keys);
    Ok(if flags.bool("prev-kv") { delete.with_previous() } else { delete })
}

/// A function that warns before the keys between two ends are deleted.
pub(crate) type RangeWarning = fn(&[u8], &[u8]);

/// Prints etcd's warning about deleting a range, and sleeps for [`CANCEL_DELAY`].
pub(crate) fn warn_and_pause(key: &[u8], end: &[u8]) {
    eprintln!(
        "Warning: Keys between {} and {} will be deleted. Please interrupt the command within \
         next {} seconds to cancel. You can provide `--range` flag to avoid the delay.",
        quote(key),
        quote(end),
        CANCEL_DELAY.as_secs()
    );
    thread::sleep(CANCEL_DELAY);
}

fn parse_keys(flags: &ParsedArgs, key: &[u8]) -> Result<Keys, CliFailure> {
    let key = key.to_vec();
    let end = flags.arguments.get(1);
    let is_open_ended = flags.bool("prefix") || flags.bool("from-key");
    match end {
        Some(_) if is_open_ended => Err(CliFailure::bad_arguments(
            "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
        )),
        Some(end) => Ok(Keys::range(key, end.clone())),
        None if flags.bool("prefix") => Ok(Keys::prefix(key)),
        None if flags.bool("from-key") => Ok(Keys::from_key(key)),
        None => Ok(Keys::one(key)),
    }
}

fn conflicting_flags(a: &str, b: &str) -> CliFailure {
    let message = format!("`{a}` and `{b}` cannot be set at the same time, choose one");
    CliFailure::bad_arguments(message)
}

/// Returns the field to sort by, and the sort order if `--order` is set.
fn parse_sort(flags: &ParsedArgs) -> Result<(SortBy, Option<Order>), CliFailure> {
    let by = flags.string("sort-by");
    let order = flags.string("order");
    let sort_order = match &*order.to_ascii_uppercase() {
        "" => None,
        "ASCEND" => Some(Order::Ascending),
        "DESCEND" => Some(Order::Descending),
        _ => return Err(CliFailure::bad_feature(format!("bad sort order {order}"))),
    };
    let sort_by = match &*by.to_ascii_uppercase() {
        "CREATE" => SortBy::Create,
        "KEY" | "" => SortBy::Key,
        "MODIFY" => SortBy::Mod,
        "VALUE" => SortBy::Value,
        "VERSION" => SortBy::Version,
        _ => return Err(CliFailure::bad_feature(format!("bad sort target {by}"))),
    };
    Ok((sort_by, sort_order))
}
