//! `watch`: prints changes as they happen, and runs a command for each of them.

mod arguments;

#[cfg(test)]
mod tests;

use std::io::{BufRead, stdin};
use std::thread;

use arguments::{Line, Variables, Wanted};
use client::Client;
use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use go::{quote, quote_each};
use proto::etcdserverpb::WatchResponse;
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;
use tokio::sync::mpsc;

use crate::call::Call;
use crate::child::{self, Unsuccessful};
use crate::failure::{Exit, Failure, write_out};
use crate::flags::{Flag, FlagType};
use crate::print::{Answer, Printer};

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

/// How many lines of standard input may be read before the earlier ones are processed. Any small
/// number would do.
const LINES_MAX: usize = 16;

pub(crate) fn watch(call: &Call) -> Result<(), Failure> {
    let variables = Variables::read();
    if call.flags.bool("interactive") {
        let client = call.client()?.requiring_leader();
        return call.wait(converse(&client, &variables, call.printer()?))?;
    }
    let wanted = Wanted::of_arguments(&call.flags, &variables)?;
    let client = call.client()?.requiring_leader();
    call.wait(follow(client, wanted, call.printer()?))??;
    Err(Failure::new(Exit::Interrupted, "watch is canceled by the server"))
}

/// Prints the events of a watch and runs the given command for each, until the cluster cancels the
/// watch. Then prints the reason.
async fn follow(client: Client, wanted: Wanted, printer: Printer) -> Result<(), Failure> {
    let mut watcher = match client.watch(wanted.watch).await {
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
                for event in response.events.iter().filter(|_| !wanted.command.is_empty()) {
                    let revision = response.header.map_or(0, |header| header.revision);
                    run(&wanted.command, revision, event).await?;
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

fn show(response: &WatchResponse, printer: Printer) -> Result<(), Failure> {
    if response.events.is_empty() {
        let revision = response.header.map_or(0, |header| header.revision);
        write_out(format!("progress notify: {revision}\n").as_bytes())?;
    }
    printer.show(Answer::Watch(response))
}

/// Runs a command for an event and waits until it exits.
async fn run(command: &[Vec<u8>], revision: i64, event: &Event) -> Result<(), Failure> {
    let kv = event.kv.clone().unwrap_or_default();
    let kind = EventType::try_from(event.r#type).map_or("UNKNOWN", |word| word.as_str_name());
    let variables = [
        ("ETCD_WATCH_REVISION", revision.to_string()),
        // Existing commands expect the quotes, because etcd's `etcdctl` writes these values with
        // `%q`.
        ("ETCD_WATCH_EVENT_TYPE", quote(kind.as_bytes())),
        ("ETCD_WATCH_KEY", quote(&kv.key)),
        ("ETCD_WATCH_VALUE", quote(&kv.value)),
    ];
    child::run(command, variables).await.map_err(|Unsuccessful { why, .. }| {
        eprintln!("command {} error ({why})", quote_each(command));
        Failure::silent(Exit::Error)
    })
}

/// Reads commands from standard input. All watches that they start run at the same time.
async fn converse(client: &Client, variables: &Variables, printer: Printer) -> Result<(), Failure> {
    let mut lines = read_lines();
    let mut running: FuturesUnordered<LocalBoxFuture<'_, Result<(), Failure>>> =
        FuturesUnordered::new();
    loop {
        tokio::select! {
            // Watches are polled first, so that a new one sends its request before the next line
            // is read.
            biased;
            Some(outcome) = running.next() => outcome?,
            line = lines.recv() => {
                let Some(line) = line else {
                    return Err(Failure::input("error reading watch request line: EOF"));
                };
                match Line::read(&line, variables)? {
                    Line::Invalid(complaint) => eprintln!("{complaint}"),
                    Line::Progress => client.request_progress(),
                    Line::Watch(wanted) => {
                        running.push(Box::pin(follow(client.clone(), wanted, printer)));
                    }
                }
            }
        }
    }
}

/// The lines of standard input, without line breaks. A thread reads them, because reading standard
/// input blocks.
fn read_lines() -> mpsc::Receiver<Vec<u8>> {
    let (sender, receiver) = mpsc::channel(LINES_MAX);
    thread::spawn(move || {
        let mut input = stdin().lock();
        loop {
            let mut line = Vec::new();
            let read = input.read_until(b'\n', &mut line);
            // Like etcd's `etcdctl`, this ignores a last line without a line break.
            if read.is_err() || line.pop() != Some(b'\n') || sender.blocking_send(line).is_err() {
                return;
            }
        }
    });
    receiver
}
