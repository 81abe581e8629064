//! Ends the *first token*, the join token that `etcdd init` prints, once the cluster has the
//! machines that it was meant for.
//!
//! The token leads only to the machine that ran `init`, so that machine keeps track of it.

use pki::MachineDir;
use proto::autopilotpb::{Machine, Registry};
use state::Members;
use tonic::Status;
use units::NodeId;

use crate::pilot::Pilot;

/// Drops the first token if the cluster has a machine for each wanted voter. With a single voter,
/// the token admits one read replica.
pub(crate) fn end_if_complete(directory: &MachineDir, registry: &mut Registry, members: &Members) {
    // A machine that is still joining has member ID 0. The other machines in a restored registry
    // count once they have returned.
    let is_present = |machine: &&Machine| {
        !machine.is_revoked
            && (machine.member == 0 || members.current.contains_key(&NodeId(machine.member)))
    };
    if registry.machines.iter().filter(is_present).count() >= registry.voters.max(2) as usize
        && let Ok(hash) = pki::read(&directory.file(MachineDir::FIRST_TOKEN))
    {
        registry.tokens.retain(|token| token.hash != hash);
    }
}

/// Applies [`end_if_complete`] after machines have joined through another voter, or without a
/// token.
pub(crate) async fn maintain(pilot: &Pilot, directory: &MachineDir) -> Result<(), Status> {
    let Ok(hash) = pki::read(&directory.file(MachineDir::FIRST_TOKEN)) else { return Ok(()) };
    let is_listed = pilot.update_registry(|registry, members| {
        end_if_complete(directory, registry, members);
        Ok(registry.tokens.iter().any(|token| token.hash == hash))
    });
    if is_listed.await? {
        return Ok(());
    }
    directory.set(MachineDir::FIRST_TOKEN, None).map_err(Status::internal)
}
