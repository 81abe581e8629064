//! The command `make-mirror`: copies keys to another cluster, and then all their changes.

use std::cell::Cell;
use std::time::Duration;

use client::{Client, Delete, Error, Get, Keys, Operation, Put, Txn, Watch, prefix_end};
use go::{Base, parse_uint};
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;
use tokio::time::sleep;

use crate::call::Call;
use crate::commands::text;
use crate::failure::{Exit, Failure, write_out};
use crate::flags::{Flag, FlagType, Parsed};
use crate::global::{Settings, user_credentials};
use crate::password;
use crate::signals::canceled;

pub(crate) static FLAGS: [Flag; 11] = [
    Flag::new("dest-cacert", FlagType::String, "like --cacert, for the destination"),
    Flag::new("dest-cert", FlagType::String, "like --cert, for the destination"),
    Flag::new(
        "dest-insecure-transport",
        FlagType::Bool,
        "use TLS only with TLS flags or for https",
    )
    .default("true"),
    Flag::new("dest-key", FlagType::String, "like --key, for the destination"),
    Flag::new("dest-password", FlagType::String, "password of --dest-user"),
    Flag::new("dest-prefix", FlagType::String, "prefix that replaces --prefix at the destination"),
    Flag::new("dest-user", FlagType::String, "like --user, for the destination"),
    Flag::new("max-txn-ops", FlagType::Int, "most changes in one transaction; 0 means no limit")
        .default("128"),
    Flag::new("no-dest-prefix", FlagType::Bool, "remove --prefix from the keys at the destination"),
    Flag::new("prefix", FlagType::String, "copy only the keys with this prefix"),
    Flag::new("rev", FlagType::Int, "if above 1, copy only the changes from this revision on"),
];

/// The keys of one request to the source, as in etcd.
const PAGE_KEYS: i64 = 1000;
/// The time between two lines of output, as in etcd.
const REPORT_EVERY: Duration = Duration::from_secs(30);

pub(crate) fn make_mirror(call: &Call) -> Result<(), Failure> {
    let operations_max = operations_max(&call.flags)?;
    let [endpoint] = call.exactly("make-mirror takes one destination argument")?;
    let prefix = call.flags.string("prefix");
    let new_prefix = match (call.flags.string("dest-prefix"), call.flags.bool("no-dest-prefix")) {
        ("", false) => prefix,
        (new_prefix @ "", true) | (new_prefix, false) => new_prefix,
        (_, true) => {
            return Err(Failure::arguments(
                "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
            ));
        }
    };
    let mirror = Mirror {
        destination: reachable(call, &destination(call, &text(endpoint))?)?,
        source: reachable(call, &call.client()?)?,
        prefix: prefix.as_bytes(),
        new_prefix: new_prefix.as_bytes(),
        operations_max,
        copied: Cell::new(0),
    };
    call.wait(async {
        tokio::select! {
            failed = mirror.run(call.flags.int("rev")) => failed,
            failed = mirror.report() => failed,
        }
    })?
}

fn operations_max(flags: &Parsed) -> Result<usize, Failure> {
    let value = flags.int("max-txn-ops").to_string();
    let limit = parse_uint(&value, Base::AsWritten).map_err(|error| {
        let message = format!("invalid argument {value:?} for \"--max-txn-ops\" flag: {error}");
        Failure::new(Exit::Error, message)
    })?;
    Ok(usize::try_from(limit).ok().filter(|&limit| limit > 0).unwrap_or(usize::MAX))
}

/// A client of the destination. It gets neither the certificates nor the user of the source.
fn destination(call: &Call, endpoint: &str) -> Result<Client, Failure> {
    let [cert, key, cacert, user, password] =
        ["dest-cert", "dest-key", "dest-cacert", "dest-user", "dest-password"]
            .map(|name| call.flags.string(name));
    let own = tls::Pair::of(cert, key).map_err(|error| Failure::arguments(error.to_string()))?;
    let trusted = (!cacert.is_empty()).then(|| cacert.into());
    let has_tls = own.is_some() || trusted.is_some() || !call.flags.bool("dest-insecure-transport");
    call.client_with(&Settings {
        endpoints: vec![endpoint.to_owned()],
        tls: has_tls.then(|| tls::Settings { own, trusted, ..tls::Settings::default() }),
        credentials: user_credentials(user.into(), password.into(), password::ask_for_destination)?,
        ..call.settings()?.clone()
    })
}

/// The client without its timeout, once a member has answered. A wrong address fails here.
fn reachable(call: &Call, client: &Client) -> Result<Client, Failure> {
    call.answer(async {
        match client.status().await {
            // The user may lack the permission for this request.
            Ok(_) | Err(Error::Refused { .. }) => Ok(client.with_timeout(None)),
            Err(error) => Err(error),
        }
    })
}

struct Mirror<'a> {
    source: Client,
    destination: Client,
    prefix: &'a [u8],
    new_prefix: &'a [u8],
    operations_max: usize,
    /// The puts and deletions that the destination has acknowledged.
    copied: Cell<usize>,
}

impl Mirror<'_> {
    /// Copies until a request fails.
    async fn run(&self, start: i64) -> Result<(), Failure> {
        let start = if start > 1 { start } else { self.copy_keys().await? + 1 };
        let watch = Watch::new(Keys::prefix(self.prefix.to_vec())).start_revision(start);
        let mut watcher = self.source.watch(watch).await?;
        let revision = |event: &Event| event.kv.as_ref().map(|record| record.mod_revision);
        loop {
            let events = watcher.next().await.ok_or_else(canceled)??.events;
            let revisions = events.chunk_by(|one, next| revision(one) == revision(next));
            for events in revisions.flat_map(|events| events.chunks(self.operations_max)) {
                let txn = Txn::new().then(events.iter().map(|event| self.operation(event)));
                until_sent(|| self.destination.txn(txn.clone())).await?;
                self.copied.update(|copied| copied + events.len());
            }
        }
    }

    /// Copies the keys of the newest revision, and returns this revision.
    async fn copy_keys(&self) -> Result<i64, Error> {
        let (mut keys, mut revision) = (Keys::prefix(self.prefix.to_vec()), 0);
        loop {
            let get = Get::new(keys).revision(revision).limit(PAGE_KEYS);
            let page = until_sent(|| self.source.get(get.clone())).await?;
            if revision == 0 {
                revision = page.header.unwrap_or_default().revision;
            }
            for record in &page.kvs {
                let put = Put::new(self.renamed(&record.key), record.value.clone());
                until_sent(|| self.destination.put(put.clone())).await?;
                self.copied.update(|copied| copied + 1);
            }
            let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(revision) };
            keys = Keys::range([&last.key[..], b"\0"].concat(), prefix_end(self.prefix));
        }
    }

    fn operation(&self, event: &Event) -> Operation {
        let record = event.kv.clone().unwrap_or_default();
        let key = self.renamed(&record.key);
        match event.r#type() {
            EventType::Put => Put::new(key, record.value).into(),
            EventType::Delete => Delete::new(key).into(),
        }
    }

    fn renamed(&self, key: &[u8]) -> Vec<u8> {
        [self.new_prefix, key.strip_prefix(self.prefix).unwrap_or(key)].concat()
    }

    async fn report(&self) -> Result<(), Failure> {
        loop {
            sleep(REPORT_EVERY).await;
            write_out(format!("{}\n", self.copied.get()).as_bytes())?;
        }
    }
}

/// Repeats a call for as long as its cluster is down. The call itself pauses between its attempts.
/// A write that was sent is not repeated, because it could be applied after a later one.
async fn until_sent<T, F>(call: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    loop {
        match call().await {
            Err(Error::Connect { message }) => eprintln!("Warning: still retrying: {message}"),
            outcome => return outcome,
        }
    }
}
