//! Reads and writes the data files of backups. Both snapshots and incremental files are bbolt
//! databases with etcd's buckets, followed by a SHA-256.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use bolt::digest::{self, Hasher};
use bolt::{BoltReader, BoltWriter, FileHead};
use bytes::{Buf, Bytes};
use prost::Message;
use proto::leasepb::Lease;
use tokio::task::coop::consume_budget;

use crate::error::Error;
use crate::pending::PendingFile;

/// The bucket with all versions of all keys, ordered by revision.
pub(crate) const KEY_BUCKET: &[u8] = b"key";
pub(crate) const LEASE_BUCKET: &[u8] = b"lease";
pub(crate) const META_BUCKET: &[u8] = b"meta";
/// The key in [`META_BUCKET`] whose value is the revision up to which a member compacts when it
/// starts.
pub(crate) const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";
const FINISHED_COMPACTION: &[u8] = b"finishedCompactRev";
const APPLIED_INDEX: &[u8] = b"consistent_index";
/// The suffix that marks a revision key in [`KEY_BUCKET`] as a deletion.
pub(crate) const TOMBSTONE: u8 = b't';

/// The buffer size for reads and writes. It is large enough to make the cost of system calls
/// negligible.
const BUFFER_BYTES: usize = 256 << 10;

/// Leases by unsigned ID. This is the order of the `lease` bucket, in which negative IDs come last.
pub(crate) type LeaseMap = BTreeMap<u64, Lease>;

/// A data file that is open for reading.
pub(crate) struct BoltInput {
    pub(crate) reader: BoltReader,
    /// The file's name for error messages.
    pub(crate) name: String,
}

impl BoltInput {
    pub(crate) fn open(path: &Path, name: String) -> Result<Self, Error> {
        Ok(Self { reader: BoltReader::open(path)?, name })
    }

    /// Extracts the revision from a [`revision_key`].
    pub(crate) fn parse_revision(&self, mut key: &[u8]) -> Result<i64, Error> {
        let revision = key.try_get_i64();
        revision.map_err(|_| {
            Error::new(format!(
                "{}: {} is not a revision",
                self.name,
                base16ct::lower::encode_string(key)
            ))
        })
    }

    pub(crate) fn decode<M: Message + Default>(&self, record: (Bytes, Bytes)) -> Result<M, Error> {
        let (key, value) = record;
        M::decode(value).map_err(|cause| {
            Error::new(format!(
                "{}: record {}: {cause}",
                self.name,
                base16ct::lower::encode_string(&key)
            ))
        })
    }

    /// Returns the compacted revision, or -1 if there is none.
    pub(crate) fn compact_revision(&self) -> Result<i64, Error> {
        let read = |key| {
            self.reader.get(META_BUCKET, key)?.map_or(Ok(-1), |value| self.parse_revision(&value))
        };
        Ok(read(SCHEDULED_COMPACTION)?.max(read(FINISHED_COMPACTION)?))
    }

    /// Returns the Raft index of the last entry whose effect is in a snapshot.
    pub(crate) fn applied_index(&self) -> Result<Option<u64>, Error> {
        let stored = self.reader.get(META_BUCKET, APPLIED_INDEX)?;
        Ok(stored.and_then(|mut value| value.try_get_u64().ok()))
    }

    pub(crate) fn leases(&self) -> Result<LeaseMap, Error> {
        let leases = self.reader.records(LEASE_BUCKET)?.map(|record| self.decode::<Lease>(record?));
        leases.map(|lease| lease.map(|lease| (lease.id.cast_unsigned(), lease))).collect()
    }
}

/// A data file that is being written. Its methods yield to the runtime periodically, so that the
/// work can be canceled.
pub(crate) struct BoltOutput<'a> {
    writer: BoltWriter<BufWriter<&'a File>>,
    file: &'a PendingFile,
}

impl<'a> BoltOutput<'a> {
    pub(crate) fn new(file: &'a PendingFile) -> Result<Self, Error> {
        // Reserve space for the header pages, which `finish` fills in.
        file.append(&[0; FileHead::BYTES])?;
        Ok(Self {
            writer: BoltWriter::new(BufWriter::with_capacity(BUFFER_BYTES, file.file())),
            file,
        })
    }

    pub(crate) fn start_bucket(&mut self, name: &[u8]) -> Result<(), Error> {
        self.writer.bucket(name).map_err(Error::file("write", self.file.path()))
    }

    pub(crate) async fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        consume_budget().await;
        self.writer.put(key, value).map_err(Error::file("write", self.file.path()))
    }

    pub(crate) async fn put_leases(&mut self, leases: &LeaseMap) -> Result<(), Error> {
        for (id, lease) in leases {
            self.put(&id.to_be_bytes(), &lease.encode_to_vec()).await?;
        }
        Ok(())
    }

    /// Completes the database, and appends its digest.
    pub(crate) async fn finish(self) -> Result<(), Error> {
        let path = self.file.path();
        let (_, head) = self.writer.finish().map_err(Error::file("write", path))?;
        self.file.file().write_all_at(&head.pages(), 0).map_err(Error::file("write", path))?;
        self.file
            .append(&sha256_of_prefix(path, head.size()).await.map_err(Error::file("read", path))?)
    }
}

/// Returns etcd's bbolt key for a revision and sub-revision.
pub(crate) fn revision_key(revision: i64, sub: i64) -> Vec<u8> {
    [&revision.to_be_bytes()[..], b"_", &sub.to_be_bytes()].concat()
}

/// Returns the length of a file, and the digest stored at its end, in hex.
pub(crate) fn length_and_stored_digest(path: &Path) -> Result<(u64, String), Error> {
    let read = |file: File| {
        let length = file.metadata()?.len();
        let mut stored = [0; digest::BYTES];
        file.read_exact_at(&mut stored, length.saturating_sub(digest::BYTES as u64))?;
        Ok((length, base16ct::lower::encode_string(&stored)))
    };
    File::open(path).and_then(read).map_err(Error::file("read", path))
}

/// Returns the length of a file, and the SHA-256 of its entire content, in hex.
pub(crate) async fn length_and_sha256(path: &Path) -> Result<(u64, String), Error> {
    let length = path.metadata().map_err(Error::file("read", path))?.len();
    Ok((
        length,
        base16ct::lower::encode_string(
            &sha256_of_prefix(path, length).await.map_err(Error::file("read", path))?,
        ),
    ))
}

/// Returns whether a file ends with the `expected` digest, and its content matches that digest.
pub(crate) async fn has_digest(path: &Path, expected: &str) -> Result<bool, Error> {
    let (length, stored) = length_and_stored_digest(path)?;
    let computed = sha256_of_prefix(path, length - digest::BYTES as u64).await;
    Ok(base16ct::lower::encode_string(&computed.map_err(Error::file("read", path))?) == expected
        && stored == expected)
}

/// Returns the SHA-256 of the first `length` bytes of a file.
async fn sha256_of_prefix(path: &Path, length: u64) -> io::Result<[u8; digest::BYTES]> {
    let mut file = File::open(path)?.take(length);
    let mut hasher = Hasher::new();
    let mut buffer = vec![0; BUFFER_BYTES];
    while let read @ 1.. = file.read(&mut buffer)? {
        hasher.update(&buffer[..read]);
        consume_budget().await;
    }
    Ok(hasher.finish())
}

#[cfg(test)]
pub(crate) mod samples {
    //! Small databases for tests. Each record has its own revision.

    use proto::mvccpb::KeyValue;

    use super::*;

    fn put(key: &'static str, create_rev: i64, mod_rev: i64, version: i64) -> KeyValue {
        let create_revision = create_rev;
        let mod_revision = mod_rev;
        KeyValue { key: key.into(), create_revision, mod_revision, version, ..KeyValue::default() }
    }

    pub(crate) fn leased_put(key: &'static str, revision: i64, lease: i64) -> KeyValue {
        KeyValue { lease, ..put(key, revision, revision, 1) }
    }

    pub(crate) fn deletion(key: &'static str, revision: i64) -> KeyValue {
        put(key, 0, revision, 0)
    }

    pub(crate) async fn database(records: &[KeyValue], leases: &[i64]) -> BoltInput {
        let file = PendingFile::temporary().expect("the temporary file is created");
        let mut output = BoltOutput::new(&file).expect("the write succeeds");
        output.start_bucket(KEY_BUCKET).expect("the write succeeds");
        for record in records {
            let mut key = revision_key(record.mod_revision, 0);
            key.extend((record.version == 0).then_some(TOMBSTONE));
            output.put(&key, &record.encode_to_vec()).await.expect("the write succeeds");
        }
        output.start_bucket(LEASE_BUCKET).expect("the write succeeds");
        let lease = |&id: &i64| (id.cast_unsigned(), Lease { id, ttl: 100, remaining_ttl: 0 });
        output.put_leases(&leases.iter().map(lease).collect()).await.expect("the write succeeds");
        output.finish().await.expect("the write succeeds");
        BoltInput::open(file.path(), "sample".to_owned()).expect("the sample database opens")
    }
}
