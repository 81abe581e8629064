//! The effects of a start with the autopilot that use other machines or the backups.

#[cfg(feature = "backups")]
use autopilot::backups;
use autopilot::presence;
use config::{Config, Error};
use lifecycle::discovery::{DataDirState, Presence};
use lifecycle::{Effect, Event, Origin};
use raftlog::Identity;
use state::Member;
use units::NodeId;
use urls::{Urls, ids};

use super::early_peer_port::PeerPort;
use crate::plan::Plan;

pub(super) async fn carry_out(
    plan: &Plan,
    port: &mut PeerPort,
    effect: Effect,
) -> Result<Event, Error> {
    let (config, connector) = (&plan.config, plan.reach().connector);
    let mut show = |presence| port.show(presence, plan.security.peers.as_ref());
    let occupied = |what: &str| Presence::Occupied(what.to_owned());
    Ok(match effect {
        Effect::FindCluster(dir_state) => {
            show(match dir_state {
                DataDirState::Nothing if plan.data.has_former_data() => {
                    occupied("has member.replaced")
                }
                DataDirState::Nothing => presence::empty(config),
                DataDirState::Engine | DataDirState::Log(_) => occupied("has data, and waits too"),
            })?;
            Event::RoundFinished(
                presence::discover(config, &connector)
                    .await
                    .map_err(|why| Error::Bootstrap(why.to_string()))?,
            )
        }
        Effect::Enlist(contact) => presence::enlist(config, &connector, &contact)
            .await
            .map_or_else(|why| Event::Declined(why.to_string()), |()| Event::Done),
        Effect::ListBackups => match &config.cluster.autopilot.backups {
            #[cfg(feature = "backups")]
            Some(target) => {
                match backups::must_restore(target, &config.cluster.autopilot.restore).await {
                    Ok(has_any) => Event::BackupsListed(has_any),
                    Err(why) => {
                        Event::Declined(format!("--backup-target, which may have backups: {why}"))
                    }
                }
            }
            _ => Event::BackupsListed(false),
        },
        Effect::Draw(founders) => {
            show(occupied("founds the cluster"))?;
            Event::Drawn(draw(config, founders).map_err(|why| Error::Bootstrap(why.to_string()))?)
        }
        #[cfg(feature = "backups")]
        Effect::Restore(founders) => {
            show(occupied("restores a backup"))?;
            if plan.data.member.exists() {
                plan.data.set_aside(lifecycle::Aside::Unused)?;
            }
            backups::restore(config, &plan.chosen.stores, &founders)
                .await
                .map_err(|why| Error::Bootstrap(why.to_string()))?;
            Event::Done
        }
        effect => unreachable!("{effect:?} is not of the autopilot"),
    })
}

fn draw(config: &Config, mut members: Vec<Member>) -> Result<Origin, urls::BadUrl> {
    let token = pki::new_secret();
    for member in &mut members {
        let urls = Urls::parse(&member.peer_urls)?;
        member.id = ids::founding_member(&urls, &token).0;
    }
    members.sort_by_key(|member| member.id);
    members.dedup_by_key(|member| member.id);
    let node = ids::founding_member(&config.advertise_peer_urls, &token);
    let cluster = ids::cluster(members.iter().map(|member| NodeId(member.id)));
    Ok(Origin { identity: Identity { node, cluster }, members })
}
