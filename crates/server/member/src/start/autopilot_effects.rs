//! Executes the startup effects of `--autopilot` that contact other machines or the backup target.
//!
//! Meanwhile, the peer port publishes this machine's presence. A description in
//! [`MachinePresence::Occupied`] completes a sentence about this machine in a waiting peer's log,
//! which says why that peer must not bootstrap a cluster.

#[cfg(feature = "backups")]
use autopilot::backups;
use autopilot::presence;
use config::{Config, Error};
use lifecycle::discovery::{DataDirState, MachinePresence};
use lifecycle::{Event, InitialCluster};
use raftlog::Identity;
use state::Member;
use tokio::task::spawn_blocking;
use units::NodeId;
use urls::{Urls, ids};

use super::early_peer_port::EarlyPeerPort;
use crate::context::MemberContext;

pub(super) async fn discover(
    ctx: &MemberContext,
    port: &mut EarlyPeerPort,
    data: DataDirState,
) -> Result<Event, Error> {
    let own = match data {
        // `member.replaced` is a directory of data that was set aside.
        DataDirState::Nothing if ctx.data.has_replaced_data() => occupied("has member.replaced"),
        DataDirState::Nothing => presence::empty_presence(&ctx.config),
        DataDirState::Engine | DataDirState::Log(_) => occupied("has data, and waits too"),
    };
    port.publish_presence(own, ctx.security.peers.as_ref())?;
    let connector = ctx.dialer().connector;
    let round = presence::discover(&ctx.config, &connector).await;
    round.map(Event::DiscoveryFinished).map_err(bootstrap_error)
}

pub(super) async fn request_join(ctx: &MemberContext, address: &str) -> Event {
    let connector = ctx.dialer().connector;
    let result = presence::request_join(&ctx.config, &connector, address).await;
    result.map_or_else(|why| Event::Declined(why.to_string()), |()| Event::Done)
}

#[cfg_attr(not(feature = "backups"), expect(unused_variables, reason = "there is no target"))]
pub(super) async fn list_backups(config: &Config) -> Event {
    #[cfg(feature = "backups")]
    if let Some(target) = &config.autopilot.backups {
        return match backups::must_restore(target, &config.autopilot.restore).await {
            Ok(has_backups) => Event::BackupsListed(has_backups),
            Err(why) => Event::Declined(format!("--backup-target, which may have backups: {why}")),
        };
    }
    Event::BackupsListed(false)
}

/// Looks for the port `founded` on the Helm chart's headless Service. Kubernetes publishes each
/// named port of a Service as an SRV record. Unlike a flag or a mounted file, this mark needs no
/// change to the pods, and so restarts none.
pub(super) async fn check_chart_mark(config: &Config) -> Event {
    for host in config.autopilot.peers.iter().map(|url| url.host().trim_end_matches('.')) {
        let [service, namespace, "svc", _, ..] = Vec::from_iter(host.split('.'))[..] else {
            continue;
        };
        let name = format!("_founded._tcp.{host}.");
        let lookup = spawn_blocking(move || srv::has_records(&name));
        return Event::Declined(match lookup.await.expect("a DNS lookup does not panic") {
            Ok(false) => continue,
            Ok(true) => format!(
                "an operator: all founders are empty, but the port `founded` of the Service \
                 {service} shows that this cluster has run before; bring the volumes back, or \
                 restore a backup; for an empty cluster, run `kubectl delete service {service} \
                 --namespace {namespace}`, and repeat the Helm upgrade or the sync"
            ),
            Err(why) => format!("DNS, which shows whether this cluster has run before: {why}"),
        });
    }
    Event::Done
}

/// Derives the member IDs and the cluster ID for a bootstrap from a random cluster token.
pub(super) fn generate_ids(
    ctx: &MemberContext,
    port: &mut EarlyPeerPort,
    mut members: Vec<Member>,
) -> Result<Event, Error> {
    port.publish_presence(occupied("founds the cluster"), ctx.security.peers.as_ref())?;
    let token = pki::new_secret();
    for member in &mut members {
        let urls = Urls::parse(&member.peer_urls).map_err(bootstrap_error)?;
        member.id = ids::bootstrap_member(&urls, &token).0;
    }
    members.sort_by_key(|member| member.id);
    members.dedup_by_key(|member| member.id);
    let node = ids::bootstrap_member(&ctx.config.peers.advertise_urls, &token);
    let cluster = ids::cluster(members.iter().map(|member| NodeId(member.id)));
    Ok(Event::IdsGenerated(InitialCluster { identity: Identity { node, cluster }, members }))
}

#[cfg_attr(not(feature = "backups"), expect(unused_variables, reason = "no backup is ever listed"))]
pub(super) async fn restore(
    ctx: &MemberContext,
    port: &mut EarlyPeerPort,
    members: &[Member],
) -> Result<(), Error> {
    port.publish_presence(occupied("restores a backup"), ctx.security.peers.as_ref())?;
    if ctx.data.member.exists() {
        ctx.data.set_aside(lifecycle::SetAsideReason::Unused)?;
    }
    #[cfg(feature = "backups")]
    backups::restore(&ctx.config, &ctx.chosen.stores, members).await.map_err(bootstrap_error)?;
    Ok(())
}

fn occupied(description: &str) -> MachinePresence {
    MachinePresence::Occupied(description.to_owned())
}

fn bootstrap_error(cause: impl ToString) -> Error {
    Error::Bootstrap(cause.to_string())
}
