//! Starts a member whose log is stored in a journal. Such a member gets a new ID on each start, and
//! reuses the disk of its predecessor.

use std::mem;

use raftlog::memory;
use units::{HardState, Index, Time};

use super::{LoadedStorage, Member};
use crate::parameters::Parameters;
use crate::stop::MemberStop;

impl Member {
    /// Takes over the engine and the last synced hard state of a member that has stopped.
    pub(crate) fn inherit(&mut self, previous: &mut Self) {
        mem::swap(&mut self.disk, &mut previous.disk);
        self.disk_owner = previous.disk_owner;
        let hard_state = HardState { commit: Index(0), ..previous.durable.hard_state() };
        self.durable.buffer(&[], Some(hard_state));
        self.durable.record_sync();
    }

    /// Starts the member with a new in-memory log that begins at the engine's applied position.
    pub(crate) fn start_journaled(
        &mut self,
        now: Time,
        run: (u64, &Parameters),
    ) -> Result<(), MemberStop> {
        assert_eq!(self.incarnation, 0, "each start has a new ID");
        let machine = self.open_engine(run.1)?;
        let applied = machine.0.applied();
        let disk = memory::Disk::new();
        let mut log = disk.create(self.identity())?.log;
        log.append(&[], Some(self.durable.hard_state()))?;
        log.install(&applied)?;
        drop(log);
        let opened = disk.open()?;
        let start = consensus::Start::of(&opened, &applied);
        let start = start.expect("the log begins at the engine's position");
        self.run(now, LoadedStorage { log: opened, machine, start }, run, false);
        Ok(())
    }
}
