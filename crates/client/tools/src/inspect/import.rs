//! Writes the keys in a file of JSON lines.
//!
//! All lines are checked before the first write. Only keys that differ are written, so a repeated
//! import changes nothing, and completes an interrupted one. Each Kubernetes object gets a revision
//! of its own.

use std::collections::{BTreeSet, HashMap};
use std::io::{BufRead, BufReader, BufWriter, Seek, Write};
use std::{mem, slice};

use bytes::Bytes;
use client::{Client, Code, Compare, Error, Get, Put, Reason, Relation, Txn};
use proto::etcdserverpb::response_op::Response;
use tempfile::SpooledTempFile;

use super::encryption_keys::EncryptionKeys;
use super::error::{ImportError, LineError, LineProblem};
use super::kubernetes::is_object;
use super::lines::{ExportRecord, RecordReader};

/// Keys in a transaction: the default of `--max-txn-ops`.
const BATCH_KEYS_MAX: usize = 128;
/// Bytes in a transaction of several keys; a third of the default of `--max-request-bytes`.
const BATCH_BYTES_MAX: usize = 512 << 10;
/// Larger input is copied to a temporary file instead of memory.
const MEMORY_BYTES_MAX: usize = 16 << 20;
/// Invalid lines that are reported. If there are more, the whole file has another format.
const INVALID_LINES_MAX: usize = 10;

/// How keys are imported.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct ImportOptions {
    /// Whether the changes are only counted.
    pub is_dry_run: bool,
    /// Whether all keys are written without leases.
    pub ignores_leases: bool,
    /// Whether only keys that do not exist are written.
    pub keeps_existing: bool,
}

/// The numbers of keys in an import.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct ImportStats {
    /// Keys that did not exist.
    pub created: u64,
    /// Keys that had another value or lease.
    pub updated: u64,
    /// Keys that were equal, or that were kept.
    pub unchanged: u64,
    /// Keys that were skipped, because their lease had ended at the time of the export.
    pub expired: u64,
}

/// Valid lines with distinct keys. They are a copy of the input, because a pipe cannot be read
/// again and a file can change.
#[derive(Debug)]
pub struct CheckedInput {
    copy: SpooledTempFile,
    record_bytes_max: usize,
    is_empty: bool,
    objects: u64,
    encryption_keys: EncryptionKeys,
}

impl CheckedInput {
    /// Reads and checks all lines, with blocking calls. A key and its value can have
    /// `record_bytes_max` bytes together.
    ///
    /// # Errors
    ///
    /// If a line is invalid, or if the input cannot be read or copied.
    pub fn read(input: impl BufRead, record_bytes_max: usize) -> Result<Self, ImportError> {
        let mut lines = RecordReader::new(input, record_bytes_max);
        let mut copy = BufWriter::new(SpooledTempFile::new(MEMORY_BYTES_MAX));
        let (mut invalid, mut last, mut is_sorted, mut copied) =
            (Vec::new(), Bytes::new(), true, 0);
        let (mut objects, mut encryption_keys) = (0, EncryptionKeys::default());
        while invalid.len() < INVALID_LINES_MAX
            && let Some(outcome) = lines.next()?
        {
            match outcome {
                Ok(record) => {
                    objects += u64::from(is_object(&record.key, &record.value));
                    encryption_keys.add(&record.key, &record.value);
                    (is_sorted, last) = (is_sorted && last < record.key, record.key);
                }
                Err(error) => invalid.push(error),
            }
            // Empty lines are kept, so that the copy has the same line numbers.
            let gap = (copied + 1..lines.number).try_for_each(|_| copy.write_all(b"\n"));
            gap.and_then(|()| copy.write_all(&lines.text)).map_err(ImportError::Copy)?;
            copied = lines.number;
        }
        if !invalid.is_empty() {
            return Err(ImportError::Invalid(invalid));
        }
        let copy = copy.into_inner().map_err(|error| ImportError::Copy(error.into_error()))?;
        let mut checked =
            Self { copy, record_bytes_max, is_empty: copied == 0, objects, encryption_keys };
        if !is_sorted {
            checked.reject_duplicate_keys()?;
        }
        Ok(checked)
    }

    /// Whether the input contains no keys.
    pub fn is_empty(&self) -> bool {
        self.is_empty
    }

    /// The number of Kubernetes objects.
    pub fn kubernetes_objects(&self) -> u64 {
        self.objects
    }

    /// The keys with which those objects are encrypted.
    pub fn encryption_keys(&self) -> &EncryptionKeys {
        &self.encryption_keys
    }

    /// A key with two values would be written in every run. Only unsorted input needs memory for
    /// this check.
    fn reject_duplicate_keys(&mut self) -> Result<(), ImportError> {
        let (mut lines, mut seen) = (self.lines()?, HashMap::new());
        while let Some(record) = lines.next()? {
            if let Some(first) = seen.insert(record?.key, lines.number) {
                let problem = LineProblem::DuplicateKey(first);
                return Err(LineError { number: lines.number, problem }.into());
            }
        }
        Ok(())
    }

    fn lines(&mut self) -> Result<RecordReader<BufReader<&mut SpooledTempFile>>, ImportError> {
        self.copy.rewind().map_err(ImportError::Copy)?;
        Ok(RecordReader::new(BufReader::new(&mut self.copy), self.record_bytes_max))
    }
}

/// Writes the keys that are missing or differ, and grants their leases. Large input is read from a
/// temporary file with blocking calls.
///
/// # Errors
///
/// If a request fails, or if the copy of the input cannot be read. The import is safe to repeat.
pub async fn import(
    client: &Client,
    mut input: CheckedInput,
    options: ImportOptions,
) -> Result<ImportStats, ImportError> {
    let client = &client.waiting_at_rate_limit();
    let (stats, deferred) = Default::default();
    let mut import = Importer { client, options, stats, deferred, deferred_bytes: 0 };
    import.write_lines(&mut input).await.map_err(|error| {
        match (error, import.deferred.first()) {
            (ImportError::Stopped { source, line }, Some((first, _))) => {
                ImportError::Stopped { line: line.min(*first), source }
            }
            (error, _) => error,
        }
    })?;
    for object in mem::take(&mut import.deferred) {
        import.write(&[object]).await?;
    }
    Ok(import.stats)
}

struct Importer<'a> {
    client: &'a Client,
    options: ImportOptions,
    stats: ImportStats,
    /// The Kubernetes objects that a prefix quota has refused. Later lines may free the space.
    deferred: Vec<(u64, ExportRecord)>,
    deferred_bytes: usize,
}

impl Importer<'_> {
    async fn write_lines(&mut self, input: &mut CheckedInput) -> Result<(), ImportError> {
        let (mut lines, mut batch, mut bytes) = (input.lines()?, Vec::new(), 0);
        while let Some(record) = lines.next()? {
            let mut record = record?;
            record.lease.take_if(|_| self.options.ignores_leases);
            if record.lease.is_some_and(|lease| lease.ttl_s == 0) {
                self.stats.expired += 1;
                continue;
            }
            if is_object(&record.key, &record.value) {
                self.write_object((lines.number, record)).await?;
                continue;
            }
            if batch.len() == BATCH_KEYS_MAX || bytes + record.size() > BATCH_BYTES_MAX {
                self.write(&batch).await?;
                (batch, bytes) = (Vec::new(), 0);
            }
            bytes += record.size();
            batch.push((lines.number, record));
        }
        self.write(&batch).await
    }

    async fn write_object(&mut self, object: (u64, ExportRecord)) -> Result<(), ImportError> {
        match self.write(slice::from_ref(&object)).await {
            Err(ImportError::Stopped { source, .. })
                if matches!(source, Error::Refused { code: Code::ResourceExhausted, .. })
                    && source.reason() != Reason::NoSpace
                    && self.deferred_bytes < MEMORY_BYTES_MAX =>
            {
                self.deferred_bytes += object.1.size();
                self.deferred.push(object);
                Ok(())
            }
            written => written,
        }
    }

    /// Writes records with the numbers of their lines. A rejected batch is halved. That adapts to a
    /// server with lower limits, and finds the line that causes any other rejection.
    async fn write(&mut self, batch: &[(u64, ExportRecord)]) -> Result<(), ImportError> {
        let mut pending = vec![batch];
        while let Some(batch) = pending.pop() {
            let [(line, _), others @ ..] = batch else { continue };
            let written = match self.try_write(batch).await {
                Ok(written) => written,
                Err(Error::Refused { code, .. })
                    if code != Code::Unavailable && !others.is_empty() =>
                {
                    None
                }
                Err(source) => return Err(ImportError::Stopped { line: *line, source }),
            };
            match written {
                Some(stats) => self.stats = stats,
                None if others.is_empty() => self.stats.unchanged += 1,
                None => pending.extend(batch.chunks(batch.len().div_ceil(2)).rev()),
            }
        }
        Ok(())
    }

    /// Returns the new tally, or `None` if another client has created a key that must be kept.
    async fn try_write(&self, batch: &[(u64, ExportRecord)]) -> Result<Option<ImportStats>, Error> {
        let keeps_existing = self.options.keeps_existing;
        let reads = batch.iter().map(|(_, record)| Get::new(record.key.clone()).into());
        let responses = self.client.txn(Txn::new().then(reads)).await?.responses;
        let (mut stats, mut leases) = (self.stats, BTreeSet::new());
        let (mut guards, mut puts) = (Vec::new(), Vec::new());
        for ((_, ExportRecord { key, value, lease }), response) in batch.iter().zip(&responses) {
            let id = lease.map_or(0, |lease| lease.id);
            let existing = match &response.response {
                Some(Response::ResponseRange(range)) => range.kvs.first(),
                _ => None,
            };
            match existing {
                Some(existing)
                    if keeps_existing || (existing.value == value && existing.lease == id) =>
                {
                    stats.unchanged += 1;
                    continue;
                }
                Some(_) => stats.updated += 1,
                None => stats.created += 1,
            }
            leases.extend(*lease);
            guards
                .extend(keeps_existing.then(|| Compare::version(key.clone(), Relation::Equal, 0)));
            puts.push(Put::new(key.clone(), value.clone()).lease(id));
        }
        if puts.is_empty() || self.options.is_dry_run {
            return Ok(Some(stats));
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
            return self.client.put(put.clone()).await.map(|_| Some(stats));
        }
        let txn = Txn::new().when(guards).then(puts.into_iter().map(Into::into));
        Ok(self.client.txn(txn).await?.succeeded.then_some(stats))
    }
}
