//! Executes the startup effects of `--autopilot` that contact other machines or the backup target.
//!
//! With the autopilot, a machine without data finds out by itself whether to join a cluster,
//! bootstrap one, or restore a backup. [`lifecycle::discovery`] makes that decision.

#[cfg(feature = "backups")]
use autopilot::backups;
use autopilot::presence;
use config::{Config, Error};
use lifecycle::discovery::{DataDirState, MachinePresence};
use lifecycle::{Effect, Event, InitialCluster};
use raftlog::Identity;
use state::Member;
use units::NodeId;
use urls::{Urls, ids};

use super::early_peer_port::EarlyPeerPort;
use crate::context::MemberContext;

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
        Effect::ListBackups => match &config.cluster.autopilot.backups {
            #[cfg(feature = "backups")]
            Some(target) => {
                match backups::must_restore(target, &config.cluster.autopilot.restore).await {
                    Ok(has_backups) => Event::BackupsListed(has_backups),
                    Err(why) => {
                        Event::Declined(format!("--backup-target, which may have backups: {why}"))
                    }
                }
            }
            _ => Event::BackupsListed(false),
        },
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
