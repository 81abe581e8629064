//! `compaction`, `get`, `put` and `del`. The last three are also the operations of a transaction.

use std::io::Read;
use std::thread;
use std::time::Duration;

use client::{Compaction, Delete, Get, Keys, Order, Put, SortBy};
use go::{Base, parse_int, quote};

use crate::call::Call;
use crate::commands::text;
use crate::commands::times::{self, TimeFlag};
use crate::failure::{Exit, Failure, write_out};
use crate::flags::{Flag, FlagType, Parsed};
use crate::print::{Answer, Format, Show};

pub(crate) static COMPACTION_FLAGS: [Flag; 1] = [Flag::new(
    "physical",
    FlagType::Bool,
    "wait until the old revisions are deleted from storage",
)];

/// The operation in a transaction has all but the last one.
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

pub(crate) fn get(call: &Call) -> Result<(), Failure> {
    let flags = &call.flags;
    let (get, time) = (get_of(flags)?, TimeFlag::read(call, "")?);
    let format = call.settings()?.format;
    if flags.bool("count-only") && format != Format::Fields {
        return Err(Failure::arguments("--count-only is only for `--write-out=fields`"));
    }
    if flags.bool("print-value-only") && format != Format::Simple {
        return Err(Failure::arguments("print-value-only is only for `--write-out=simple`"));
    }
    let (client, revision) = times::open(call, call.settings()?, flags.int("rev").max(0), time)?;
    let get = get.revision(revision);
    let response = if flags.bool("stream") {
        call.answer(async { client.get_stream(get).await?.collect().await })?
    } else {
        call.answer(client.get(get))?
    };
    let show = if flags.bool("print-value-only") { Show::Values } else { Show::Pairs };
    call.show(Answer::Get(&response, show))
}

pub(crate) fn put(call: &Call) -> Result<(), Failure> {
    let mut input = Vec::new();
    if call.arguments().len() == 1 && !call.flags.bool("ignore-value") {
        std::io::stdin()
            .read_to_end(&mut input)
            .map_err(|error| Failure::new(Exit::Io, error.to_string()))?;
    }
    let put = put_of(&call.flags, &input)?;
    let response = call.answer(call.client()?.put(put))?;
    call.show(Answer::Put(&response))
}

pub(crate) fn del(call: &Call) -> Result<(), Failure> {
    let delete = delete_of(&call.flags)?;
    let response = call.answer(call.client()?.delete(delete))?;
    call.show(Answer::Delete(&response))
}

pub(crate) fn compaction(call: &Call) -> Result<(), Failure> {
    let [revision] = call.exactly("compaction command needs 1 argument")?;
    let revision = parse_int(&text(revision), Base::Ten)
        .map_err(|error| Failure::new(Exit::Error, error.to_string()))?;
    let compaction = match call.flags.bool("physical") {
        true => Compaction::Physical,
        false => Compaction::Logical,
    };
    call.answer(call.client()?.compact(revision, compaction))?;
    write_out(format!("compacted revision {revision}\n").as_bytes())
}

/// The read that the flags and arguments of `get` describe.
pub(crate) fn get_of(flags: &Parsed) -> Result<Get, Failure> {
    let Some(key) = flags.arguments.first() else {
        return Err(Failure::arguments(
            "get command needs one argument as key and an optional argument as range_end",
        ));
    };
    if flags.bool("prefix") && flags.bool("from-key") {
        return Err(both("--prefix", "--from-key"));
    }
    if flags.bool("keys-only") && flags.bool("count-only") {
        return Err(both("--keys-only", "--count-only"));
    }
    let mut get = Get::new(keys_of(flags, key)?);
    match flags.string("consistency") {
        "l" => {}
        "s" => get = get.serializable(),
        other => {
            let message = format!("unknown consistency flag {}", quote(other.as_bytes()));
            return Err(Failure::feature(message));
        }
    }
    get = match sorting(flags)? {
        // Members refuse to stream a range that names an order.
        (by, None) if flags.bool("stream") => get.sorted_by(by),
        (by, order) => get.sorted(by, order.unwrap_or(Order::Ascending)),
    };
    if flags.bool("keys-only") {
        get = get.keys_only();
    }
    if flags.bool("count-only") {
        get = get.count_only();
    }
    let bounds = |what: &str| {
        let name = what.to_ascii_lowercase();
        let (min, max) =
            (flags.int(&format!("min-{name}-rev")), flags.int(&format!("max-{name}-rev")));
        if max > 0 && min > max {
            let message = format!("getMin{what}Rev(={min}) > getMax{what}Rev(={max})");
            return Err(Failure::feature(message));
        }
        Ok((min, max))
    };
    let (mod_min, mod_max) = bounds("Mod")?;
    let (create_min, create_max) = bounds("Create")?;
    Ok(get
        .limit(flags.int("limit"))
        // Like etcd's `etcdctl`, this ignores negative revisions.
        .revision(flags.int("rev").max(0))
        .mod_revision_min(mod_min.max(0))
        .mod_revision_max(mod_max.max(0))
        .create_revision_min(create_min.max(0))
        .create_revision_max(create_max.max(0)))
}

/// The write that the flags and arguments of `put` describe. `input` is the value if the arguments
/// contain none.
pub(crate) fn put_of(flags: &Parsed, input: &[u8]) -> Result<Put, Failure> {
    let needed =
        || Failure::arguments("put command needs 1 argument and input from stdin or 2 arguments");
    let key = flags.arguments.first().ok_or_else(needed)?;
    let mut put = if flags.bool("ignore-value") {
        if flags.arguments.len() > 1 {
            let message = "put command needs only 1 argument when 'ignore-value' is set";
            return Err(Failure::arguments(message));
        }
        Put::touch(key.clone())
    } else {
        let value = match flags.arguments.get(1) {
            Some(value) => value,
            None if input.is_empty() => return Err(needed()),
            None => input,
        };
        Put::new(key.clone(), value.to_vec())
    };
    let lease = parse_int(flags.string("lease"), Base::Sixteen).map_err(|error| {
        Failure::arguments(format!("bad lease ID ({error}), expecting ID in Hex"))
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

/// The deletion that the flags and arguments of `del` describe. Prints a warning and waits for
/// [`CANCEL_DELAY`] if they name a range and `--range` is not set.
pub(crate) fn delete_of(flags: &Parsed) -> Result<Delete, Failure> {
    let ([key] | [key, _]) = &flags.arguments[..] else {
        return Err(Failure::arguments(
            "del command needs one argument as key and an optional argument as range_end",
        ));
    };
    if flags.bool("prefix") && flags.bool("from-key") {
        return Err(both("--prefix", "--from-key"));
    }
    let keys = keys_of(flags, key)?;
    if let Some(end) = flags.arguments.get(1)
        && !flags.bool("range")
    {
        eprintln!(
            "Warning: Keys between {} and {} will be deleted. Please interrupt the command within \
             next {} seconds to cancel. You can provide `--range` flag to avoid the delay.",
            quote(key),
            quote(end),
            CANCEL_DELAY.as_secs()
        );
        thread::sleep(CANCEL_DELAY);
    }
    let delete = Delete::new(keys);
    Ok(if flags.bool("prev-kv") { delete.with_previous() } else { delete })
}

fn keys_of(flags: &Parsed, key: &[u8]) -> Result<Keys, Failure> {
    let key = key.to_vec();
    let end = flags.arguments.get(1);
    let open = flags.bool("prefix") || flags.bool("from-key");
    match end {
        Some(_) if open => Err(Failure::arguments(
            "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
        )),
        Some(end) => Ok(Keys::range(key, end.clone())),
        None if flags.bool("prefix") => Ok(Keys::prefix(key)),
        None if flags.bool("from-key") => Ok(Keys::from_key(key)),
        None => Ok(Keys::one(key)),
    }
}

fn both(a: &str, b: &str) -> Failure {
    let message = format!("`{a}` and `{b}` cannot be set at the same time, choose one");
    Failure::arguments(message)
}

/// The field by which the results are sorted, and the order if `--order` names one.
fn sorting(flags: &Parsed) -> Result<(SortBy, Option<Order>), Failure> {
    let (by, order) = (flags.string("sort-by"), flags.string("order"));
    let order_read = match &*order.to_ascii_uppercase() {
        "" => None,
        "ASCEND" => Some(Order::Ascending),
        "DESCEND" => Some(Order::Descending),
        _ => return Err(Failure::feature(format!("bad sort order {order}"))),
    };
    let by_read = match &*by.to_ascii_uppercase() {
        "CREATE" => SortBy::Create,
        "KEY" | "" => SortBy::Key,
        "MODIFY" => SortBy::Mod,
        "VALUE" => SortBy::Value,
        "VERSION" => SortBy::Version,
        _ => return Err(Failure::feature(format!("bad sort target {by}"))),
    };
    Ok((by_read, order_read))
}
