//! Lets a member start on the data directory of a stopped member of etcd, by converting it in
//! place. `import.rs` writes the new files, or `beside.rs` if the other members run. `exchange.rs`
//! puts them into the places of the old ones.

use std::fs;
use std::path::{Path, PathBuf};

use lifecycle::peer_versions::Others;
use state::Member;

use super::beside::OpenImport;
use super::exchange::Exchange;
use super::import::{EtcdFiles, Import, hold};
use super::{separate, snap_folder, wal_folder};
use crate::directory::{Owner, log_folder, refused};
use crate::progress::Tell;
use crate::source::Source;
use crate::target::{Target, lock, undone};
use crate::{ChosenStores, Error, PartNames, Progress};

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
    pub chosen: ChosenStores,
}

/// Finds out what these members do.
type Ask<'a> = &'a mut dyn FnMut(&[Member]) -> Result<Others, Error>;

/// Converts the data directory if it is etcd's, or continues a conversion that was interrupted. If
/// an earlier version has converted it to a separate directory, moves that data back. Afterwards
/// all data of the member is in the data directory and the directory of the log.
///
/// The other members must be [stopped](Others::Stopped).
///
/// # Errors
///
/// Another process uses the directory, its data cannot be converted, or the disk fails. The
/// directory is then either etcd's as before, or the next call continues.
pub fn adopt(adoption: &Adoption, tell: &mut dyn FnMut(Progress)) -> Result<(), Error> {
    adopt_beside(adoption, &mut |_| Ok(Others::Stopped), tell)
}

/// Like [`adopt`], but the other members may run.
///
/// `ask` gets the other members that the directory lists. It is called at most once, before the
/// database is read. It is not called if there are no others, or if no conversion begins.
///
/// # Errors
///
/// As [`adopt`]. If `ask` fails, or if the member cannot run beside etcd, the directory stays
/// etcd's.
pub fn adopt_beside(
    adoption: &Adoption,
    ask: &mut dyn FnMut(&[Member]) -> Result<Others, Error>,
    tell: &mut dyn FnMut(Progress),
) -> Result<(), Error> {
    if adoption.task()?.is_none() {
        return Ok(());
    }
    let _lock = lock(&adoption.data_dir.join("member"))?;
    let exchange = Exchange::new(&adoption.data_dir, adoption.wal_dir.as_deref());
    // Another process may have done the work before this one got the lock.
    let _sources = match adoption.task()? {
        None => return Ok(()),
        Some(Task::Continue) => Vec::new(),
        Some(Task::Convert) if adoption.is_unused() => {
            let snap = snap_folder(&adoption.data_dir);
            return fs::remove_dir(&snap).map_err(|error| refused("removing", &snap, &error));
        }
        Some(Task::Convert) => vec![adoption.convert(&exchange, ask, tell)?],
        Some(Task::MoveBack(separate)) => {
            let sources = adoption.hold_with(&separate)?;
            exchange.begin()?;
            exchange.note_separate()?;
            exchange.commit()?;
            sources
        }
    };
    exchange.finish()
}

/// What must happen before a member can open its directory.
enum Task {
    Convert,
    /// The member's data is in this separate directory.
    MoveBack(PathBuf),
    Continue,
}

impl Adoption {
    /// Whether [`adopt`] has anything to do.
    ///
    /// # Errors
    ///
    /// When the directory cannot be read.
    pub fn is_needed(&self) -> Result<bool, Error> {
        Ok(self.task()?.is_some())
    }

    fn task(&self) -> Result<Option<Task>, Error> {
        let owner = Owner::of(&self.data_dir)?;
        if owner == Owner::Converting {
            return Ok(Some(Task::Continue));
        }
        let converts =
            owner == Owner::Etcd && self.chosen.log.is_durable() && self.chosen.engine.is_durable();
        Ok(separate::find(&self.data_dir)?
            .map(Task::MoveBack)
            .or(converts.then_some(Task::Convert)))
    }

    fn wal(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| wal_folder(&self.data_dir))
    }

    /// Whether etcd has ended before it created its first file.
    fn is_unused(&self) -> bool {
        let snap = fs::read_dir(snap_folder(&self.data_dir));
        !self.wal().exists() && snap.is_ok_and(|mut entries| entries.next().is_none())
    }

    /// Writes the new files, and commits the exchange. Returns the locks on etcd's files.
    fn convert(
        &self,
        exchange: &Exchange<'_>,
        ask: Ask<'_>,
        tell: Tell<'_>,
    ) -> Result<Source, Error> {
        let source = hold(&self.data_dir, self.wal())?;
        let written = exchange.begin().and_then(|()| {
            let target = Target::begin(&exchange.new_root(), &[])?;
            let settings = (&self.chosen, self.learners_max);
            let files = EtcdFiles::open(&self.data_dir, &source, &target, tell)?;
            let members = files.others()?;
            let others = if members.is_empty() { Ok(Others::Stopped) } else { ask(&members) };
            match others? {
                Others::Stopped => {
                    Import::of(files, settings, &target, tell)?
                        .into_member(&self.chosen, &target)?;
                }
                Others::Running { outdated } => {
                    let import = OpenImport { root: &self.data_dir, files, outdated };
                    import.into_member(settings, &target, tell)?;
                }
            }
            target.finish(&self.chosen.names)
        });
        written.map_err(|error| undone(error, exchange.abandon()))?;
        exchange.commit()?;
        Ok(source)
    }

    /// Locks the files of the separate directory, and those of etcd.
    fn hold_with(&self, separate: &Path) -> Result<Vec<Source>, Error> {
        let (member, names) = (separate.join("member"), PartNames::of(separate)?);
        let ours = [member.join(log_folder(&names.log)), member.join(&names.engine)];
        let theirs = [self.wal(), snap_folder(&self.data_dir)];
        // A repair can leave a member without an engine, and etcd's log may have been removed.
        let existing = |[one, other]: [PathBuf; 2]| match (one.exists(), other.exists()) {
            (true, true) => Some([one, other]),
            (true, false) => Some([one.clone(), one]),
            (false, true) => Some([other.clone(), other]),
            (false, false) => None,
        };
        [ours, theirs].into_iter().filter_map(existing).map(Source::hold).collect()
    }
}
