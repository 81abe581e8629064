//! Tracks which machines belong to the cluster, with their names and addresses.
//!
//! A machine's *credential* consists of a secret, a name and a peer URL. The hash of the secret
//! identifies the machine, and stays the same when the machine's member is replaced.
//!
//! The list of machines is in the registry.

use std::time::Duration;

use pki::{CaState, MachineCredential, MachineDir};
use proto::autopilotpb::{Machine, Registry};
use state::{MemberChange, Members};
use tonic::Status;
use tracing::info;
use units::NodeId;
use upkeep::peer_rpc::PeerRequest;

use crate::peer_http::to_json;
use crate::pilot::{Pilot, unix_time_after};

/// Records a machine at its peer URL, and revokes any other machine at that URL. A known machine's
/// URL is updated, because a restored registry can have an outdated one.
pub fn register(registry: &mut Registry, credential: &MachineCredential) {
    let hash = pki::hash(&credential.secret);
    let name = credential.name.clone();
    let peer_url = credential.peer_url.clone();
    for other in registry.machines.iter_mut().filter(|entry| entry.hash != hash) {
        other.is_revoked |= other.peer_url == peer_url;
    }
    match registry.machines.iter_mut().find(|machine| machine.hash == hash) {
        Some(known) => known.peer_url = peer_url,
        None => registry.machines.push(proto::message!(Machine {
            hash: hash,
            name: name,
            peer_url: peer_url
        })),
    }
}

/// Stores a CA state in the registry. If it differs from the registry's, drops all join tokens.
/// Also revokes the machines that a CA rotation has excluded. Otherwise old tokens or excluded
/// machines could obtain the new CA keys.
pub fn adopt_ca_state(registry: &mut Registry, ca_state: &CaState) {
    let text = if ca_state.version > 0 { to_json(ca_state) } else { String::new() };
    if registry.ca_state != text {
        registry.ca_state = text;
        registry.tokens = Vec::new();
    }
    registry
        .machines
        .iter_mut()
        .for_each(|machine| machine.is_revoked |= ca_state.is_machine_removed(&machine.hash));
}

/// Returns whether the machine's credential is valid. The credential becomes invalid as soon as an
/// operator removes the machine's member. It stays valid if the autopilot replaces the member.
pub(crate) fn is_valid(machine: &Machine, registry: &Registry, members: &Members) -> bool {
    let is_removed = members.removed.contains(&NodeId(machine.member));
    !machine.is_revoked && (!is_removed || registry.replaced.contains(&machine.member))
}

/// Returns the serial numbers of the machine certificates that an operator has revoked
/// individually.
pub(crate) fn revoked_serials(pilot: &Pilot) -> Vec<String> {
    let registry = pilot.registry_and_members().0;
    let revoked =
        registry.certificates.iter().filter(|entry| entry.is_revoked).map(|entry| &entry.serial);
    let prefixes = || registry.machines.iter().map(|entry| pki::serial_prefix(&entry.hash));
    revoked.filter(|serial| prefixes().any(|entry| serial.starts_with(&entry))).cloned().collect()
}

/// Checks that certificates may be issued to a machine. The machine must either be registered at
/// this address, or have a valid join token, an unused URL and an unused name.
pub(crate) fn check_enrolment(
    pilot: &Pilot,
    credential: &MachineCredential,
    token_secret: Option<&str>,
    registry: &Registry,
    members: &Members,
) -> Result<(), Status> {
    let MachineCredential { name, peer_url, .. } = credential;
    match find(credential, registry, members)? {
        Some(known) if known.peer_url == *peer_url => return Ok(()),
        Some(known) => {
            let reason = format!("the credential is for another address, {}", known.peer_url);
            return Err(Status::invalid_argument(format!("{reason}; run `etcdd move --address`")));
        }
        None => check_token(token_secret, registry, members)?,
    }
    // Reject a URL that is in use only if its member is connected. A machine that has lost all its
    // files must be able to rejoin at the same address with a token.
    if let Some((id, _)) = members
        .current
        .iter()
        .find(|(id, entry)| entry.peer_urls.contains(peer_url) && pilot.is_connected(id.0))
    {
        return Err(Status::already_exists(format!(
            "member {id} has the URL {peer_url}; set --address or --port"
        )));
    }
    // A machine that is still joining has member ID 0.
    let is_present =
        |entry: &&Machine| entry.member == 0 || members.current.contains_key(&NodeId(entry.member));
    match with_same_name(name, peer_url, registry, members).find(is_present) {
        None => Ok(()),
        Some(other) => Err(Status::already_exists(format!(
            "the machine at {} has the name {name:?}; set --name, or add --replace if that machine \
             is gone for good",
            other.peer_url
        ))),
    }
}

/// Returns the valid machines that have this name, but a different peer URL.
pub(crate) fn with_same_name<'a>(
    name: &str,
    peer_url: &str,
    registry: &'a Registry,
    members: &Members,
) -> impl Iterator<Item = &'a Machine> {
    let valid = registry.machines.iter().filter(|machine| is_valid(machine, registry, members));
    valid.filter(move |machine| machine.name == name && machine.peer_url != peer_url)
}

/// Removes the machines that have the same name as a new one, for `etcdd join --replace`. Fails if
/// one of them is still running.
pub(crate) async fn remove_replaced(
    pilot: &Pilot,
    credential: &MachineCredential,
    token_secret: Option<&str>,
) -> Result<(), Status> {
    let (registry, members) = pilot.registry_and_members();
    let MachineCredential { name, peer_url, .. } = credential;
    if find(credential, &registry, &members)?.is_some() {
        return Ok(());
    }
    check_token(token_secret, &registry, &members)?;
    let responsive = pilot.query_all(PeerRequest::Version(())).await;
    for replaced in Vec::from_iter(with_same_name(name, peer_url, &registry, &members)) {
        let id = NodeId(replaced.member);
        if responsive.contains_key(&id) {
            let reason = format!("{name:?} still runs at {}", replaced.peer_url);
            return Err(Status::already_exists(format!("{reason}; stop it first, or set --name")));
        }
        // A removal by an operator would end the new machine's token, so list the member as
        // replaced until its machine is revoked.
        let set_replaced = |is_replaced: bool| {
            pilot.update_registry(move |registry, members| {
                registry.replaced.retain(|other| *other != id.0);
                let is_known = members.current.contains_key(&id) || members.removed.contains(&id);
                registry.replaced.extend((is_replaced && is_known).then_some(id.0));
                Ok(())
            })
        };
        set_replaced(true).await?;
        remove(pilot, replaced).await?;
        set_replaced(false).await?;
        info!("name" = name, "peer-url" = replaced.peer_url, "removed a machine that is replaced");
    }
    Ok(())
}

/// Removes the machine's member if it has one, and revokes the machine.
pub(crate) async fn remove(pilot: &Pilot, machine: &Machine) -> Result<(), Status> {
    let id = NodeId(machine.member);
    if pilot.registry_and_members().1.current.contains_key(&id) {
        pilot
            .handle
            .cluster()
            .change_members(MemberChange::Remove { id })
            .await
            .map_err(api::from_host_error)?;
    }
    update(pilot, &machine.hash, |machine| machine.is_revoked = true).await
}

/// Checks that a machine can move to the address in its credential. Returns whether its member is
/// running.
pub(crate) async fn check_move(
    pilot: &Pilot,
    credential: &MachineCredential,
) -> Result<bool, Status> {
    let (registry, members) = pilot.registry_and_members();
    let machine = find(credential, &registry, &members)?.ok_or_else(unknown_machine)?;
    let id = NodeId(machine.member);
    let url = &credential.peer_url;
    let mut valid =
        registry.machines.iter().filter(|candidate| is_valid(candidate, &registry, &members));
    if let Some(other) =
        valid.find(|candidate| candidate.peer_url == *url && candidate.hash != machine.hash)
    {
        let reason =
            format!("the machine {:?} has the URL {url}; move or remove it first", other.name);
        return Err(Status::already_exists(reason));
    }
    let responsive = pilot.query_all(PeerRequest::Version(())).await;
    if !members.is_majority(|voter| voter != id && responsive.contains_key(&voter)) {
        // Without this member, the responding voters would not form a quorum.
        return Err(Status::unavailable("the other voters are no quorum"));
    }
    Ok(responsive.contains_key(&id))
}

/// Changes the peer URL of a machine and of its member to the one in the credential.
pub(crate) async fn set_address(
    pilot: &Pilot,
    credential: &MachineCredential,
) -> Result<(), Status> {
    let (registry, members) = pilot.registry_and_members();
    let url = &credential.peer_url;
    let machine = find(credential, &registry, &members)?.ok_or_else(unknown_machine)?;
    let id = NodeId(machine.member);
    let peer_urls = vec![url.clone()];
    if members.current.get(&id).is_some_and(|member| member.peer_urls != peer_urls) {
        pilot
            .handle
            .cluster()
            .change_members(MemberChange::Update { id, peer_urls })
            .await
            .map_err(api::from_host_error)?;
    }
    update(pilot, &machine.hash, |machine| machine.peer_url.clone_from(url)).await?;
    info!("name" = machine.name, "peer-url" = url, "changed the address of a machine");
    Ok(())
}

/// Records this member's ID in its machine's registry entry, so that removing the member revokes
/// the machine. This must be repeated after a restore, which changes all member IDs. Also completes
/// a pending address change.
pub(crate) async fn link_to_member(
    pilot: &Pilot,
    credential: &MachineCredential,
) -> Result<(), Status> {
    let (registry, _) = pilot.registry_and_members();
    let own_id = pilot.handle.identity().node.0;
    let hash = pki::hash(&credential.secret);
    let Some(machine) = registry.machines.iter().find(|candidate| candidate.hash == hash) else {
        return Ok(());
    };
    if machine.member != own_id {
        update(pilot, &hash, |machine| machine.member = own_id).await?;
    }
    let directory = pilot.machine_dir()?;
    if directory.file(MachineDir::MOVING).exists() {
        set_address(pilot, credential).await?;
        directory.set(MachineDir::MOVING, None).map_err(Status::internal)?;
    }
    Ok(())
}

async fn update(pilot: &Pilot, hash: &str, change: impl Fn(&mut Machine)) -> Result<(), Status> {
    let updated = pilot.update_registry(|registry, _| {
        registry.machines.iter_mut().filter(|machine| machine.hash == hash).for_each(&change);
        Ok(())
    });
    updated.await
}

/// Looks up the machine that has this credential. Fails if the credential is revoked.
pub(crate) fn find<'a>(
    credential: &MachineCredential,
    registry: &'a Registry,
    members: &Members,
) -> Result<Option<&'a Machine>, Status> {
    let hash = pki::hash(&credential.secret);
    match registry.machines.iter().find(|machine| machine.hash == hash) {
        Some(known) if !is_valid(known, registry, members) => {
            Err(Status::permission_denied("its credential is revoked"))
        }
        known => Ok(known),
    }
}

pub(crate) fn unknown_machine() -> Status {
    Status::unauthenticated(
        "the cluster does not know this machine: it must join again; `etcdctl token create` prints \
         a new token",
    )
}

/// Checks the secret of a join token.
pub(crate) fn check_token(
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reusing_an_address_does_not_revoke_the_machine_that_moved_away() {
        let mut registry = Registry::default();
        // Each row is a secret, a name and a peer URL.
        for names in [["a", "a", "old"], ["a", "a", "new"], ["b", "b", "old"]] {
            let [secret, name, peer_url] = names.map(String::from);
            register(&mut registry, &MachineCredential { secret, name, peer_url });
        }
        assert_eq!(
            Vec::from_iter(registry.machines.iter().map(|machine| machine.is_revoked)),
            [false; 2]
        );
    }
}
