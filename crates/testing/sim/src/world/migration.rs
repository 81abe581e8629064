//! Simulates migration between an etcdd-only cluster and a mixed cluster. The operator *reopens* a
//! cluster to make it mixed, and *finishes* the migration to make it etcdd-only again.
//!
//! etcd itself is not simulated. A scenario can have a member respond to peer RPCs as etcd would.

use std::sync::Arc;

use bytes::Bytes;
use state::admission::{AvailableSpace, ProposedWrite, check_write};
use state::mixed::{ClusterTransition, transition};
use state::read::hash_kv;
use state::{Command, Published};
use units::{Entry, EntryKind, Index, NodeId, Revision};
use upkeep::peer_rpc::{PeerRequest, PeerResponse};
use upkeep::{Event, PeerRequestId, RequestError, UpgradeAction};

use super::World;
use crate::checks::{Violation, ensure};
use crate::member::NEWEST;
use crate::stop::or_stop;

impl World {
    /// Sends `etcdctl migrate finish` or `etcdctl migrate reopen` to a member.
    pub(crate) fn migrate(
        &mut self,
        by: NodeId,
        transition: ClusterTransition,
    ) -> Result<(), Violation> {
        self.log.add(self.now, || format!("{by} is asked for {transition:?}"));
        // Count down from the maximum, because the IDs of peer RPCs count up.
        let id = PeerRequestId(u64::MAX - self.clients.next_ticket().0);
        self.tasks_of(by).operator_requests.insert(id);
        self.send_to_upkeep(by, Event::Migrate { id, transition })
    }

    /// Sends `etcdctl upgrade finish` to a member.
    pub(crate) fn finish_upgrade(&mut self, by: NodeId) -> Result<(), Violation> {
        self.log.add(self.now, || format!("{by} is asked to finish the upgrade"));
        let id = PeerRequestId(u64::MAX - self.clients.next_ticket().0);
        self.tasks_of(by).operator_requests.insert(id);
        self.send_to_upkeep(by, Event::Upgrade { id, action: UpgradeAction::Finish })
    }

    /// Requests one of the two transitions at random. The cluster is reopened for the newest etcd
    /// version, because the model implements only the rules of that version.
    pub(crate) fn migrate_at_random(&mut self, by: NodeId) -> Result<(), Violation> {
        let reopens = self.nemesis.permille(600);
        let reopen = ClusterTransition::Reopen(NEWEST.version);
        self.migrate(by, if reopens { reopen } else { ClusterTransition::Finish })
    }

    pub(super) fn on_operator_response(&mut self, id: NodeId, response: Option<&PeerResponse>) {
        self.log.add(self.now, || format!("{id} answers the operator with {response:?}"));
        self.count(match response {
            Some(PeerResponse::Releases(status)) if status.obstacles.is_empty() => {
                "upgrade finished"
            }
            Some(PeerResponse::Releases(_)) => "upgrade prevented",
            Some(PeerResponse::Done(())) => "migration done",
            Some(PeerResponse::Blocked(_)) => "migration prevented",
            Some(PeerResponse::Refused(_)) => "migration refused",
            _ => unreachable!("an operator cannot get {response:?}"),
        });
    }

    /// Returns the published state of a member, if it is running.
    pub(crate) fn published_at(&self, id: NodeId) -> Option<Arc<Published>> {
        Some(self.members.get(&id)?.running.as_ref()?.store.published())
    }

    /// Takes a member out of service, as happens when it cannot apply an entry.
    #[cfg(test)]
    pub(crate) fn leave_service(&mut self, id: NodeId) -> Result<(), Violation> {
        use machine_etcd::MachineRequest;
        self.with_member(id, |running, _| {
            running.send_to_machine(MachineRequest::LeaveService(
                upkeep::TaskId(u64::MAX),
                String::new(),
            ));
            Ok(())
        })
    }

    /// Returns whether a member is running, but does not serve its data.
    pub(crate) fn is_out_of_service(&self, id: NodeId) -> bool {
        self.published_at(id).is_some_and(|state| state.out_of_service().is_some())
    }

    /// Returns whether a member would propose this client command, given the features that its
    /// cluster supports.
    pub(crate) fn may_propose(&self, id: NodeId, command: &Command) -> bool {
        match self.published_at(id).filter(|state| state.mixed_version().is_some()) {
            Some(open) => {
                check_write(&open, ProposedWrite::Command(command, AvailableSpace::UNLIMITED))
                    .is_ok()
            }
            None => state::required_level(command) <= self.level_at(id),
        }
    }

    /// Encodes a command as this member does.
    pub(crate) fn encode(&self, id: NodeId, command: &Command) -> Bytes {
        self.published_at(id).map_or_else(|| state::encode(command), |it| it.encode(command))
    }

    /// Returns etcd's response to a peer RPC other than the version request.
    pub(super) fn respond_like_etcd(
        &mut self,
        id: NodeId,
        request: PeerRequest,
    ) -> Result<Option<PeerResponse>, Violation> {
        let PeerRequest::Hash(revision) = request else { return Ok(None) };
        if self.is_out_of_service(id) {
            return Ok(Some(RequestError::Unhealthy.into()));
        }
        if self.members[&id].is_suspect {
            self.upkeep_checks.record_suspect_hash(id);
        }
        self.count("keyspace hashed like etcd");
        let hashed =
            self.read_member(id, |it| or_stop(hash_kv(&it.store.published(), Revision(revision))));
        Ok(hashed?.map(|hashed| match hashed {
            Ok(hashed) => PeerResponse::HashReport(hashed.into()),
            Err(refusal) => RequestError::Refused(refusal).into(),
        }))
    }

    /// Passes the member list to the model before it applies a transition. The model does not
    /// execute membership changes, but a transition depends on the members.
    pub(super) fn sync_model_members(&mut self, entry: &Entry) {
        let is_next = self.checks.model.revisions_at(entry.index).is_none();
        if is_next
            && entry.kind == EntryKind::Normal
            && state::decode(entry.data.clone()).is_ok_and(|command| transition(&command).is_some())
        {
            let before = self.upkeep_checks.reference_at(&self.checks, entry.index.previous());
            self.checks.model.members = Arc::clone(&before.members);
        }
    }

    /// Checks that a leader sends no entry at or below its log floor, the last transition that it
    /// has applied. Peers must get a snapshot instead.
    pub(super) fn check_floor(
        &self,
        id: NodeId,
        previous: Index,
        applied: Index,
    ) -> Result<(), Violation> {
        let floor = self.checks.model.floor_at(applied).unwrap_or_default();
        ensure!(previous >= floor, "{id} sends entries after {previous}, below its floor {floor}");
        Ok(())
    }

    /// Checks the newest state of the cluster. It must be a mixed cluster exactly if the model is,
    /// and only reopening may lower its command level.
    pub(super) fn check_transitions(&mut self, state: &Published) -> Result<(), Violation> {
        let model = &self.checks.model;
        let index = state.applied.index;
        let found = (state.mixed_version().is_some(), state.floor().map(|floor| floor.index));
        let expected = (model.is_mixed, model.floor_at(index));
        ensure!(found == expected, "openness and floor at {index} are {found:?}, not {expected:?}");
        let Some(previous) = self.newest_state.clone() else { return Ok(()) };
        let has_changed = previous.floor() != state.floor();
        // One batch of applied entries can both reopen the cluster and finish the migration.
        let earlier = found.1.and_then(|floor| model.floor_at(floor.previous()));
        let was_reopened = has_changed && found.0 || earlier > Some(previous.applied.index);
        ensure!(
            previous.level <= state.level || was_reopened,
            "the level falls from {} to {} at {index}",
            previous.level,
            state.level
        );
        if has_changed {
            self.count(if found.0 { "cluster reopened" } else { "cluster closed" });
        }
        Ok(())
    }
}
