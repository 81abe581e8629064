//! Simulates offline repairs: a member that has no engine or an outdated log fetches a copy of the
//! data from a peer before it starts.

use units::{NodeId, Time};
use upkeep::OfflineRepair;

use super::World;
use crate::checks::Violation;
use crate::member::MemberOutput;
use crate::store::{config, load};

impl World {
    /// Runs `act` on the member's offline repair, if it has one, and passes the time of the
    /// member's clock. Then executes the repair's effects.
    pub(super) fn with_offline_repair(
        &mut self,
        id: NodeId,
        act: impl FnOnce(&mut OfflineRepair, Time),
    ) -> Result<(), Violation> {
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        let Some(repair) = member.offline.as_mut().map(|it| &mut it.repair) else { return Ok(()) };
        act(repair, member.clock.read(self.now));
        let effects: Vec<_> = std::iter::from_fn(|| repair.poll()).collect();
        match repair.outcome().cloned() {
            None => effects.into_iter().try_for_each(|effect| self.perform_upkeep(id, effect)),
            Some(Ok(_)) => self.install_copy(id),
            Some(Err(error)) => {
                self.count("repair at a start failed");
                self.log.add(self.now, || format!("{id} cannot be repaired: {error}"));
                self.kill(id)
            }
        }
    }

    fn install_copy(&mut self, id: NodeId) -> Result<(), Violation> {
        let (records, copy) = self.tasks_of(id).copy.take().expect("a verified copy was stored");
        let machine = load(&records, config(id, &self.parameters)).expect("it was opened before");
        self.upkeep_checks.check_repair(&self.checks, (id, &copy), machine.published())?;
        self.log.add(self.now, || {
            format!("{id} adopts a copy of {}", copy.snapshot_metadata.position.index)
        });
        self.crash_in_copy_install(id);
        let member = self.members.get_mut(&id).expect("the member exists");
        if let Err(stop) = member.install_copy(&records, &copy.snapshot_metadata) {
            self.count("adoption of a copy interrupted");
            return self.finish_step(id, MemberOutput::with_effects(Err(stop)));
        }
        member.is_suspect = false;
        member.is_wiped = false;
        self.count("member repaired at a start");
        self.start(id)
    }
}
