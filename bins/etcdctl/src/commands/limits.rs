//! The `quota` and `limit` commands, which manage prefix quotas and per-user limits. etcd's
//! `etcdctl` does not have them.

use bytes::Bytes;
use go::{format_size, parse_size, quote};
use prost::Message;
use proto::limits::{LimitChange, LimitList, NAME_BYTES_MAX, PrefixQuota, UserLimit};
use tools::inspect::Cell;

use super::report::RowPrinter;
use crate::call::CommandCall;
use crate::failure::{CliFailure, write_stdout};
use crate::flags::{Flag, FlagType};
use crate::print::OutputFormat;

type Command = crate::command::CliCommand<CommandCall>;

pub(crate) static QUOTA_COMMANDS: [Command; 3] = [
    Command::new("delete", "<prefix>", "Deletes a quota. The keys stay.", delete_quota)
        .examples(&["etcdctl quota delete /team-a/"]),
    Command::new("list", "", "Lists the quotas with their exact usage.", list_quotas)
        .examples(&["etcdctl quota list -w table"]),
    Command::new(
        "set",
        "<prefix>",
        "Sets the quota of all keys that begin with a prefix.\n\n\
         A limit that you omit keeps its value. The bytes are those of the present keys and their\n\
         values, without history.",
        set_quota,
    )
    .examples(&["etcdctl quota set /team-a/ --bytes 10MiB --keys 5000"])
    .flags(&QUOTA_FLAGS),
];

pub(crate) static LIMIT_COMMANDS: [Command; 3] = [
    Command::new(
        "delete",
        "<user>",
        "Deletes a user's rate limit and watcher limit.",
        delete_limit,
    )
    .examples(&["etcdctl limit delete shop"]),
    Command::new("list", "", "Lists the per-user limits.", list_limits)
        .examples(&["etcdctl limit list -w table"]),
    Command::new(
        "set",
        "<user>",
        "Sets a user's rate limit and watcher limit.\n\n\
         A limit that you omit keeps its value. Each member counts the requests and watchers that\n\
         it serves.",
        set_limit,
    )
    .examples(&["etcdctl limit set shop --requests-per-second 100 --watchers 50"])
    .flags(&LIMIT_FLAGS),
];

static QUOTA_FLAGS: [Flag; 3] = [
    Flag::new("bytes", FlagType::String, "maximum bytes of keys and values, such as 10MiB or 2GB"),
    Flag::new("keys", FlagType::Int, "maximum number of keys"),
    REPLACE,
];

const REPLACE: Flag = Flag::new("replace", FlagType::Bool, "remove the limit that is omitted");

static LIMIT_FLAGS: [Flag; 3] = [
    REPLACE,
    Flag::new("requests-per-second", FlagType::Int, "rate limit on each member"),
    Flag::new("watchers", FlagType::Int, "maximum watchers on each member"),
];

fn set_quota(call: &CommandCall) -> Result<(), CliFailure> {
    let prefix = prefix(call, "set")?;
    let bytes = size_flag(call, "bytes")?;
    let keys = count_flag(call, "keys", 0)?;
    if bytes.or(keys).is_none() {
        return Err(CliFailure::bad_arguments("quota set needs --bytes or --keys"));
    }
    let quotas = limits_to_keep(call, [bytes, keys])?.quotas;
    let kept = quotas.into_iter().find(|quota| quota.prefix == prefix).unwrap_or_default();
    let bytes = bytes.or(kept.bytes_max);
    let keys = keys.or(kept.keys_max);
    let mut list =
        send_change(call, &LimitChange::SetQuota(PrefixQuota::new(prefix.clone(), bytes, keys)))?;
    list.quotas.retain(|quota| quota.prefix == prefix);
    show_quotas(call, list)
}

fn list_quotas(call: &CommandCall) -> Result<(), CliFailure> {
    call.exact_arguments::<0>("quota list accepts no arguments")?;
    show_quotas(call, call.request(call.client()?.limits())?)
}

fn delete_quota(call: &CommandCall) -> Result<(), CliFailure> {
    let prefix = prefix(call, "delete")?;
    send_change(call, &LimitChange::DeleteQuota(prefix.clone()))?;
    show_deleted(call, "Quota", "prefix", &prefix)
}

fn set_limit(call: &CommandCall) -> Result<(), CliFailure> {
    let user = user(call, "set")?;
    let rate = count_flag(call, "requests-per-second", 1)?;
    let watchers = count_flag(call, "watchers", 0)?;
    if rate.or(watchers).is_none() {
        return Err(CliFailure::bad_arguments(
            "limit set needs --requests-per-second or --watchers",
        ));
    }
    let limits = limits_to_keep(call, [rate, watchers])?.users;
    let kept = limits.into_iter().find(|limit| limit.user == user).unwrap_or_default();
    let rate = rate.or(kept.requests_per_second);
    let watchers = watchers.or(kept.watchers_max);
    let mut list =
        send_change(call, &LimitChange::SetUserLimit(UserLimit::new(user, rate, watchers)))?;
    list.users.retain(|limit| limit.user == user);
    show_limits(call, list)
}

fn list_limits(call: &CommandCall) -> Result<(), CliFailure> {
    call.exact_arguments::<0>("limit list accepts no arguments")?;
    show_limits(call, call.request(call.client()?.limits())?)
}

fn delete_limit(call: &CommandCall) -> Result<(), CliFailure> {
    let user = user(call, "delete")?;
    send_change(call, &LimitChange::DeleteUserLimit(user.to_owned()))?;
    show_deleted(call, "Limits", "user", user.as_bytes())
}

/// Reads the current limits, if `set` needs them to fill in one of the new `values`.
fn limits_to_keep(call: &CommandCall, values: [Option<u64>; 2]) -> Result<LimitList, CliFailure> {
    if values.contains(&None) && !call.flags.bool("replace") {
        call.request(call.client()?.limits())
    } else {
        Ok(LimitList::default())
    }
}

fn send_change(call: &CommandCall, change: &LimitChange) -> Result<LimitList, CliFailure> {
    call.request(call.client()?.change_limit(change))
}

fn prefix(call: &CommandCall, command: &str) -> Result<Bytes, CliFailure> {
    let [prefix] =
        call.exact_arguments::<1>(&format!("quota {command} needs one argument <prefix>"))?;
    if prefix.len() > NAME_BYTES_MAX {
        let message =
            format!("the prefix has {} bytes; the most is {NAME_BYTES_MAX}", prefix.len());
        return Err(CliFailure::bad_arguments(message));
    }
    Ok(Bytes::copy_from_slice(prefix))
}

fn user<'a>(call: &'a CommandCall, command: &str) -> Result<&'a str, CliFailure> {
    let [name] =
        call.exact_arguments::<1>(&format!("limit {command} needs one argument <user>"))?;
    let name = str::from_utf8(name).ok().filter(|name| (1..=NAME_BYTES_MAX).contains(&name.len()));
    name.ok_or_else(|| {
        CliFailure::bad_arguments(format!(
            "the user's name must be 1 to {NAME_BYTES_MAX} bytes of UTF-8"
        ))
    })
}

/// Parses a size flag such as `10MiB`. Returns `None` if the flag is not set.
fn size_flag(call: &CommandCall, flag: &str) -> Result<Option<u64>, CliFailure> {
    let text = call.flags.string(flag);
    let invalid = || {
        let text = quote(text.as_bytes());
        CliFailure::bad_arguments(format!(
            "--{flag}: {text} is not a size such as 4096, 10MiB or 2GB"
        ))
    };
    call.flags.is_set(flag).then(|| parse_size(text).ok_or_else(invalid)).transpose()
}

/// Reads an integer flag that must be at least `min`. Returns `None` if the flag is not set.
fn count_flag(call: &CommandCall, flag: &str, min: u64) -> Result<Option<u64>, CliFailure> {
    let value = u64::try_from(call.flags.int(flag)).ok().filter(|value| *value >= min);
    let invalid = || {
        CliFailure::bad_arguments(format!(
            "--{flag} must be at least {min}; to remove this limit, omit it and pass --replace"
        ))
    };
    call.flags.is_set(flag).then(|| value.ok_or_else(invalid)).transpose()
}

fn show_quotas(call: &CommandCall, mut list: LimitList) -> Result<(), CliFailure> {
    if call.printer()?.format == OutputFormat::Protobuf {
        list.users.clear();
        return write_stdout(&list.encode_to_vec());
    }
    let mut printer = RowPrinter::new(call, ["prefix", "bytes", "bytes_max", "keys", "keys_max"])?;
    for PrefixQuota { prefix, bytes, bytes_max, keys, keys_max, .. } in list.quotas {
        let line = format!(
            "\"{}\": bytes {} of {}, keys {keys} of {}",
            printer.format_key(&prefix),
            format_size(bytes),
            or_unlimited(bytes_max.map(format_size)),
            or_unlimited(keys_max)
        );
        let [bytes, bytes_max, keys, keys_max] =
            [Some(bytes), bytes_max, Some(keys), keys_max].map(cell);
        printer.row(&line, [Cell::Bytes(&prefix), bytes, bytes_max, keys, keys_max])?;
    }
    printer.finish()
}

fn show_limits(call: &CommandCall, mut list: LimitList) -> Result<(), CliFailure> {
    if call.printer()?.format == OutputFormat::Protobuf {
        list.quotas.clear();
        return write_stdout(&list.encode_to_vec());
    }
    let mut printer = RowPrinter::new(call, ["user", "requests_per_second", "watchers_max"])?;
    for UserLimit { user, requests_per_second, watchers_max, .. } in list.users {
        let line = format!(
            "{}: requests per second {}, watchers {}",
            quote(user.as_bytes()),
            or_unlimited(requests_per_second),
            or_unlimited(watchers_max)
        );
        printer.row(&line, [Cell::Text(&user), cell(requests_per_second), cell(watchers_max)])?;
    }
    printer.finish()
}

fn show_deleted(
    call: &CommandCall,
    label: &str,
    column: &'static str,
    name: &[u8],
) -> Result<(), CliFailure> {
    // The protobuf output would be an empty list, which encodes to zero bytes.
    if call.printer()?.format == OutputFormat::Protobuf {
        return Ok(());
    }
    let mut printer = RowPrinter::new(call, [column, "deleted"])?;
    let line = format!("{label} of {column} {} deleted", quote(name));
    printer.row(&line, [Cell::Bytes(name), Cell::Bool(true)])?;
    printer.finish()
}

fn cell<'a>(number: Option<u64>) -> Cell<'a> {
    number.map_or(Cell::Absent, Cell::Number)
}

fn or_unlimited(limit: Option<impl ToString>) -> String {
    limit.map_or_else(|| "unlimited".to_owned(), |limit| limit.to_string())
}
