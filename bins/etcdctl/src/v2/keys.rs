//! The v2 commands for keys and directories.

use std::io::{Read, stdin};
use std::num::NonZeroU64;
use std::pin::pin;

use tokio::task::JoinSet;
use v2client::{
    Condition, DeleteOptions, Error, GetOptions, Keys, Node, Response, SetOptions, WatchOptions,
};

use super::call::V2CommandCall;
use super::failure::{V2Exit, V2Failure, print};
use crate::child;

/// The maximum value size. etcd reads at most 10 MiB of an HTTP form, so it cannot store more.
const VALUE_BYTES_MAX: usize = 10 << 20;

/// The maximum number of concurrent child processes of `exec-watch`. Each occupies a waiting
/// thread.
const CHILDREN_MAX: usize = 256;

pub(super) fn get(call: &V2CommandCall) -> Result<(), V2Failure> {
    let response = read(call, key_argument(call)?)?;
    if response.node.dir {
        return Err(V2Failure::plain(format!("{}: is a directory", response.node.key)));
    }
    show(call, &response)
}

pub(super) fn ls(call: &V2CommandCall) -> Result<(), V2Failure> {
    let response = read(call, call.flags.arguments.first().map_or(b"/".as_slice(), Vec::as_slice))?;
    if call.format() != "simple" {
        return show(call, &response);
    }
    if !response.node.dir {
        return print(format!("{}\n", response.node.key));
    }
    let mut listing = String::new();
    list_recursively(
        &response.node,
        if call.flags.is_on("p") { "/\n" } else { "\n" },
        &mut listing,
    );
    print(listing)
}

pub(super) fn set(call: &V2CommandCall) -> Result<(), V2Failure> {
    write(call, None)
}

pub(super) fn mk(call: &V2CommandCall) -> Result<(), V2Failure> {
    write(call, Some(false))
}

pub(super) fn update(call: &V2CommandCall) -> Result<(), V2Failure> {
    write(call, Some(true))
}

pub(super) fn setdir(call: &V2CommandCall) -> Result<(), V2Failure> {
    write_directory(call, None)
}

pub(super) fn mkdir(call: &V2CommandCall) -> Result<(), V2Failure> {
    write_directory(call, Some(false))
}

pub(super) fn updatedir(call: &V2CommandCall) -> Result<(), V2Failure> {
    write_directory(call, Some(true))
}

pub(super) fn rm(call: &V2CommandCall) -> Result<(), V2Failure> {
    let mut options = DeleteOptions::default();
    options.dir = call.flags.is_on("dir");
    options.recursive = call.flags.is_on("recursive");
    options.condition = parse_condition(call, "with-value", "with-index");
    delete(call, &options)
}

pub(super) fn rmdir(call: &V2CommandCall) -> Result<(), V2Failure> {
    let mut options = DeleteOptions::default();
    options.dir = true;
    delete(call, &options)
}

pub(super) fn watch(call: &V2CommandCall) -> Result<(), V2Failure> {
    let key = key_argument(call)?;
    let client = call.client()?;
    let mut watcher = Keys::new(&client).watch(key, &watch_options(call));
    call.until_signal(async {
        loop {
            let event = watcher.event().await.map_err(server_failure)?;
            if event.node.dir {
                continue;
            }
            if call.flags.is_on("recursive") {
                print(format!("[{}] {}\n", event.action, event.node.key))?;
            }
            show(call, &event)?;
            if !call.flags.is_on("forever") {
                return Ok(());
            }
        }
    })
}

/// Runs a command for each event. Accepts `KEY -- COMMAND...`, or `COMMAND... KEY` as in early etcd
/// releases.
pub(super) fn exec_watch(call: &V2CommandCall) -> Result<(), V2Failure> {
    let words = &call.flags.arguments;
    let key_and_command =
        if call.flags.separator == Some(1) { words.split_first() } else { words.split_last() };
    let Some((key, command)) = key_and_command.filter(|(_, command)| !command.is_empty()) else {
        return Err(V2Failure::labeled(V2Exit::Error, "key and command to exec required"));
    };
    let client = call.client()?;
    let mut watcher = Keys::new(&client).watch(key, &watch_options(call));
    call.until_signal(async {
        let mut children = JoinSet::<Result<(), V2Failure>>::new();
        loop {
            let mut next = pin!(watcher.event());
            let event = loop {
                let has_capacity = children.len() < CHILDREN_MAX;
                tokio::select! {
                    Some(result) = children.join_next() => result.map_err(V2Failure::plain)??,
                    event = &mut next, if has_capacity => break event.map_err(server_failure)?,
                }
            };
            if event.node.dir {
                eprintln!("Ignored dir {} change", event.node.key);
            } else {
                children.spawn(run_child(command.to_vec(), event));
            }
        }
    })
}

/// Runs the command of `exec-watch` for one event. Fails only if the command cannot be started.
async fn run_child(command: Vec<Vec<u8>>, event: Response) -> Result<(), V2Failure> {
    let env_vars = [
        ("ETCD_WATCH_ACTION", event.action),
        ("ETCD_WATCH_MODIFIED_INDEX", event.node.modified_index.to_string()),
        ("ETCD_WATCH_KEY", event.node.key),
        ("ETCD_WATCH_VALUE", event.node.value),
    ];
    match child::run(&command, env_vars, std::future::pending()).await {
        Err(failure) if !failure.has_started => Err(V2Failure::plain(failure.reason)),
        _ => Ok(()),
    }
}

fn read(call: &V2CommandCall, key: &[u8]) -> Result<Response, V2Failure> {
    let mut options = GetOptions::default();
    options.recursive = call.flags.is_on("recursive");
    options.sorted = call.flags.is_on("sort");
    options.quorum = call.flags.is_on("quorum");
    let client = call.client()?;
    call.block_on(Keys::new(&client).get(key, &options)).map_err(server_failure)
}

/// Writes a key. `Some(true)` for `exists` requires that the key exists, and `Some(false)` that it
/// does not.
fn write(call: &V2CommandCall, exists: Option<bool>) -> Result<(), V2Failure> {
    let key = key_to_change(call, 2)?;
    // Create the client first, because a password comes before the value on standard input.
    let client = call.client()?;
    let keys = Keys::new(&client);
    let value = read_value(call)?;
    let options = set_options(call, exists);
    let response = if call.flags.is_on("in-order") {
        call.block_on(keys.append(key, &value, options.ttl))
    } else {
        call.block_on(keys.set(key, &value, &options))
    };
    show(call, &response.map_err(server_failure)?)
}

fn write_directory(call: &V2CommandCall, exists: Option<bool>) -> Result<(), V2Failure> {
    let key = key_to_change(call, 1)?;
    let client = call.client()?;
    let options = set_options(call, exists);
    let response =
        call.block_on(Keys::new(&client).set_directory(key, &options)).map_err(server_failure)?;
    show_change(call, &response)
}

fn delete(call: &V2CommandCall, options: &DeleteOptions) -> Result<(), V2Failure> {
    let key = key_to_change(call, 1)?;
    let client = call.client()?;
    let response =
        call.block_on(Keys::new(&client).delete(key, options)).map_err(server_failure)?;
    show_change(call, &response)
}

fn key_argument(call: &V2CommandCall) -> Result<&[u8], V2Failure> {
    let key = call.flags.arguments.first().map(Vec::as_slice);
    key.ok_or_else(|| V2Failure::labeled(V2Exit::Error, "key required"))
}

/// Returns the key of a write command that takes `argument_count` arguments. Unlike etcd, this
/// rejects unknown flags after the arguments, because a misspelled condition would make the write
/// unconditional.
fn key_to_change(call: &V2CommandCall, argument_count: usize) -> Result<&[u8], V2Failure> {
    call.flags.reject_unknown_flags(argument_count).map_err(V2Failure::plain)?;
    key_argument(call)
}

/// Returns the second argument, or else all of standard input.
fn read_value(call: &V2CommandCall) -> Result<Vec<u8>, V2Failure> {
    if let Some(value) = call.flags.arguments.get(1) {
        return Ok(value.clone());
    }
    let mut value = Vec::new();
    let message = match stdin().take(VALUE_BYTES_MAX as u64 + 1).read_to_end(&mut value) {
        Ok(0) => "value required".to_owned(),
        Ok(length) if length <= VALUE_BYTES_MAX => return Ok(value),
        Ok(_) => format!("the value is longer than {VALUE_BYTES_MAX} bytes"),
        Err(error) => format!("failed to read the value: {error}"),
    };
    Err(V2Failure::labeled(V2Exit::Error, message))
}

fn set_options(call: &V2CommandCall, exists: Option<bool>) -> SetOptions {
    let mut options = SetOptions::default();
    options.ttl = u64::try_from(call.flags.number("ttl")).ok().and_then(NonZeroU64::new);
    options.exists = exists;
    options.condition = parse_condition(call, "swap-with-value", "swap-with-index");
    options
}

fn watch_options(call: &V2CommandCall) -> WatchOptions {
    let mut options = WatchOptions::default();
    options.recursive = call.flags.is_on("recursive");
    options.after_index =
        u64::try_from(call.flags.number("after-index")).ok().and_then(NonZeroU64::new);
    options
}

fn parse_condition(call: &V2CommandCall, value_flag: &str, index_flag: &str) -> Condition {
    let mut condition = Condition::default();
    condition.value = call.flags.bytes(value_flag).map(<[u8]>::to_vec);
    // As in etcd, a negative index wraps around to one that no key has.
    condition.index = NonZeroU64::new(call.flags.number(index_flag).cast_unsigned());
    condition
}

fn server_failure(error: Error) -> V2Failure {
    V2Failure::detailed(V2Exit::Server, &error)
}

/// Appends a line for every node below `directory`. The JSON parser bounds the recursion depth.
fn list_recursively(directory: &Node, directory_suffix: &str, listing: &mut String) {
    for node in directory.nodes.iter().flatten() {
        listing.push_str(&node.key);
        listing.push_str(if node.dir { directory_suffix } else { "\n" });
        list_recursively(node, directory_suffix, listing);
    }
}

/// Like [`show`], but prints nothing for a directory in the `simple` format.
fn show_change(call: &V2CommandCall, response: &Response) -> Result<(), V2Failure> {
    if response.node.dir && call.format() == "simple" { Ok(()) } else { show(call, response) }
}

fn show(call: &V2CommandCall, response: &Response) -> Result<(), V2Failure> {
    let node = &response.node;
    let previous = response.prev_node.as_ref();
    let previous = previous.map(|node| format!("PrevNode.Value: {}\n", node.value));
    let previous = previous.unwrap_or_default();
    let value = (response.action != "delete").then(|| format!("{}\n", node.value));
    match call.format().as_str() {
        "simple" => print(value.unwrap_or(previous)),
        "extended" => print(format!(
            "Key: {}\nCreated-Index: {}\nModified-Index: {}\n{previous}TTL: {}\nIndex: {}\n{}",
            node.key,
            node.created_index,
            node.modified_index,
            node.ttl.unwrap_or(0),
            response.index,
            value.map(|value| format!("\n{value}")).unwrap_or_default(),
        )),
        "json" => {
            let mut json = serde_json::to_string(response).map_err(V2Failure::plain)?;
            // Go escapes these characters. They can only occur inside JSON strings, so a global
            // replacement is safe.
            for character in ['<', '>', '&', '\u{2028}', '\u{2029}'] {
                json = json.replace(character, &format!("\\u{:04x}", u32::from(character)));
            }
            print(json + "\n")
        }
        other if response.action == "get" => {
            Err(V2Failure::plain(format!("Unsupported output format: {other}")))
        }
        // The write has succeeded, so exit with 0, as etcd does.
        other => {
            eprintln!("Unsupported output format: {other}");
            Ok(())
        }
    }
}
