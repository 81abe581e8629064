//! Decides which join tokens are valid. A token admits new *machines*, which are hosts that run a
//! member, and each of them gets root access.
//!
//! Besides expiring, all tokens end when an operator removes a machine. The *first token*, which
//! `etcdd init` prints, also ends once the cluster has the machines that it was meant for. That
//! token leads only to the machine that ran `init`, so that machine keeps track of it.

use std::time::Duration;

use pki::MachineDir;
use proto::autopilotpb::{Machine, Registry};
use state::Members;
use tonic::Status;
use units::NodeId;

use crate::machines::{is_valid, unknown_machine};
use crate::pilot::{Pilot, unix_time_after};

/// Checks the secret of a token.
pub(crate) fn check(
    secret: Option<&str>,
    registry: &Registry,
    members: &Members,
) -> Result<(), Status> {
    let hash = pki::hash(secret.ok_or_else(unknown_machine)?);
    let mut registry = registry.clone();
    apply_removals(&mut registry, members);
    let reason = match registry.tokens.iter().find(|token| token.hash == hash) {
        Some(token) if token.expires > unix_time_after(Duration::ZERO) => return Ok(()),
        Some(_) => "the token has expired",
        None => "the token is wrong, was revoked, or is used up",
    };
    Err(Status::unauthenticated(format!("{reason}; `etcdctl token create` prints a new token")))
}

/// Revokes the machines whose members an operator has removed, and the tokens with them. The leader
/// does the same shortly after a removal. Until then, no old token may be accepted, and a new token
/// must not be mistaken for an old one.
pub(crate) fn apply_removals(registry: &mut Registry, members: &Members) {
    let before = registry.clone();
    registry.revoke_machines(|machine| !is_valid(machine, &before, members));
}

/// Drops the first token if the cluster has a machine for each wanted voter. With a single voter,
/// the token admits one read replica.
pub(crate) fn end_first(directory: &MachineDir, registry: &mut Registry, members: &Members) {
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

/// Applies [`end_first`] for machines that have joined through another voter, or without a token.
pub(crate) async fn maintain_first(pilot: &Pilot, directory: &MachineDir) -> Result<(), Status> {
    let Ok(hash) = pki::read(&directory.file(MachineDir::FIRST_TOKEN)) else { return Ok(()) };
    let is_listed = pilot.update_registry(|registry, members| {
        end_first(directory, registry, members);
        Ok(registry.tokens.iter().any(|token| token.hash == hash))
    });
    if is_listed.await? {
        return Ok(());
    }
    directory.set(MachineDir::FIRST_TOKEN, None).map_err(Status::internal)
}
