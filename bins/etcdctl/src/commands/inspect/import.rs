//! `import`: writes the keys in a file of JSON lines.
//!
//! All lines are checked before the first write. Only keys that differ are written, so a repeated
//! import changes nothing, and completes an interrupted one.

use std::collections::{BTreeSet, HashMap};
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write, stdin};

use bytes::Bytes;
use client::{Client, Code, Compare, Error, Get, Put, Reason, Relation, Txn};
use go::{quote, system_words};
use proto::etcdserverpb::response_op::Response;
use tempfile::SpooledTempFile;

use super::explained;
use super::lines::{Lines, Record};
use super::report::{Cell, Report};
use crate::call::Call;
use crate::commands::path;
use crate::failure::{Exit, Failure};
use crate::flags::{Flag, FlagType};

pub(crate) static FLAGS: [Flag; 3] = [
    Flag::new("dry-run", FlagType::Bool, "check the file and count the changes, but write nothing"),
    Flag::new("ignore-leases", FlagType::Bool, "write all keys without leases"),
    Flag::new("keep-existing", FlagType::Bool, "write only keys that do not exist"),
];

/// Keys in a transaction: the default of `--max-txn-ops`.
const BATCH_KEYS_MAX: usize = 128;
/// Bytes in a transaction of several keys; a third of the default of `--max-request-bytes`.
const BATCH_BYTES_MAX: usize = 512 << 10;
/// Larger input is copied to a temporary file instead of memory.
const MEMORY_BYTES_MAX: usize = 16 << 20;
/// Invalid lines that are reported. If there are more, the whole file has another format.
const INVALID_LINES_MAX: usize = 10;

pub(crate) fn import(call: &Call) -> Result<(), Failure> {
    let [file] = call.exactly("import expects one argument <filename>, or - for stdin")?;
    let mut report = Report::new(call, ["created", "updated", "unchanged", "expired", "dry_run"])?;
    let bytes_max = call.settings()?.send_bytes_max;
    let copy = checked(Lines::new(BufReader::new(open(file)?), bytes_max), bytes_max);
    let mut copy = copy.map_err(|failure| explained("nothing was imported", failure))?;
    let mut import = Import { call, client: call.client()?, tally: Tally::default() };
    let (mut batch, mut bytes, mut expired) = (Vec::new(), 0, 0);
    replay(&mut copy, bytes_max, |number, mut record| {
        record.lease.take_if(|_| call.flags.bool("ignore-leases"));
        if record.lease.is_some_and(|lease| lease.ttl_s == 0) {
            expired += 1;
            return Ok(());
        }
        if batch.len() == BATCH_KEYS_MAX || bytes + record.size() > BATCH_BYTES_MAX {
            import.write(&batch)?;
            (batch, bytes) = (Vec::new(), 0);
        }
        bytes += record.size();
        batch.push((number, record));
        Ok(())
    })?;
    import.write(&batch)?;
    let (Tally { created, updated, unchanged }, is_dry) =
        (import.tally, call.flags.bool("dry-run"));
    let simple = format!(
        "{}: {created} created, {updated} updated, {unchanged} unchanged, {expired} expired",
        if is_dry { "Dry run" } else { "Imported" }
    );
    let [created, updated, unchanged, expired] =
        [created, updated, unchanged, expired].map(Cell::Number);
    report.row(&simple, [created, updated, unchanged, expired, Cell::Bool(is_dry)])?;
    report.finish()
}

fn open(file: &[u8]) -> Result<Box<dyn Read>, Failure> {
    if file == b"-" {
        return Ok(Box::new(stdin()));
    }
    let failure =
        |error| Failure::new(Exit::Io, format!("open {}: {}", quote(file), system_words(&error)));
    Ok(Box::new(File::open(path(file)).map_err(failure)?))
}

/// Checks all lines. Returns a copy of them, because a pipe cannot be read again and a file can
/// change.
fn checked(mut lines: Lines<impl BufRead>, bytes_max: usize) -> Result<SpooledTempFile, Failure> {
    let mut copy = BufWriter::new(SpooledTempFile::new(MEMORY_BYTES_MAX));
    let (mut invalid, mut last, mut is_sorted, mut copied) = (Vec::new(), Bytes::new(), true, 0);
    while invalid.len() < INVALID_LINES_MAX
        && let Some(outcome) = lines.next()?
    {
        match outcome {
            Ok(record) => (is_sorted, last) = (is_sorted && last < record.key, record.key),
            Err(why) => invalid.push(format!("\n  line {}: {why}", lines.number)),
        }
        // Empty lines are kept, so that the copy has the same line numbers.
        (copied + 1..lines.number).try_for_each(|_| copy.write_all(b"\n")).map_err(no_copy)?;
        copy.write_all(&lines.text).map_err(no_copy)?;
        copied = lines.number;
    }
    if !invalid.is_empty() {
        return Err(Failure::input(format!("the input is invalid{}", invalid.concat())));
    }
    if copied == 0 {
        eprintln!("Warning: the input contains no keys");
    }
    let mut copy = copy.into_inner().map_err(|error| no_copy(error.into_error()))?;
    // A key with two values would be written in every run. Only unsorted input needs memory for
    // this check.
    if !is_sorted {
        let mut seen = HashMap::new();
        replay(&mut copy, bytes_max, |number, record| match seen.insert(record.key, number) {
            Some(first) => Err(Failure::input(format!("line {number}: same key as line {first}"))),
            None => Ok(()),
        })?;
    }
    Ok(copy)
}

/// Passes each record of the copy to `visit`, with the number of its line.
fn replay(
    copy: &mut SpooledTempFile,
    bytes_max: usize,
    mut visit: impl FnMut(u64, Record) -> Result<(), Failure>,
) -> Result<(), Failure> {
    copy.rewind().map_err(no_copy)?;
    let mut lines = Lines::new(BufReader::new(copy), bytes_max);
    while let Some(record) = lines.next()? {
        visit(lines.number, record.map_err(Failure::input)?)?;
    }
    Ok(())
}

fn no_copy(error: io::Error) -> Failure {
    Failure::new(Exit::Io, format!("cannot copy the input to TMPDIR: {error}"))
}

struct Import<'a> {
    call: &'a Call,
    client: Client,
    tally: Tally,
}

#[derive(Clone, Copy, Default)]
struct Tally {
    created: u64,
    updated: u64,
    unchanged: u64,
}

impl Import<'_> {
    /// Writes records with the numbers of their lines. A rejected batch is halved. That adapts to a
    /// server with lower limits, and finds the line that causes any other rejection.
    fn write(&mut self, batch: &[(u64, Record)]) -> Result<(), Failure> {
        let [(first, _), others @ ..] = batch else { return Ok(()) };
        let outcome = self.call.answer(async {
            match self.attempt(batch).await {
                Err(Error::Refused { code, .. })
                    if code != Code::Unavailable && !others.is_empty() =>
                {
                    Ok(None)
                }
                outcome => outcome,
            }
        });
        let stopped = |failure| {
            explained(&format!("import stopped at line {first}, and is safe to repeat"), failure)
        };
        match outcome.map_err(stopped)? {
            Some(tally) => self.tally = tally,
            None if others.is_empty() => self.tally.unchanged += 1,
            None => batch.chunks(batch.len().div_ceil(2)).try_for_each(|half| self.write(half))?,
        }
        Ok(())
    }

    /// Returns the new tally, or `None` if another client has created a key that must be kept.
    async fn attempt(&self, batch: &[(u64, Record)]) -> Result<Option<Tally>, Error> {
        let keeps = self.call.flags.bool("keep-existing");
        let reads = batch.iter().map(|(_, record)| Get::new(record.key.clone()).into());
        let answers = self.client.txn(Txn::new().then(reads)).await?.responses;
        let (mut tally, mut leases) = (self.tally, BTreeSet::new());
        let (mut guards, mut puts) = (Vec::new(), Vec::new());
        for ((_, Record { key, value, lease }), answer) in batch.iter().zip(&answers) {
            let id = lease.map_or(0, |lease| lease.id);
            let present = match &answer.response {
                Some(Response::ResponseRange(range)) => range.kvs.first(),
                _ => None,
            };
            match present {
                Some(present) if keeps || (present.value == value && present.lease == id) => {
                    tally.unchanged += 1;
                    continue;
                }
                Some(_) => tally.updated += 1,
                None => tally.created += 1,
            }
            leases.extend(*lease);
            guards.extend(keeps.then(|| Compare::version(key.clone(), Relation::Equal, 0)));
            puts.push(Put::new(key.clone(), value.clone()).lease(id));
        }
        if puts.is_empty() || self.call.flags.bool("dry-run") {
            return Ok(Some(tally));
        }
        // Leases are granted for each batch, because a short one can expire during the import.
        let grants = leases.iter().map(|lease| self.client.grant(lease.ttl_s, lease.id));
        for outcome in futures_util::future::join_all(grants).await {
            if let Err(error) = outcome
                && error.reason() != Reason::LeaseExists
            {
                return Err(error);
            }
        }
        if let ([put], []) = (&puts[..], &guards[..]) {
            // The largest value that a put accepts does not fit into a transaction.
            return self.client.put(put.clone()).await.map(|_| Some(tally));
        }
        let txn = Txn::new().when(guards).then(puts.into_iter().map(Into::into));
        Ok(self.client.txn(txn).await?.succeeded.then_some(tally))
    }
}
