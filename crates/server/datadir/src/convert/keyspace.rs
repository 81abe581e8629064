//! Copies the keyspace from one engine to another, and hashes it for comparison.

use std::sync::Arc;

use backend::{Backend, Records, Table};
use bytes::Bytes;
use state::read::hash_kv;
use state::{Fault, Published, StateExport};
use units::Revision;
use xxhash_rust::xxh3::Xxh3;

use crate::machine::published;
use crate::progress::{ProgressFn, RECORDS_PER_REPORT};
use crate::{Error, Progress, Step};

/// Hashes and counts of an engine's content, used to compare two engines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KeyspaceSummary {
    /// etcd's keyspace hash (`HashKV`), which covers the revisions from `compacted` to `revision`.
    pub(super) hash: u32,
    pub(super) revision: i64,
    pub(super) compacted: i64,
    /// The number of records in all tables.
    pub(super) records: u64,
    /// A digest of all tables. It includes the leases, the members and the applied position, which
    /// etcd's hash omits.
    digest: u128,
}

impl KeyspaceSummary {
    /// Reads all records twice: once for etcd's hash, and once for the digest.
    pub(super) fn read(
        published: &Published,
        (step, total): (Step, Option<u64>),
        on_progress: ProgressFn<'_>,
    ) -> Result<Self, Error> {
        let hash_response = hash_kv(published, Revision(0)).map_err(Error::Engine)?;
        let hash_response = hash_response.map_err(|refusal| {
            Error::DataDir(format!("the keyspace cannot be hashed: {refusal:?}"))
        })?;
        let mut reader = HashingRecords::new(published, (step, total), on_progress);
        while reader.next().map_err(Error::Engine)?.is_some() {}
        Ok(Self {
            hash: hash_response.hash,
            revision: hash_response.hash_revision,
            compacted: hash_response.compact_revision,
            records: reader.records,
            digest: reader.digest.digest128(),
        })
    }

    /// Copies all records from one engine to another, and makes them durable.
    pub(super) fn copy_records(
        &self,
        from: &Arc<dyn Backend>,
        into: &dyn Backend,
        on_progress: ProgressFn<'_>,
    ) -> Result<(), Error> {
        let published = published(from)?;
        let mut reader =
            HashingRecords::new(&published, (Step::Move, Some(self.records)), on_progress);
        into.replace(&mut reader).map_err(Error::Engine)
    }
}

/// An iterator over all records that also counts and hashes them, and reports progress.
struct HashingRecords<'a> {
    export: StateExport,
    digest: Box<Xxh3>,
    records: u64,
    step: Step,
    total: Option<u64>,
    on_progress: ProgressFn<'a>,
}

impl<'a> HashingRecords<'a> {
    fn new(
        published: &Published,
        (step, total): (Step, Option<u64>),
        on_progress: ProgressFn<'a>,
    ) -> Self {
        let export = StateExport::new(published);
        let digest = Box::new(Xxh3::new());
        Self { export, digest, records: 0, step, total, on_progress }
    }
}

impl Records for HashingRecords<'_> {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        let record = self.export.next()?;
        if let Some((table, key, value)) = &record {
            self.digest.update(&[table.id]);
            for bytes in [key, value] {
                // Hash the length too, so that moving a byte from key to value changes the digest.
                self.digest.update(&(bytes.len() as u64).to_be_bytes());
                self.digest.update(bytes);
            }
            self.records += 1;
        }
        if record.is_none() || self.records.is_multiple_of(RECORDS_PER_REPORT) {
            let Self { step, total, .. } = *self;
            (self.on_progress)(Progress { step, done: self.records, total });
        }
        Ok(record)
    }
}
