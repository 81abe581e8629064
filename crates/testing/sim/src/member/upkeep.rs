//! A simulated member's `upkeep` (background maintenance, such as corruption checks and repairs):
//! its state machine, and the tasks that use the member's own data.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use raftlog::{LogReader, Marker, Opened};
use state::read::hash_compaction;
use state::{CommonVersion, Published, StateExport};
use units::{NodeId, Revision, Time};
use upkeep::peer_rpc::HashReport;
use upkeep::{COMPACTION_HASHES_MAX, OfflineRepair, TaskError, Upkeep};

use super::queue::ThreadQueue;
use crate::parameters::UpkeepParameters;
use crate::stop::{MemberStop, or_stop};
use crate::store::{MemberStore, collect_records};

/// The upkeep of a running member.
pub(crate) struct RunningUpkeep {
    pub(super) queue: ThreadQueue<Upkeep>,
    /// During a repair, the state machine on the second engine, which holds the received copy.
    pub(crate) copy: RefCell<Option<state::ReplicatedState>>,
    /// The keyspace hashes of the most recent compactions.
    pub(crate) compactions: RefCell<BTreeMap<Revision, HashReport>>,
}

/// A member in an offline repair, which fetches a copy of the data before the member starts.
pub(crate) struct OfflineMember {
    pub(crate) repair: OfflineRepair,
    pub(super) log: Opened,
}

impl RunningUpkeep {
    pub(super) fn new(
        now: Time,
        (node, supported, seed): (NodeId, CommonVersion, u64),
        parameters: &UpkeepParameters,
        state: &Published,
    ) -> Self {
        let config = upkeep::Config {
            node,
            seed,
            name: format!("member {node}"),
            client_urls: vec![format!("http://{node}:2379")],
            supported,
            request_timeout: parameters.request_timeout,
            election_timeout: Duration::from_secs(1),
            checks: parameters.checks,
            auto_repair: parameters.auto_repair,
            supports_second_engine: true,
            speaks_etcd: true,
        };
        let queue = ThreadQueue::new(Upkeep::new(now, config, state));
        Self { queue, copy: RefCell::default(), compactions: RefCell::default() }
    }

    /// Computes and stores the hash for the compaction that this state has scheduled.
    pub(super) fn hash_compaction(
        &self,
        state: &Published,
        previous: Revision,
    ) -> Result<(), MemberStop> {
        let hashed =
            or_stop(hash_compaction(state, previous))?.expect("the history is still there");
        let mut hashes = self.compactions.borrow_mut();
        let revision = state.snapshot.compacted();
        hashes.insert(revision, hashed.into());
        if hashes.len() > COMPACTION_HASHES_MAX {
            hashes.pop_first();
        }
        self.queue.push(upkeep::Event::CompactionHashed(revision));
        Ok(())
    }

    /// Replays the log on the copy, up to this position.
    pub(super) fn replay(
        &self,
        now: Time,
        log: &dyn LogReader,
        to: &Marker,
    ) -> Result<(), TaskError> {
        let mut copy = self.copy.borrow_mut();
        machine_etcd::replay(
            now,
            copy.as_mut().expect("a repair replays only a stored copy"),
            log,
            to,
        )
    }

    /// Replaces the content of the member's engine with the copy.
    pub(super) fn replace(
        &self,
        machine: &MemberStore,
    ) -> Result<Result<state::ReplicatedState, TaskError>, MemberStop> {
        let copy = self.copy.take().expect("a repair installs only a stored copy");
        match machine.replace(&collect_records(&mut StateExport::new(copy.published()))?) {
            Err(state::Halt::Fault(full @ backend::Fault::Full { .. })) => Ok(Err(full.into())),
            replaced => {
                self.compactions.borrow_mut().clear();
                Ok(Ok(replaced?))
            }
        }
    }
}
