//! `etcdd move`: changes a machine's address. Its member keeps its ID and its data.
//!
//! The cluster's records are updated first, and the machine's files afterwards. Every step is
//! idempotent.

use std::net::{IpAddr, TcpListener};

use autopilot::certificates;
use autopilot::enrolment::{self, EnrolmentError, MoveStep};
use autopilot::reachability::{self, ReachabilityError};
use cmdline::flags::{Flag, FlagType};
use pki::{MachineCredential, MachineDir};
use tokio::time::Instant;
use urls::Url;

use super::context::{self, MemberFlags, SetupContext, print_line};
use super::launch;
use super::retry::retry_until;

pub(super) static FLAGS: [Flag; 6] = [
    Flag::new("address", FlagType::String, "new IP address or name of this machine"),
    context::DIR,
    Flag::new(
        "force",
        FlagType::Bool,
        "move a voter although the others have no quorum without it",
    ),
    Flag::new("port", FlagType::Int, "new port for clients; peers use the next one"),
    context::START,
    context::TIMEOUT,
];

/// Whether a quorum of the other voters must commit an address change before it takes effect.
/// `--force` selects `Skipped`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MoveQuorum {
    Required,
    Skipped,
}

pub(super) async fn run(ctx: &SetupContext<'_>) -> Result<(), String> {
    let quorum = if ctx.flags.bool("force") { MoveQuorum::Skipped } else { MoveQuorum::Required };
    move_to(ctx, moved_credential(ctx, &ctx.directory.credential()?)?, quorum).await
}

/// Moves this machine to the address in the `moved` credential. Stops the systemd unit, records the
/// address in the cluster, and then rewrites the machine's certificates and flags.
pub(super) async fn move_to(
    ctx: &SetupContext<'_>,
    moved: MachineCredential,
    quorum: MoveQuorum,
) -> Result<(), String> {
    let directory = &ctx.directory;
    let deadline = Instant::now() + ctx.flags.duration("timeout");
    let old_credential = directory.credential()?;
    let mut peers = directory.peers()?;
    peers.retain(|url| url.as_str() != old_credential.peer_url);
    if is_loopback(&moved.host()?) && peers.iter().any(|url| !is_loopback(url.host())) {
        return Err("the other machines cannot reach a loopback address".to_owned());
    }
    let flags = moved_flags(ctx.loader.stored_flags()?, &moved)?;
    let config = ctx.loader.config_with(&flags)?;
    if let Some(keyring) = directory.keyring().ok().filter(pki::Keyring::is_complete) {
        keyring.check_can_issue(&moved, &autopilot::profile(&config, &moved)?)?;
    }
    if quorum == MoveQuorum::Skipped {
        check_forced_move(directory, &peers, &moved)?;
    }
    let skips_peers = peers.is_empty() || quorum == MoveQuorum::Skipped;
    let request_step = async |step: MoveStep| {
        if skips_peers {
            return Ok(());
        }
        let attempt =
            async || enrolment::request_move(directory, &ctx.data_dir, &peers, &moved, step).await;
        retry_until(deadline, attempt).await.map_err(|error| match error {
            EnrolmentError::Unavailable(reason) => format!(
                "cannot move: {reason}; if the others have no quorum without this voter, use \
                 `etcdd \
                 move` and add --force; if they have moved, use `etcdd join` with a token \
                 and --address"
            ),
            error => format!("cannot move: {error}"),
        })
    };
    request_step(MoveStep::Check).await?;
    launch::stop_unit(ctx)?;
    let move_attempt = async {
        // In a forced move, no peer checks that the member has stopped, so check it here.
        if skips_peers && is_serving(directory, &old_credential).await? {
            return Err("this machine's member still runs; stop it first".to_owned());
        }
        context::check_reachable(&moved).await?;
        check_reachable_from_peers(directory, &peers, (&old_credential, &moved), quorum).await?;
        request_step(MoveStep::Commit).await
    };
    // Restart the unit on failure, so that a mistyped address does not leave the member stopped.
    move_attempt.await.or_else(|reason| launch::resume_unit(ctx).and(Err(reason)))?;

    directory.set_peers(&Vec::from_iter(peers.iter().map(Url::to_string)))?;
    directory.set_credential(Some(&moved))?;
    // If the peers were skipped, the cluster does not know the new address yet. The marker file
    // tells the member to record the address once there is a leader.
    directory.set(MachineDir::MOVING, skips_peers.then_some(""))?;
    let renewed =
        retry_until(deadline, async || certificates::renew_if_due(directory, &config).await);
    renewed.await.map_err(|error| format!("{error}; repeat this command"))?;
    ctx.loader.write(&flags)?;
    launch::verify_if_new(ctx)?;
    let name = moved.name;
    let url = &flags["advertise-client-urls"];
    print_line(&format!(
        "{name} has moved to {url}. Update the clients and load balancers that list it."
    ))
}

/// Returns whether this machine's old address is still local, and a member of this cluster responds
/// there.
async fn is_serving(
    directory: &MachineDir,
    old_credential: &MachineCredential,
) -> Result<bool, String> {
    let url = context::parse_peer_url(old_credential)?;
    if TcpListener::bind((url.host(), 0)).is_err() {
        return Ok(false);
    }
    Ok(enrolment::find_cluster(&[url], &directory.ca_state()?.fingerprints()).await.is_ok())
}

/// Requests that the peers connect to the new address. A firewall can block them even if the
/// address is reachable from this machine.
async fn check_reachable_from_peers(
    directory: &MachineDir,
    peers: &[Url],
    (old, moved): (&MachineCredential, &MachineCredential),
    quorum: MoveQuorum,
) -> Result<(), String> {
    let mut listeners = context::bind_ports(moved)?;
    // Also listen on the old ports, so that the peers can compare the new client port with the old
    // one. Ignore a failure to bind, which happens if the ports are unchanged or the old address is
    // gone.
    listeners.extend(context::bind_ports(old).into_iter().flatten());
    let results = reachability::request_probes(directory, peers, moved, listeners).await;
    let url = context::parse_peer_url(moved)?;
    let mut is_reached = false;
    let mut failures = Vec::new();
    let host = url.host();
    let port = url.port();
    // Unless the move is forced, a peer has just responded to a request, so require at least one
    // peer to confirm the address.
    let needs_confirmation = quorum == MoveQuorum::Required && !peers.is_empty();
    for (peer, result) in peers.iter().zip(results.map_err(|error| error.to_string())?) {
        let describe_failure = |port: u16, reason: String| {
            format!("{peer} cannot reach {host} at port {port}: {reason}")
        };
        // Each field is the error for one port, or `None` if the peer reached it. The client port
        // is one below the peer port. An unreachable client port counts as a failure only if the
        // peer can reach the old one, because a firewall may admit only applications there.
        match result.map(|it| (it.peer_port, it.client_port, it.former_client_port)) {
            Ok((Some(reason), ..)) => failures.push(describe_failure(port, reason)),
            Ok((None, Some(reason), None)) => failures.push(describe_failure(port - 1, reason)),
            Ok((None, client_port, _)) => {
                is_reached = true;
                client_port.into_iter().for_each(|reason| {
                    eprintln!("Warning: {}", describe_failure(port - 1, reason))
                });
            }
            Err(reason @ ReachabilityError::Revoked) => {
                return Err(format!("cannot move: {reason}"));
            }
            Err(reason) => {
                eprintln!("Warning: {peer} has not tried the new address: {reason}");
            }
        }
    }
    if !failures.is_empty() {
        return Err(format!("nothing was changed: {}; check the firewall", failures.join("; ")));
    }
    if !is_reached && needs_confirmation {
        return Err("nothing was changed: no peer has tried the new address; repeat this".into());
    }
    Ok(())
}

/// Validates a forced move locally, because the cluster does not see the request. The new URL must
/// not belong to another machine: two voters that swapped URLs would wait for each other.
fn check_forced_move(
    directory: &MachineDir,
    peers: &[Url],
    moved: &MachineCredential,
) -> Result<(), String> {
    // Only voters have the CA keys.
    if !directory.can_sign() {
        return Err("--force is only for voters; move those first".to_owned());
    }
    match peers.iter().find(|url| url.as_str() == moved.peer_url) {
        Some(url) => Err(format!(
            "another machine is registered at {url}; use another --port until that one has moved \
             or is removed"
        )),
        None => Ok(()),
    }
}

/// Returns the machine's credential with the peer URL from `--address` and `--port`.
pub(super) fn moved_credential(
    ctx: &SetupContext<'_>,
    old_credential: &MachineCredential,
) -> Result<MachineCredential, String> {
    let flags = ctx.flags;
    let url = context::parse_peer_url(old_credential)?;
    let port = if flags.is_set("port") { flags.int("port") } else { i64::from(url.port()) - 1 };
    let host = match flags.string("address").trim_matches(['[', ']']) {
        "" if flags.is_set("port") => url.host(),
        "" => return Err("move needs --address or --port".to_owned()),
        host => host,
    };
    Ok(MachineCredential { peer_url: context::peer_url(host, port)?, ..old_credential.clone() })
}

/// Rewrites the URL flags for the new address. Keeps the URLs that an operator has added, such as a
/// load balancer's or a metrics URL.
fn moved_flags(mut flags: MemberFlags, moved: &MachineCredential) -> Result<MemberFlags, String> {
    let peer_url = flags.get("initial-advertise-peer-urls").unwrap_or(&moved.peer_url).clone();
    let old_credential = MachineCredential { peer_url, ..moved.clone() };
    for ((name, old), (_, new)) in
        context::address_flags(&old_credential)?.into_iter().zip(context::address_flags(moved)?)
    {
        let urls = flags.entry(name.to_owned()).or_insert(old.clone());
        *urls = Vec::from_iter(urls.split(',').map(|url| if url == old { &*new } else { url }))
            .join(",");
    }
    let [old, new] = [old_credential.host()?, moved.host()?]
        .map(|host| format!("//{}:", context::bracket_ipv6(&host)));
    for (_, urls) in
        flags.iter_mut().filter(|(name, _)| name.ends_with("-urls") && old != "//127.0.0.1:")
    {
        *urls = urls.replace(&old, &new);
    }
    Ok(flags)
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}
