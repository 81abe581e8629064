//! Implements the local log of a member that uses a journal.
//!
//! The journal stores the entries, so this log keeps them only in memory. It persists just a
//! *leader record*, in `member/witness/reign`: the latest term and leader that the member has seen.
//! After a restart, the member uses the record to verify that the journal still contains its
//! history. The file has this format:
//!
//! ```text
//! magic   cluster: u64   member: u64   term: u64   leader: u64   checksum: u32
//! ```
//!
//! Numbers are little-endian. The checksum is the CRC-32C of the bytes before it.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut};
use home::LockableFile;
use raftlog::memory::Disk;
use raftlog::{Fault, Identity, LogReader, Marker, Opened, RaftLog};
use units::{ClusterId, Entry, HardState, NodeId, Term};

use super::log::{LogPart, LogSite};
use crate::Error;
use crate::target::{create_dirs, create_file, lock_dir};

const MAGIC: &[u8] = b"etcdd witness 1\n";

/// The name of the record's file, and its temporary name while it is being written.
const FILE: &str = "reign";
const TEMPORARY_FILE: &str = "reign.tmp";

/// Opens the log of a stopped journal member, for offline tools. The opened log has no entries.
pub(super) struct JournalMemberLogPart;

/// The leader record's file, in a directory that stays locked while this value exists.
pub(crate) struct LeaderRecordFile {
    directory: PathBuf,
    stored: Option<LeaderRecord>,
    _lock: LockableFile,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct LeaderRecord {
    /// The cluster ID, and the member ID of the last start.
    identity: Identity,
    term: Term,
    leader: Option<NodeId>,
}

/// An in-memory log that persists each new term and vote as the leader record. With a journal, the
/// vote in the hard state is the leader that the member has seen.
struct JournalMemberLog {
    entries: Box<dyn RaftLog>,
    identity: Identity,
    file: LeaderRecordFile,
}

impl LeaderRecordFile {
    /// Creates the directory if it is missing, locks it, and reads the record.
    pub(crate) fn lock(directory: &Path) -> Result<Self, Error> {
        create_dirs(directory)?;
        let dir_lock = lock_dir(directory)?;
        let path = directory.join(FILE);
        let damaged = || Fault::Corrupt {
            file: path.display().to_string(),
            offset: 0,
            what:
                "the member cannot verify the journal without it; remove the data directory, and \
                   the member loads its state from the journal again"
                    .to_owned(),
        };
        let stored = match fs::read(&path) {
            Ok(bytes) => Some(LeaderRecord::decode(&bytes).ok_or_else(damaged)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(io_fault("reading", &path, &error).into()),
        };
        Ok(Self { directory: directory.to_owned(), stored, _lock: dir_lock })
    }

    /// Returns the cluster ID of the last start.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.stored.map(|record| record.identity.cluster)
    }

    /// Returns the member ID of the last start.
    pub(crate) fn member(&self) -> Option<NodeId> {
        self.stored.map(|record| record.identity.node)
    }

    /// Returns whether the member has ever seen a leader.
    pub(crate) fn has_seen_leader(&self) -> bool {
        self.stored.is_some_and(|record| record.leader.is_some())
    }

    /// Persists the identity, and returns an empty log that continues after `marker`. The caller
    /// must have checked that any stored term and leader belong to this cluster.
    pub(crate) fn into_log(mut self, identity: Identity, marker: &Marker) -> Result<Opened, Fault> {
        let (term, vote) =
            self.stored.map_or((Term(0), None), |record| (record.term, record.leader));
        self.store(LeaderRecord { identity, term, leader: vote })?;
        let hard_state = HardState { term, vote, commit: marker.position.index };
        let mut entries = Disk::new().create(identity)?.log;
        entries.install(marker)?;
        entries.append(&[], Some(hard_state))?;
        Ok(Opened {
            log: Box::new(JournalMemberLog { entries, identity, file: self }),
            identity,
            hard_state,
            marker: marker.clone(),
            runs: Vec::new(),
            last: marker.position,
            repaired: None,
        })
    }

    /// Atomically and durably replaces the record, if it has changed.
    fn store(&mut self, record: LeaderRecord) -> Result<(), Fault> {
        if self.stored == Some(record) {
            return Ok(());
        }
        let temporary = self.directory.join(TEMPORARY_FILE);
        let path = self.directory.join(FILE);
        let written = create_file(&temporary).and_then(|mut file| {
            file.write_all(&record.encode())?;
            file.sync_all()?;
            fs::rename(&temporary, &path)?;
            // Sync the parent too, because the directory itself may be new.
            self.directory.ancestors().take(2).try_for_each(home::fsync_dir)
        });
        written.map_err(|error| io_fault("writing", &path, &error))?;
        self.stored = Some(record);
        Ok(())
    }
}

impl LeaderRecord {
    fn encode(self) -> Vec<u8> {
        let Identity { node, cluster } = self.identity;
        let mut bytes = MAGIC.to_vec();
        for number in [cluster.0, node.0, self.term.0, self.leader.map_or(0, |leader| leader.0)] {
            bytes.put_u64_le(number);
        }
        let checksum = crc32c::crc32c(&bytes);
        bytes.put_u32_le(checksum);
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (payload, checksum) = bytes.split_last_chunk::<4>()?;
        let is_intact = crc32c::crc32c(payload) == u32::from_le_bytes(*checksum);
        let mut rest = payload.strip_prefix(MAGIC).filter(|_| is_intact)?;
        let mut number = || rest.try_get_u64_le().ok();
        let identity = Identity { cluster: ClusterId(number()?), node: NodeId(number()?) };
        let term = Term(number()?);
        let leader = number()?;
        Some(Self { identity, term, leader: (leader != 0).then_some(NodeId(leader)) })
    }
}

impl RaftLog for JournalMemberLog {
    fn append(&mut self, entries: &[Entry], hard_state: Option<HardState>) -> Result<(), Fault> {
        if let Some(HardState { term, vote, .. }) = hard_state {
            self.file.store(LeaderRecord { identity: self.identity, term, leader: vote })?;
        }
        self.entries.append(entries, hard_state)?;
        // The in-memory log buffers every change until the next sync, so sync now to free that
        // memory.
        self.entries.sync()
    }

    fn sync(&mut self) -> Result<(), Fault> {
        self.entries.sync()
    }

    fn trim(&mut self, marker: &Marker) -> Result<(), Fault> {
        self.entries.trim(marker)
    }

    fn install(&mut self, marker: &Marker) -> Result<(), Fault> {
        self.entries.install(marker)
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        self.entries.reader()
    }
}

impl LogPart for JournalMemberLogPart {
    fn is_there(&self, site: &LogSite<'_>) -> Result<bool, Fault> {
        let path = site.directory.join(FILE);
        path.try_exists().map_err(|error| io_fault("reading", &path, &error))
    }

    fn create(&self, site: &LogSite<'_>, _: Identity) -> Result<Opened, Fault> {
        Err(foreign_fault(site, "only a member that has reached its journal creates a witness"))
    }

    fn open(&self, site: &LogSite<'_>) -> Result<Opened, Fault> {
        let file = LeaderRecordFile::lock(site.directory).map_err(|error| match error {
            Error::Raftlog(fault) => fault,
            other => foreign_fault(site, &other.to_string()),
        })?;
        let record = file.stored.ok_or_else(|| foreign_fault(site, "it has no witness"))?;
        file.into_log(record.identity, &Marker::default())
    }
}

fn foreign_fault(site: &LogSite<'_>, reason: &str) -> Fault {
    Fault::Foreign { directory: site.directory.display().to_string(), what: reason.to_owned() }
}

fn io_fault(operation: &str, path: &Path, error: &io::Error) -> Fault {
    Fault::Io {
        doing: format!("{operation} {}", path.display()),
        error: go::os_error_message(error),
    }
}
