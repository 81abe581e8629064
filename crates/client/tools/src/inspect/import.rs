//! Imports keys from a JSON Lines file, for `etcdctl import`.
//!
//! All lines are validated before the first write. Only keys that differ are written, so an import
//! is idempotent, and running it again completes an interrupted one. Each Kubernetes object is
//! written in its own revision, because the API server expects a revision to change only one
//! object.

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

/// The maximum number of keys in a transaction, which is the default of `--max-txn-ops`.
const BATCH_KEYS_MAX: usize = 128;
/// The maximum size of a multi-key transaction, which is a third of the default
/// `--max-request-bytes`.
const BATCH_BYTES_MAX: usize = 512 << 10;
/// The maximum number of input bytes that are buffered in memory. Larger input spills to a
/// temporary file.
const MEMORY_BYTES_MAX: usize = 16 << 20;
/// The maximum number of invalid lines to report. More than that suggests that the whole file is in
/// another format.
const INVALID_LINES_MAX: usize = 10;

/// Options for [`import()`].
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct ImportOptions {
    /// Whether to count the changes without writing them.
    pub is_dry_run: bool,
    /// Whether to write all keys without leases.
    pub ignores_leases: bool,
    /// Whether to leave existing keys unchanged.
    pub keeps_existing: bool,
}

/// The number of keys in an import, by outcome.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct ImportStats {
    /// Keys that did not exist.
    pub created: u64,
    /// Keys that had a different value or lease.
    pub updated: u64,
    /// Keys that were already equal, or that were left alone because they exist.
    pub unchanged: u64,
    /// Keys that were skipped because their lease had already expired at export time.
    pub expired: u64,
}

/// Validated input: every line is a record, and all keys are distinct. It holds a copy of the
/// input, because a pipe cannot be read twice and a file can change.
#[derive(Debug)]
pub struct CheckedInput {
    copy: SpooledTempFile,
    record_bytes_max: usize,
    is_empty: bool,
    kubernetes_object_count: u64,
    encryption_keys: EncryptionKeys,
    newest_export: Option<(i64, Bytes)>,
}

impl CheckedInput {
    /// Reads and validates all lines, using blocking I/O. `record_bytes_max` limits the combined
    /// size of a key and its value.
    ///
    /// # Errors
    ///
    /// Fails if a line is invalid, or if the input cannot be read or copied.
    pub fn read(input: impl BufRead, record_bytes_max: usize) -> Result<Self, ImportError> {
        let mut lines = RecordReader::new(input, record_bytes_max);
        let mut copy = BufWriter::new(SpooledTempFile::new(MEMORY_BYTES_MAX));
        let mut invalid = Vec::new();
        let mut previous_key = Bytes::new();
        let mut is_sorted = true;
        let mut last_copied_line = 0;
        let mut kubernetes_object_count = 0;
        let mut encryption_keys = EncryptionKeys::default();
        let mut newest_export = None;
        while invalid.len() < INVALID_LINES_MAX
            && let Some(outcome) = lines.next()?
        {
            match outcome {
                Ok(record) => {
                    kubernetes_object_count += u64::from(is_object(&record.key, &record.value));
                    encryption_keys.add(&record.key, &record.value);
                    let export = record.revision.map(|revision| (revision, record.key.clone()));
                    newest_export = newest_export.max(export);
                    is_sorted = is_sorted && previous_key < record.key;
                    previous_key = record.key;
                }
                Err(error) => invalid.push(error),
            }
            // Preserve empty lines, so that the copy has the same line numbers.
            let gap =
                (last_copied_line + 1..lines.line_number).try_for_each(|_| copy.write_all(b"\n"));
            gap.and_then(|()| copy.write_all(&lines.line_bytes)).map_err(ImportError::Copy)?;
            last_copied_line = lines.line_number;
        }
        if !invalid.is_empty() {
            return Err(ImportError::Invalid(invalid));
        }
        let copy = copy.into_inner().map_err(|error| ImportError::Copy(error.into_error()))?;
        let mut checked = Self {
            copy,
            record_bytes_max,
            is_empty: last_copied_line == 0,
            kubernetes_object_count,
            encryption_keys,
            newest_export,
        };
        if !is_sorted {
            checked.reject_duplicate_keys()?;
        }
        Ok(checked)
    }

    /// Returns whether the input contains no keys.
    pub fn is_empty(&self) -> bool {
        self.is_empty
    }

    /// Returns the number of Kubernetes objects in the input.
    pub fn kubernetes_objects(&self) -> u64 {
        self.kubernetes_object_count
    }

    /// Returns the encryption keys that the input's Kubernetes objects use.
    pub fn encryption_keys(&self) -> &EncryptionKeys {
        &self.encryption_keys
    }

    /// Returns the highest revision at which a Kubernetes object was exported, with its key.
    pub fn newest_export(&self) -> Option<&(i64, Bytes)> {
        self.newest_export.as_ref()
    }

    /// Fails if a key occurs twice, because a key with two values would be rewritten on every run.
    /// This holds all keys in memory, so it runs only for unsorted input.
    fn reject_duplicate_keys(&mut self) -> Result<(), ImportError> {
        let mut lines = self.lines()?;
        let mut seen = HashMap::new();
        while let Some(record) = lines.next()? {
            if let Some(first_line) = seen.insert(record?.key, lines.line_number) {
                let problem = LineProblem::DuplicateKey(first_line);
                return Err(LineError { number: lines.line_number, problem }.into());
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
/// temporary file with blocking I/O.
///
/// # Errors
///
/// Fails if a request fails, or if the copy of the input cannot be read. The import is safe to
/// retry.
pub async fn import(
    client: &Client,
    mut input: CheckedInput,
    options: ImportOptions,
) -> Result<ImportStats, ImportError> {
    let client = &client.waiting_at_rate_limit();
    let (stats, deferred) = Default::default();
    let mut importer = Importer { client, options, stats, deferred, deferred_bytes: 0 };
    // Deferred objects have not been written either, so report the earliest of their lines.
    importer.write_lines(&mut input).await.map_err(|error| {
        match (error, importer.deferred.first()) {
            (ImportError::Stopped { source, line }, Some((first_line, _))) => {
                ImportError::Stopped { line: line.min(*first_line), source }
            }
            (error, _) => error,
        }
    })?;
    for object in mem::take(&mut importer.deferred) {
        importer.write(&[object]).await?;
    }
    Ok(importer.stats)
}

struct Importer<'a> {
    client: &'a Client,
    options: ImportOptions,
    stats: ImportStats,
    /// The Kubernetes objects that were rejected by a prefix quota (a size limit on one key
    /// prefix), with their line numbers. They are retried at the end, because later lines may free
    /// up space.
    deferred: Vec<(u64, ExportRecord)>,
    deferred_bytes: usize,
}

impl Importer<'_> {
    async fn write_lines(&mut self, input: &mut CheckedInput) -> Result<(), ImportError> {
        let mut lines = input.lines()?;
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(record) = lines.next()? {
            let mut record = record?;
            record.lease.take_if(|_| self.options.ignores_leases);
            if record.lease.is_some_and(|lease| lease.ttl_s == 0) {
                self.stats.expired += 1;
                continue;
            }
            if is_object(&record.key, &record.value) {
                self.write_object((lines.line_number, record)).await?;
                continue;
            }
            if batch.len() == BATCH_KEYS_MAX || bytes + record.size() > BATCH_BYTES_MAX {
                self.write(&batch).await?;
                batch = Vec::new();
                bytes = 0;
            }
            bytes += record.size();
            batch.push((lines.line_number, record));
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

    /// Writes a batch of records, each paired with its line number. A rejected batch is split in
    /// half and retried. This adapts to a server with lower limits, and isolates the line that
    /// causes any other rejection.
    async fn write(&mut self, batch: &[(u64, ExportRecord)]) -> Result<(), ImportError> {
        let mut pending = vec![batch];
        while let Some(batch) = pending.pop() {
            let [(line, _), rest @ ..] = batch else { continue };
            let written = match self.try_write(batch).await {
                Ok(written) => written,
                Err(Error::Refused { code, .. })
                    if code != Code::Unavailable && !rest.is_empty() =>
                {
                    None
                }
                Err(source) => return Err(ImportError::Stopped { line: *line, source }),
            };
            match written {
                Some(stats) => self.stats = stats,
                None if rest.is_empty() => self.stats.unchanged += 1,
                None => pending.extend(batch.chunks(batch.len().div_ceil(2)).rev()),
            }
        }
        Ok(())
    }

    /// Writes the records that differ, and returns the updated statistics. Returns `None` if
    /// `keeps_existing` is set and another client has created one of the keys in the meantime.
    async fn try_write(&self, batch: &[(u64, ExportRecord)]) -> Result<Option<ImportStats>, Error> {
        let keeps_existing = self.options.keeps_existing;
        let reads = batch.iter().map(|(_, record)| Get::new(record.key.clone()).into());
        let responses = self.client.txn(Txn::new().then(reads)).await?.responses;
        let mut stats = self.stats;
        let mut leases = BTreeSet::new();
        let mut guards = Vec::new();
        let mut puts = Vec::new();
        for ((_, ExportRecord { key, value, lease, .. }), response) in batch.iter().zip(&responses)
        {
            let lease_id = lease.map_or(0, |lease| lease.id);
            let existing = match &response.response {
                Some(Response::ResponseRange(range)) => range.kvs.first(),
                _ => None,
            };
            match existing {
                Some(existing)
                    if keeps_existing
                        || (existing.value == value && existing.lease == lease_id) =>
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
            puts.push(Put::new(key.clone(), value.clone()).lease(lease_id));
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
            // Use a plain put for a single key. A value near the request size limit fits in a put,
            // but not in a transaction.
            return self.client.put(put.clone()).await.map(|_| Some(stats));
        }
        let txn = Txn::new().when(guards).then(puts.into_iter().map(Into::into));
        Ok(self.client.txn(txn).await?.succeeded.then_some(stats))
    }
}
