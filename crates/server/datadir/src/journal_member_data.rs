//! Opens the local data of a member that uses a journal.
//!
//! Such a member stores an engine, which it can reload from the journal, and a leader record in
//! `member/witness`: the latest term and leader that it has seen.

use std::sync::Arc;

use backend::{Backend, Fault};
use proto::etcdserverpb::AlarmType;
use raftlog::{Identity, Marker, Opened};
use tracing::warn;
use units::{ClusterId, Index, NodeId};

use crate::parts::{LeaderRecordFile, random_id};
use crate::{DataDir, Error, machine};

/// The locked local data of a member that uses a journal: its engine and its leader record.
pub struct JournalMemberData {
    backend: Arc<dyn Backend>,
    /// The applied position and the membership of the engine's state.
    marker: Marker,
    leader_record: LeaderRecordFile,
    was_replaced: bool,
}

impl JournalMemberData {
    /// Opens the local data in a directory that [`DataDir::create`] has prepared.
    ///
    /// An engine that is damaged, or [marked](DataDir::write_repair_marker) as damaged, is moved
    /// aside and replaced with an empty one. The same happens if a CORRUPT alarm was raised for
    /// this member's previous ID. The member gets a new ID at every start, so it would otherwise
    /// escape the alarm and serve corrupt data.
    ///
    /// # Errors
    ///
    /// Fails if another process is using the directory, if the leader record is damaged or was
    /// deleted, or on an I/O error.
    pub fn open(
        data: &DataDir,
        open_engine: impl Fn() -> Result<Arc<dyn Backend>, Fault>,
    ) -> Result<Self, Error> {
        let leader_record = LeaderRecordFile::lock(&data.log)?;
        let open = || -> Result<_, Error> {
            let backend = open_engine()?;
            let published = machine::published(&backend)?;
            let alarms = published.alarms.of(AlarmType::Corrupt);
            if alarms.iter().any(|alarm| Some(NodeId(alarm.member_id)) == leader_record.member()) {
                let file = data.engine.display().to_string();
                let what = "the alarm CORRUPT names this member".to_owned();
                return Err(Error::Engine(Fault::Corrupt { file, what }));
            }
            Ok((backend, machine::marker(&published)))
        };
        let replace = |reason: &str| -> Result<_, Error> {
            let path = data.set_engine_aside()?;
            warn!(
                "error" = reason,
                "path" = %path.display(),
                "set the damaged engine aside; loading the state from the journal"
            );
            open()
        };
        let ((backend, marker), was_replaced) = match data.most_severe_repair_marker()? {
            Some((_, reason)) => (replace(&reason)?, true),
            None => match open() {
                Err(Error::Engine(fault @ Fault::Corrupt { .. })) => {
                    (replace(&fault.to_string())?, true)
                }
                result => (result?, false),
            },
        };
        data.clean_up_repair()?;
        let local_data = Self { backend, marker, leader_record, was_replaced };
        if local_data.has_state() && local_data.leader_record.cluster().is_none() {
            return Err(Error::DataDir(format!(
                "the witness in {} is missing, so the member cannot verify the journal: remove the \
                 data directory, and the member loads its state from the journal again",
                data.log.display()
            )));
        }
        Ok(local_data)
    }

    /// Returns whether [`open`](Self::open) replaced a damaged engine with an empty one.
    #[must_use]
    pub fn was_replaced(&self) -> bool {
        self.was_replaced
    }

    /// Returns whether the engine has applied any entry.
    #[must_use]
    pub fn has_state(&self) -> bool {
        self.marker.position.index > Index(0)
    }

    /// Returns the cluster that the local data belongs to, or `None` if there is no data yet.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.leader_record
            .cluster()
            .filter(|_| self.has_state() || self.leader_record.has_seen_leader())
    }

    /// Picks a new random member ID. Returns the engine, and an empty log that continues from its
    /// applied index. The directory stays locked until the log is dropped.
    ///
    /// # Errors
    ///
    /// Fails if the local data belongs to a different cluster, or on an I/O error.
    pub fn into_stores(self, cluster: ClusterId) -> Result<(Arc<dyn Backend>, Opened), Error> {
        if let Some(local) = self.cluster().filter(|local| *local != cluster) {
            return Err(Error::DataDir(format!(
                "the data directory belongs to cluster {local}, but the cluster in the journal has \
                 the ID {cluster}: check --journal and --journal-cluster; if the cluster was \
                 created again or restored, remove the data directory, after saving its data with \
                 etcdutl snapshot save --data-dir if that is needed"
            )));
        }
        let identity = Identity { node: NodeId(random_id()), cluster };
        Ok((self.backend, self.leader_record.into_log(identity, &self.marker)?))
    }
}

#[cfg(test)]
mod tests;
