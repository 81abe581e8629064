//! Executes the startup effects of `--autopilot` that contact other machines or the backup target.
//!
//! With the autopilot, a machine without data finds out by itself whether to join a cluster,
//! bootstrap one, or restore a backup. [`lifecycle::discovery`] makes that decision.

#[cfg(feature = "backups")]
use autopilot::backups;
use autopilot::presence;
use config::{ClusterState, Config, Error};
use lifecycle::discovery::{DataDirState, MachinePresence};
use lifecycle::{Effect, Event, InitialCluster};
use raftlog::Identity;
use state::Member;
use tokio::task::spawn_blocking;
use units::NodeId;
use urls::{Urls, ids};

use super::early_peer_port::EarlyPeerPort;
use crate::context::MemberContext;

/// Why the empty bootstrap members may not form an empty cluster. Each message is printed after
/// "waiting for".
#[derive(Debug, thiserror::Error)]
enum MayHaveLostData {
    #[cfg(feature = "backups")]
    #[error("--backup-target, which may have backups: {0}")]
    UnreadableTarget(backups::BackupTaskError),
    #[error(
        "an operator: all founders are empty, but --initial-cluster-state is existing; bring the \
         data back, restore a backup, or set it to new for an empty cluster"
    )]
    ExistingState,
    #[error(
        "an operator: all founders are empty, but the port `founded` of the Service {0} shows that \
         this cluster has run before; bring the volumes back, or restore a backup; for an empty \
         cluster, run `kubectl delete service {0} --namespace {1}`, and repeat the Helm upgrade or \
         the sync"
    )]
    Founded(String, String),
    #[error("DNS, which shows whether this cluster has run before: {0}")]
    Lookup(#[from] srv::LookupError),
}

/// Executes one autopilot effect. While the effect runs, `port` publishes this machine's *presence*
/// (whether it has data) to the other machines.
pub(super) async fn execute(
    ctx: &MemberContext,
    port: &mut EarlyPeerPort,
    effect: Effect,
) -> Result<Event, Error> {
    let (config, connector) = (&ctx.config, ctx.dialer().connector);
    let mut publish = |presence| port.publish_presence(presence, ctx.security.peers.as_ref());
    // The description completes a sentence about this machine in a waiting peer's log. It says why
    // that peer must not bootstrap a cluster: this machine has data (`member.replaced` is a
    // directory of data that was set aside), or is already bootstrapping or restoring one.
    let occupied = |description: &str| MachinePresence::Occupied(description.to_owned());
    Ok(match effect {
        Effect::RunDiscoveryRound(dir_state) => {
            publish(match dir_state {
                DataDirState::Nothing if ctx.data.has_replaced_data() => {
                    occupied("has member.replaced")
                }
                DataDirState::Nothing => presence::empty_presence(config),
                DataDirState::Engine | DataDirState::Log(_) => occupied("has data, and waits too"),
            })?;
            Event::DiscoveryFinished(
                presence::discover(config, &connector)
                    .await
                    .map_err(|why| Error::Bootstrap(why.to_string()))?,
            )
        }
        Effect::RequestJoin(address) => presence::request_join(config, &connector, &address)
            .await
            .map_or_else(|why| Event::Declined(why.to_string()), |()| Event::Done),
        Effect::ListBackups => must_restore(config)
            .await
            .map_or_else(|why| Event::Declined(why.to_string()), Event::BackupsListed),
        Effect::GenerateIds(members) => {
            publish(occupied("founds the cluster"))?;
            Event::IdsGenerated(
                generate_ids(config, members).map_err(|why| Error::Bootstrap(why.to_string()))?,
            )
        }
        #[cfg(feature = "backups")]
        Effect::Restore(members) => {
            publish(occupied("restores a backup"))?;
            if ctx.data.member.exists() {
                ctx.data.set_aside(lifecycle::SetAsideReason::Unused)?;
            }
            backups::restore(config, &ctx.chosen.stores, &members)
                .await
                .map_err(|why| Error::Bootstrap(why.to_string()))?;
            Event::Done
        }
        effect => unreachable!("{effect:?} is not an autopilot effect"),
    })
}

/// Returns `true` if the empty bootstrap members have a backup to restore, and `false` if they may
/// form an empty cluster.
///
/// A first start and the loss of all disks look the same on the disks, so only a record outside
/// them tells the two apart: a backup, a flag, or the Helm chart's mark on its headless Service.
async fn must_restore(config: &Config) -> Result<bool, MayHaveLostData> {
    let settings = &config.cluster.autopilot;
    #[cfg(feature = "backups")]
    if let Some(target) = &settings.backups
        && backups::must_restore(target, &settings.restore)
            .await
            .map_err(MayHaveLostData::UnreadableTarget)?
    {
        return Ok(true);
    }
    if config.initial_cluster_state == ClusterState::Existing {
        return Err(MayHaveLostData::ExistingState);
    }
    for host in settings.peers.iter().map(|url| url.host().trim_end_matches('.')) {
        // Kubernetes publishes each named port of a Service as an SRV record. Unlike a flag or a
        // mounted file, this mark needs no change to the pods, and so restarts none.
        let [service, namespace, "svc", _, ..] = Vec::from_iter(host.split('.'))[..] else {
            continue;
        };
        let name = format!("_founded._tcp.{host}.");
        let lookup = spawn_blocking(move || srv::has_records(&name));
        if lookup.await.expect("a DNS lookup does not panic")? {
            return Err(MayHaveLostData::Founded(service.to_owned(), namespace.to_owned()));
        }
    }
    Ok(false)
}

/// Derives the member IDs and the cluster ID for a bootstrap from a random cluster token.
fn generate_ids(config: &Config, mut members: Vec<Member>) -> Result<InitialCluster, urls::BadUrl> {
    let token = pki::new_secret();
    for member in &mut members {
        let urls = Urls::parse(&member.peer_urls)?;
        member.id = ids::bootstrap_member(&urls, &token).0;
    }
    members.sort_by_key(|member| member.id);
    members.dedup_by_key(|member| member.id);
    let node = ids::bootstrap_member(&config.advertise_peer_urls, &token);
    let cluster = ids::cluster(members.iter().map(|member| NodeId(member.id)));
    Ok(InitialCluster { identity: Identity { node, cluster }, members })
}
