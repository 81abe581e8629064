//! Lets a member start on the data directory of a stopped member of etcd.
//!
//! ```text
//!   member/snap/db ──► new engine, compared record by record
//!   member/wal ──► copy ──► committed entries: applied to the new engine
//!                      └──► term, vote and the other entries: new log
//! ```
//!
//! The old directory is only read. Later starts find the new one by its name.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use raftlog::Opened;
use rustix::fs::{Access, access};
use state::Members;
use state::database::{self, CLUSTER, CLUSTER_VERSION, CONSISTENT_INDEX, META};
use units::{Index, Position, Time};
use xxhash_rust::xxh3::xxh3_128;

use super::database::{Database, create, release};
use super::{DB, WAL, entries, is_of_etcd, snap, snap_folder, wal_folder};
use crate::convert::site;
use crate::directory::{log_folder, refused};
use crate::progress::Tell;
use crate::source::Source;
use crate::target::Target;
use crate::{Chosen, Error, Parts, Progress, log, machine};

/// The name of the new directory, or the extension of its name.
const NEW: &str = "etcdd";

/// The file in the new directory that has the fingerprint of the old one.
const ORIGIN: &str = "member/origin";

/// The beginning of a database that contains both meta pages, with any size of pages. etcd changes
/// them at each start.
const FINGERPRINT_BYTES: u64 = 128 << 10;

/// The settings of a member that may find a directory of etcd.
#[derive(Clone, Debug)]
pub struct Adoption {
    /// `--data-dir`
    pub data_dir: PathBuf,
    /// `--wal-dir`
    pub wal_dir: Option<PathBuf>,
    /// `--max-learners`, with which etcd has applied its entries too.
    pub learners_max: usize,
    /// The parts of the member.
    pub chosen: Chosen,
}

/// If the data directory is etcd's, returns the one that the member uses instead, and creates it
/// unless it exists. The new directory contains the raft log too.
///
/// # Errors
///
/// etcd uses the directory or has used it since the conversion, its data cannot be converted, or
/// the disk fails. No new directory is left then.
pub fn adopt(
    adoption: &Adoption,
    tell: &mut dyn FnMut(Progress),
) -> Result<Option<PathBuf>, Error> {
    let Adoption { data_dir: root, wal_dir, chosen, .. } = adoption;
    let found = adopted(root)?;
    if found.is_some() || !is_of_etcd(root) || !(chosen.log.keeps() && chosen.engine.keeps()) {
        return Ok(found);
    }
    let wal = wal_dir.clone().unwrap_or_else(|| wal_folder(root));
    let source = hold(root, wal)?;
    let new = place(root)?;
    let target = Target::begin(&new, &[&root.join("member")])?;
    target.undo_on_error(|| {
        adoption.convert(&source, &target, tell)?;
        let (origin, fingerprint) = (new.join(ORIGIN), fingerprint(root)?);
        let written = create(&origin).and_then(|mut file| {
            file.write_all(fingerprint.as_bytes())?;
            file.sync_all()
        });
        written.map_err(|error| refused("writing", &origin, &error))?;
        target.finish(&chosen.names)
    })?;
    Ok(Some(new))
}

/// The finished directory that was converted from this one, if there is one.
pub(crate) fn adopted(root: &Path) -> Result<Option<PathBuf>, Error> {
    let (inside, beside) = (root.join(NEW), sibling(root));
    let new = match (is_converted(&inside)?, is_converted(&beside)?) {
        (false, false) => return Ok(None),
        (true, false) => inside,
        (false, true) => beside,
        (true, true) => {
            return Err(Error::DataDir(format!(
                "both {} and {} were converted from etcd's data: remove the one that is not wanted",
                inside.display(),
                beside.display()
            )));
        }
    };
    let origin = new.join(ORIGIN);
    let noted = fs::read_to_string(&origin).map_err(|error| refused("reading", &origin, &error))?;
    if is_of_etcd(root) && fingerprint(root)? == noted {
        return Ok(Some(new));
    }
    // Only the operator knows which data is wanted. A wrong choice would lose writes.
    let (root, new) = (root.display(), new.display());
    Err(Error::DataDir(format!(
        "etcd's data in {root} was changed or removed after it was converted to {new}: to continue \
         with the converted data, use --data-dir={new}; otherwise remove {new}"
    )))
}

/// Whether a conversion has finished this directory. It is an error if the directory cannot be
/// read, because another conversion would lack its writes.
fn is_converted(new: &Path) -> Result<bool, Error> {
    let has_origin = || new.join(ORIGIN).try_exists().map_err(|error| refused("stat", new, &error));
    Ok(new.is_dir() && has_origin()? && !Target::is_free(new)?)
}

/// Locks the files of a member of etcd.
fn hold(root: &Path, wal: PathBuf) -> Result<Source, Error> {
    if !wal.is_dir() {
        return Err(Error::DataDir(format!(
            "{} has data of etcd, but its raft log in {} is missing: name it with --wal-dir",
            root.display(),
            wal.display()
        )));
    }
    Source::hold([wal, snap_folder(root)])
}

/// Copies the log of etcd and opens the copy, because opening a log changes its files.
fn open_log(source: &Source, copy: PathBuf, tell: Tell<'_>) -> Result<Opened, Error> {
    let (_, part) = Parts::compiled_in().logs.choose(Some(WAL))?;
    source.copy(std::slice::from_ref(&copy), tell)?;
    part.open(&site(&copy)).map_err(|fault| {
        // The copy is removed, so the error must name the original.
        let (copy, original) = (copy.to_string_lossy(), source.log().to_string_lossy());
        Error::DataDir(fault.to_string().replace(&*copy, &original))
    })
}

/// The path beside the directory, also if `root` is a link or ends with a dot.
fn sibling(root: &Path) -> PathBuf {
    root.canonicalize().unwrap_or_else(|_| root.to_owned()).with_added_extension(NEW)
}

/// Where the new directory is created. If the old one is a volume, its parent is on another disk or
/// disappears with a container. The new one is then inside it, beside `member`.
fn place(root: &Path) -> Result<PathBuf, Error> {
    let device = |path: &Path| {
        fs::metadata(path).map(|about| about.dev()).map_err(|error| refused("stat", path, &error))
    };
    let above = root.join("..");
    let has_room = device(root)? == device(&above)?
        && !is_mounted(root)
        && access(&above, Access::WRITE_OK).is_ok();
    Ok(if has_room { sibling(root) } else { root.join(NEW) })
}

/// Whether the directory is a mount point. A bind mount can have the same device as its parent.
#[cfg(target_os = "linux")]
fn is_mounted(root: &Path) -> bool {
    use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
    statx(CWD, root, AtFlags::empty(), StatxFlags::empty())
        .is_ok_and(|about| about.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

#[cfg(not(target_os = "linux"))]
fn is_mounted(_root: &Path) -> bool {
    false
}

fn fingerprint(root: &Path) -> Result<String, Error> {
    let (path, mut head) = (snap_folder(root).join(DB), Vec::new());
    let read = File::open(&path).and_then(|db| db.take(FINGERPRINT_BYTES).read_to_end(&mut head));
    read.map_err(|error| refused("reading", &path, &error))?;
    Ok(format!("{:032x}\n", xxh3_128(&head)))
}

impl Adoption {
    fn convert(&self, source: &Source, target: &Target, tell: Tell<'_>) -> Result<(), Error> {
        let opened = open_log(source, target.scratch.join("log"), tell)?;
        let folder = snap_folder(&self.data_dir);
        let (database, stored) = open_database(&folder, &opened)?;
        // etcd does not sync a new commit index, but it applies only committed entries.
        let commit = opened.hard_state.commit.max(stored);
        if commit == Index(0) {
            let text = "has not joined its cluster yet: remove it, and start again";
            return Err(Error::DataDir(format!(
                "the member in {} {text}",
                self.data_dir.display()
            )));
        }
        let (members, position) = members(&database, &folder, &opened, stored)?;
        let backend = database.load(&self.chosen, target, tell)?;
        database::set_members(&*backend, &members, position)?;
        let mut machine = machine::open(&backend, self.learners_max)?;
        let auth = machine.published().auth.clone();
        let mut translate = |entry| entries::of_etcd(entry, stored, &auth, source.log());
        log::each_chunk(&opened, position.index, &mut |chunk| {
            let committed = chunk.into_iter().take_while(|entry| entry.index <= commit);
            let committed: Result<Vec<_>, _> = committed.map(translate).collect();
            machine.apply(Time::default(), &committed?)?;
            Ok(())
        })?;
        machine::compact(&mut machine)?;
        backend.sync()?;
        let folder = target.member.join(log_folder(&self.chosen.names.log));
        let new = self.chosen.log.create(&site(&folder), opened.identity)?;
        log::copy(&opened, new, &machine::marker(machine.published()), &mut translate)
    }
}

/// Opens the database that belongs to the log. Also returns the last index whose effect it has.
fn open_database(folder: &Path, log: &Opened) -> Result<(Database, Index), Error> {
    let open = |path: &Path| -> Result<_, Error> {
        let database = Database::open(path)?;
        let parse = |bytes: &[u8]| bytes.try_into().ok().map(u64::from_be_bytes);
        let index = database.file().value(META, CONSISTENT_INDEX, parse)?;
        Ok((database, Index(index.unwrap_or(0))))
    };
    let (first, last) = (log.marker.position.index, log.last.index);
    let (mut database, mut stored) = open(&folder.join(DB))?;
    // The member may have stopped before it installed a database that it had received.
    let received = folder.join(format!("{:016x}.snap.db", first.0));
    if stored < first && received.exists() {
        (database, stored) = open(&received)?;
        if stored > last {
            return Err(Error::DataDir(format!(
                "{} is not installed yet: start the member with etcd, and stop it with SIGTERM",
                received.display()
            )));
        }
    }
    if (first..=last).contains(&stored) {
        return Ok((database, stored));
    }
    Err(Error::DataDir(format!(
        "{} has the entries up to {stored}, but the raft log reaches from {first} to {last}: \
         replace this member, or restore it with etcdutl snapshot restore --skip-hash-check",
        folder.join(DB).display()
    )))
}

/// The members at some position of the log, from which on the entries must be applied.
fn members(
    database: &Database,
    folder: &Path,
    log: &Opened,
    stored: Index,
) -> Result<(Members, Position), Error> {
    let marker = log.marker.position;
    // Before etcd 3.6, the list in the database can lack changes, or have members of the cluster
    // from which a snapshot was restored.
    if database.version(CLUSTER, CLUSTER_VERSION)? < Some(release(6)) {
        return Ok((snap::read(folder, marker)?, marker));
    }
    let run = log.runs.iter().rfind(|run| run.first <= stored);
    let term = run.map_or(marker.term, |run| run.term);
    Ok((database.file().members()?, Position { term, index: stored }))
}
