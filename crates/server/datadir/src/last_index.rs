//! Reads how far the Raft log of a stopped member reaches, without copying its data.

use std::path::Path;

use units::Index;

use crate::clean_stop::engine_progress;
use crate::convert::{StoppedMember, check_stores_exist, log_site};
use crate::{Error, Parts, restore_ownership};

/// Returns the index of the last Raft entry that a stopped member has. Like a start of the member,
/// this may repair the end of its log.
///
/// # Errors
///
/// Fails if a server is using the directory, or if the directory is empty or damaged.
pub fn last_index(parts: &Parts, root: &Path, wal_dir: Option<&Path>) -> Result<Index, Error> {
    let StoppedMember { root, stores, log, engine } = StoppedMember::find(parts, root, wal_dir)?;
    check_stores_exist(&stores, &log, &engine)?;
    let read = || {
        let backend = stores.engine.open_for_tools(&engine).map_err(Error::Engine)?;
        let progress = engine_progress(&root.join("member"), &*backend)?;
        let opened = stores.log.open_for_engine(&log_site(&log), &progress);
        Ok(opened.map_err(Error::Raftlog)?.last.index)
    };
    let index = read();
    restore_ownership(&root, wal_dir).and(index)
}
