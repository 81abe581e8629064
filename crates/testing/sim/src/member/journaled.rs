//! The start of a member whose entries are in a journal.

use std::mem;

use raftlog::memory;
use units::{HardState, Index, Time};

use super::{LoadedStorage, Member};
use crate::parameters::Parameters;
use crate::stop::MemberStop;

impl Member {
    /// Takes the engine and the witness of a member that has ended. The witness is the last hard
    /// state that was synced.
    pub(crate) fn inherit(&mut self, previous: &mut Self) {
        mem::swap(&mut self.disk, &mut previous.disk);
        self.disk_owner = previous.disk_owner;
        let hard_state = HardState { commit: Index(0), ..previous.durable.hard_state() };
        self.durable.buffer(&[], Some(hard_state));
        self.durable.record_sync();
    }

    /// Starts the member with a new log in memory, which begins at the engine's position.
    pub(crate) fn start_journaled(
        &mut self,
        now: Time,
        run: (u64, &Parameters),
    ) -> Result<(), MemberStop> {
        assert_eq!(self.incarnation, 0, "each start has a new ID");
        let machine = self.open_engine(run.1)?;
        let (applied, disk) = (machine.0.applied(), memory::Disk::new());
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
