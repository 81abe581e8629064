//! The `watch` command, which prints changes as they happen, and can run a command for each one.

mod arguments;

#[cfg(test)]
mod tests;

use std::io::{BufRead, stdin};
use std::{future, thread};

use arguments::{InteractiveLine, WatchEnv, WatchSpec};
use client::Client;
use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use go::{quote, quote_each};
use proto::etcdserverpb::WatchResponse;
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;
use tokio::sync::mpsc;

use crate::call::CommandCall;
use crate::child::{self, ChildFailure};
use crate::failure::{CliFailure, ExitKind, write_stdout};
use crate::flags::{Flag, FlagType};
use crate::print::{Printable, Printer};

pub(crate) static FLAGS: [Flag; 5] = [
    Flag::new(
        "interactive",
        FlagType::Bool,
        "read watch and progress commands from standard input",
    )
    .short('i'),
    Flag::new("prefix", FlagType::Bool, "watch all keys that start with [key]"),
    Flag::new("prev-kv", FlagType::Bool, "also print the previous key-value pair of each change"),
    Flag::new("progress-notify", FlagType::Bool, "request periodic progress notifications"),
    Flag::new("rev", FlagType::Int, "first revision to print; 0 means only new changes"),
];

/// The capacity of the queue of input lines. The exact number is unimportant.
const QUEUED_LINES_MAX: usize = 16;

pub(crate) fn watch(call: &CommandCall) -> Result<(), CliFailure> {
    let env = WatchEnv::read();
    if call.flags.bool("interactive") {
        let client = call.client()?.requiring_leader();
        return call.block_on(run_interactive(&client, &env, call.printer()?))?;
    }
    let spec = WatchSpec::from_arguments(&call.flags, &env)?;
    let client = call.client()?.requiring_leader();
    call.block_on(run_watch(client, spec, call.printer()?))??;
    Err(CliFailure::new(ExitKind::Interrupted, "watch is canceled by the server"))
}

/// Prints the events of one watch, and runs the user's command for each. Returns when the cluster
/// cancels the watch, after printing the reason.
async fn run_watch(client: Client, spec: WatchSpec, printer: Printer) -> Result<(), CliFailure> {
    let mut watcher = match client.watch(spec.watch).await {
        Ok(watcher) => watcher,
        Err(error) => {
            eprintln!("watch was canceled ({error})");
            return Ok(());
        }
    };
    loop {
        match watcher.next().await {
            Some(Ok(response)) => {
                show(&response, printer)?;
                for event in response.events.iter().filter(|_| !spec.command.is_empty()) {
                    let revision = response.header.map_or(0, |header| header.revision);
                    run_for_event(&spec.command, revision, event).await?;
                }
            }
            Some(Err(error)) => {
                eprintln!("watch was canceled ({error})");
                return Ok(());
            }
            None => return Ok(()),
        }
    }
}

fn show(response: &WatchResponse, printer: Printer) -> Result<(), CliFailure> {
    if response.events.is_empty() {
        let revision = response.header.map_or(0, |header| header.revision);
        write_stdout(format!("progress notify: {revision}\n").as_bytes())?;
    }
    printer.show(Printable::Watch(response))
}

/// Runs a command for an event and waits until it exits.
async fn run_for_event(
    command: &[Vec<u8>],
    revision: i64,
    event: &Event,
) -> Result<(), CliFailure> {
    let kv = event.kv.clone().unwrap_or_default();
    let kind =
        EventType::try_from(event.r#type).map_or("UNKNOWN", |event_type| event_type.as_str_name());
    let env_vars = [
        ("ETCD_WATCH_REVISION", revision.to_string()),
        // etcd's `etcdctl` formats these values with `%q`, so existing scripts expect the quotes.
        ("ETCD_WATCH_EVENT_TYPE", quote(kind.as_bytes())),
        ("ETCD_WATCH_KEY", quote(&kv.key)),
        ("ETCD_WATCH_VALUE", quote(&kv.value)),
    ];
    child::run(command, env_vars, future::pending()).await.map_err(
        |ChildFailure { reason, .. }| {
            eprintln!("command {} error ({reason})", quote_each(command));
            CliFailure::silent(ExitKind::Error)
        },
    )
}

/// Runs `watch --interactive`, which reads commands from standard input. All watches run
/// concurrently.
async fn run_interactive(
    client: &Client,
    env: &WatchEnv,
    printer: Printer,
) -> Result<(), CliFailure> {
    let mut lines = read_lines();
    let mut watches: FuturesUnordered<LocalBoxFuture<'_, Result<(), CliFailure>>> =
        FuturesUnordered::new();
    loop {
        tokio::select! {
            // Watches are polled first, so that a new one sends its request before the next line
            // is read.
            biased;
            Some(outcome) = watches.next() => outcome?,
            line = lines.recv() => {
                let Some(line) = line else {
                    return Err(CliFailure::invalid_input("error reading watch request line: EOF"));
                };
                match InteractiveLine::parse(&line, env)? {
                    InteractiveLine::Invalid(message) => eprintln!("{message}"),
                    InteractiveLine::Progress => client.request_progress(),
                    InteractiveLine::Watch(spec) => {
                        watches.push(Box::pin(run_watch(client.clone(), spec, printer)));
                    }
                }
            }
        }
    }
}

/// Spawns a thread for the blocking reads from standard input, and returns its lines without line
/// breaks.
fn read_lines() -> mpsc::Receiver<Vec<u8>> {
    let (sender, receiver) = mpsc::channel(QUEUED_LINES_MAX);
    thread::spawn(move || {
        let mut input = stdin().lock();
        loop {
            let mut line = Vec::new();
            let read = input.read_until(b'\n', &mut line);
            // As in etcd's `etcdctl`, a final line without a line break is ignored.
            if read.is_err() || line.pop() != Some(b'\n') || sender.blocking_send(line).is_err() {
                return;
            }
        }
    });
    receiver
}
