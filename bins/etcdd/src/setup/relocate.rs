//! `etcdd move`: changes the address of a machine. Its member keeps its ID and its data.
//!
//! The cluster is changed first, and the machine's files follow. Each step can be repeated.

use std::net::{IpAddr, TcpListener};

use autopilot::certificates;
use autopilot::enrolment::{self, EnrolmentError, MoveStep};
use autopilot::reachability::{self, ReachabilityError};
use cmdline::flags::{Flag, FlagType};
use pki::{MachineCredential, MachineDir};
use tokio::time::Instant;
use urls::Url;

use super::launch;
use super::retry::patiently;
use super::site::{self, MemberFlags, Site, say};

pub(super) static FLAGS: [Flag; 6] = [
    Flag::new("address", FlagType::String, "new IP address or name of this machine"),
    site::DIR,
    Flag::new(
        "force",
        FlagType::Bool,
        "move a voter although the others have no quorum without it",
    ),
    Flag::new("port", FlagType::Int, "new port for clients; peers use the next one"),
    site::START,
    site::TIMEOUT,
];

/// Whether the other voters must record a move first.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Quorum {
    Required,
    Skipped,
}

pub(super) async fn run(site: &Site<'_>) -> Result<(), String> {
    let quorum = if site.flags.bool("force") { Quorum::Skipped } else { Quorum::Required };
    move_to(site, moved_credential(site, &site.directory.credential()?)?, quorum).await
}

pub(super) async fn move_to(
    site: &Site<'_>,
    moved: MachineCredential,
    quorum: Quorum,
) -> Result<(), String> {
    let (directory, deadline) = (&site.directory, Instant::now() + site.flags.duration("timeout"));
    let (former, mut peers) = (directory.credential()?, directory.peers()?);
    peers.retain(|url| url.as_str() != former.peer_url);
    if is_loopback(&moved.host()?) && peers.iter().any(|url| !is_loopback(url.host())) {
        return Err("the other machines cannot reach a loopback address".to_owned());
    }
    let flags = moved_flags(site.loader.stored()?, &moved)?;
    let config = site.loader.config(&flags)?;
    if let Some(keyring) = directory.keyring().ok().filter(pki::Keyring::is_complete) {
        keyring.check_can_issue(&moved, &autopilot::profile(&config, &moved)?)?;
    }
    if quorum == Quorum::Skipped {
        check_forced_move(directory, &peers, &moved)?;
    }
    let is_alone = peers.is_empty() || quorum == Quorum::Skipped;
    let request = async |step: MoveStep| {
        if is_alone {
            return Ok(());
        }
        let attempt =
            async || enrolment::request_move(directory, &site.data_dir, &peers, &moved, step).await;
        patiently(deadline, attempt).await.map_err(|error| match error {
            EnrolmentError::Unavailable(why) => format!(
                "cannot move: {why}; if the others have no quorum without this voter, use `etcdd \
                 move` and add --force; if they have moved, use `etcdd join` with a token \
                 and --address"
            ),
            error => format!("cannot move: {error}"),
        })
    };
    request(MoveStep::Check).await?;
    launch::stop_unit(site)?;
    let moving = async {
        // No peer checks this for a forced move.
        if is_alone && is_serving(directory, &former).await? {
            return Err("this machine's member still runs; stop it first".to_owned());
        }
        site::check_reachable(&moved).await?;
        check_with_peers(directory, &peers, (&former, &moved), quorum).await?;
        request(MoveStep::Commit).await
    };
    // A mistyped address must not leave the member stopped.
    moving.await.or_else(|why| launch::resume_unit(site).and(Err(why)))?;

    directory.set_peers(&Vec::from_iter(peers.iter().map(Url::to_string)))?;
    directory.set_credential(Some(&moved))?;
    // The member then records the move itself, when it has a leader.
    directory.set(MachineDir::MOVING, is_alone.then_some(""))?;
    let renewed =
        patiently(deadline, async || certificates::renew_if_due(directory, &config).await);
    renewed.await.map_err(|error| format!("{error}; repeat this command"))?;
    site.loader.write(&flags)?;
    launch::verify_if_new(site)?;
    let (name, url) = (moved.name, &flags["advertise-client-urls"]);
    say(&format!("{name} has moved to {url}. Update the clients and load balancers that list it."))
}

/// Whether a member of this cluster responds at this machine's former address, which is local.
async fn is_serving(directory: &MachineDir, former: &MachineCredential) -> Result<bool, String> {
    let url = site::url_of(former)?;
    if TcpListener::bind((url.host(), 0)).is_err() {
        return Ok(false);
    }
    Ok(enrolment::find_cluster(&[url], &directory.ca_state()?.fingerprints()).await.is_ok())
}

/// A firewall can block the new address, although it works on the machine itself.
async fn check_with_peers(
    directory: &MachineDir,
    peers: &[Url],
    (former, moved): (&MachineCredential, &MachineCredential),
    quorum: Quorum,
) -> Result<(), String> {
    let mut listeners = site::bind(moved)?;
    // This fails if the ports stay, or if the former address is gone.
    listeners.extend(site::bind(former).into_iter().flatten());
    let results = reachability::request_probes(directory, peers, moved, listeners).await;
    let (url, mut is_reached, mut obstacles) = (site::url_of(moved)?, false, Vec::new());
    let (host, port) = (url.host(), url.port());
    // A peer has just responded, unless the move is forced. An older release cannot try.
    let mut needs_proof = quorum == Quorum::Required && !peers.is_empty();
    for (peer, result) in peers.iter().zip(results.map_err(|error| error.to_string())?) {
        let obstacle =
            |port: u16, why: String| format!("{peer} cannot reach {host} at port {port}: {why}");
        match result.map(|it| (it.peer_port, it.client_port, it.former_client_port)) {
            Ok((Some(why), ..)) => obstacles.push(obstacle(port, why)),
            Ok((None, Some(why), None)) => obstacles.push(obstacle(port - 1, why)),
            Ok((None, client_port, _)) => {
                is_reached = true;
                client_port
                    .into_iter()
                    .for_each(|why| eprintln!("Warning: {}", obstacle(port - 1, why)));
            }
            Err(why @ ReachabilityError::Revoked) => return Err(format!("cannot move: {why}")),
            Err(why) => {
                needs_proof &= !matches!(why, ReachabilityError::Unsupported);
                eprintln!("Warning: {peer} has not tried the new address: {why}");
            }
        }
    }
    if !is_reached && !obstacles.is_empty() {
        return Err(format!("nothing was changed: {}; check the firewall", obstacles.join("; ")));
    }
    if !is_reached && needs_proof {
        return Err("nothing was changed: no peer has tried the new address; repeat this".into());
    }
    obstacles.iter().for_each(|obstacle| eprintln!("Warning: {obstacle}"));
    Ok(())
}

/// The cluster does not check a forced move. Two voters that swap URLs would wait for each other.
fn check_forced_move(
    directory: &MachineDir,
    peers: &[Url],
    moved: &MachineCredential,
) -> Result<(), String> {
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

pub(super) fn moved_credential(
    site: &Site<'_>,
    former: &MachineCredential,
) -> Result<MachineCredential, String> {
    let (flags, url) = (site.flags, site::url_of(former)?);
    let port = if flags.given("port") { flags.int("port") } else { i64::from(url.port()) - 1 };
    let host = match flags.string("address").trim_matches(['[', ']']) {
        "" if flags.given("port") => url.host(),
        "" => return Err("move needs --address or --port".to_owned()),
        host => host,
    };
    Ok(MachineCredential { peer_url: site::peer_url(host, port)?, ..former.clone() })
}

/// Keeps the URLs that an operator has added, such as that of a load balancer or for metrics.
fn moved_flags(mut flags: MemberFlags, moved: &MachineCredential) -> Result<MemberFlags, String> {
    let peer_url = flags.get("initial-advertise-peer-urls").unwrap_or(&moved.peer_url).clone();
    let former = MachineCredential { peer_url, ..moved.clone() };
    for ((name, old), (_, new)) in
        site::address_flags(&former)?.into_iter().zip(site::address_flags(moved)?)
    {
        let list = flags.entry(name.to_owned()).or_insert(old.clone());
        *list = Vec::from_iter(list.split(',').map(|url| if url == old { &*new } else { url }))
            .join(",");
    }
    let [old, new] =
        [former.host()?, moved.host()?].map(|host| format!("//{}:", site::bracketed(&host)));
    for (_, list) in
        flags.iter_mut().filter(|(name, _)| name.ends_with("-urls") && old != "//127.0.0.1:")
    {
        *list = list.replace(&old, &new);
    }
    Ok(flags)
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}
