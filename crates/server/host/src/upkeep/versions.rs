//! Publishes this member's name and client URLs. The leader also keeps the cluster's version and
//! command level at what all members support.

use std::sync::Arc;
use std::time::Duration;

use node::Urgency;
use state::{Command, Common, Level, Member, Published, Version, downgrade_to};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use units::{NodeId, Term};

use crate::error::Error;
use crate::log_lines::short;
use crate::peers::ask::{Answer, Nothing, Question};
use crate::requests::Proposer;
use crate::upkeep::Upkeep;

/// How often the leader asks the members for their versions. etcd's value. In a new term, the first
/// rounds follow sooner, because the members of a new cluster do not start at the same time.
const ASK_EVERY: Duration = Duration::from_secs(4);

/// How long to wait after an attempt that failed.
const REST: Duration = Duration::from_millis(100);

/// Publishes this member's name and client URLs, and repeats that until they are applied.
pub(crate) async fn publish(upkeep: Arc<Upkeep>) {
    while !upkeep.shutdown.has_stopped() {
        // A restarted member with the same name and URLs has nothing to propose.
        if is_published(&upkeep, &upkeep.latest.published()) {
            return;
        }
        if upkeep
            .requests
            .propose(attributes(&upkeep), Urgency::Ordinary, Proposer::AnyLeader)
            .await
            .is_err()
        {
            sleep(REST).await;
        } else if !is_member(&upkeep) {
            // The cluster has not added this member yet, or has removed it.
            sleep(REST).await;
        }
    }
}

/// Whether this state contains the member's name and client URLs as they are configured.
pub(crate) fn is_published(upkeep: &Upkeep, published: &Published) -> bool {
    let known = published.members.current.get(&upkeep.latest.identity.node);
    known.is_some_and(|member: &Member| {
        member.name == upkeep.config.name && member.client_urls == upkeep.config.client_urls
    })
}

fn is_member(upkeep: &Upkeep) -> bool {
    upkeep.latest.published().members.current.contains_key(&upkeep.latest.identity.node)
}

fn attributes(upkeep: &Upkeep) -> Command {
    let mut command = Command::default();
    let set = command.cluster_member_attr_set.get_or_insert_default();
    set.member_id = upkeep.latest.identity.node.0;
    let attributes = set.member_attributes.get_or_insert_default();
    attributes.name.clone_from(&upkeep.config.name);
    attributes.client_urls.clone_from(&upkeep.config.client_urls);
    command
}

/// While this member leads, keeps the cluster's version and command level at the newest that all
/// members support.
pub(super) async fn keep_version(upkeep: &Upkeep) {
    let mut leading = upkeep.latest.watch_leading();
    let mut pause = REST;
    // A leader that is not ready may not have applied the cluster's present version and level.
    while leading.wait_for(|leading| leading.ready).await.is_ok() {
        let term = upkeep.latest.leading().leadership.term;
        if let Some(common) = decide(upkeep).await {
            set_common(upkeep, common, term).await;
        }
        // The next round begins after a while, or in a new term.
        let changed = leading.wait_for(|leading| leading.leadership.term != term);
        let is_new_term = timeout(pause, changed).await.is_ok();
        pause = if is_new_term { REST } else { ASK_EVERY.min(pause * 2) };
    }
}

/// Proposes a version and a level, with etcd's log lines. If this fails, the next round retries.
async fn set_common(upkeep: &Upkeep, common: Common, term: Term) {
    let (former, to) = (upkeep.latest.published().cluster_version, short(common.version));
    let is_new = former != Some(common.version);
    match former.map(short) {
        None => info!("cluster-version" = to, "setting up initial cluster version using v3 API"),
        Some(from) if is_new => {
            info!("from" = from, "to" = to, "updating cluster version using v3 API");
        }
        Some(_) => {}
    }
    match upkeep
        .requests
        .propose(common.command(), Urgency::Ordinary, Proposer::LeaderOf(term))
        .await
    {
        Ok(_) if is_new => info!("cluster-version" = to, "cluster version is updated"),
        Ok(_) => {}
        Err(error) => warn!("error" = %error, "failed to update cluster version"),
    }
}

/// The version and the command level that the cluster should use, if they differ from the current
/// ones.
async fn decide(upkeep: &Upkeep) -> Option<Common> {
    // Only these are cloned, because the answers may take long, and the whole published state would
    // keep an old view of the engine open.
    let (members, level) = {
        let published = upkeep.latest.published();
        (Arc::clone(&published.members), published.level)
    };
    let own = Common { version: upkeep.config.version, level: upkeep.config.state.level };
    let mut known = vec![Some(own)];
    for id in members.current.keys().filter(|id| **id != upkeep.latest.identity.node) {
        known.push(match upkeep.peers.version_of(*id).await {
            Some(version) if own.level > level => {
                Some(Common { version, level: level_of(upkeep, *id).await })
            }
            // The level cannot be raised, so the member's own level does not matter.
            Some(version) => Some(Common { version, level }),
            None => None,
        });
    }
    upkeep.latest.published().agreed(&known)
}

/// Ends the downgrade that is enabled, if all members have its target version.
pub(crate) async fn finish_downgrade(upkeep: &Upkeep) -> Result<(), Error> {
    let term = upkeep.latest.leading().leadership.term;
    let Some(target) = upkeep.latest.published().downgrade else { return Ok(()) };
    if upkeep.config.version.without_patch() != target {
        return Ok(());
    }
    let members = Arc::clone(&upkeep.latest.published().members);
    for id in members.current.keys().filter(|id| **id != upkeep.latest.identity.node) {
        if upkeep.peers.version_of(*id).await.map(Version::without_patch) != Some(target) {
            return Ok(());
        }
    }
    info!("cluster-version" = %target, "the cluster has been downgraded");
    upkeep
        .requests
        .propose(downgrade_to(None), Urgency::Ordinary, Proposer::LeaderOf(term))
        .await?;
    Ok(())
}

/// The highest command level that a member knows; the first one if it does not answer.
async fn level_of(upkeep: &Upkeep, id: NodeId) -> Level {
    match upkeep.peers.ask(id, Question::Level(Nothing {})).await {
        Ok(Answer::Level(level)) => Level(level.try_into().unwrap_or(u16::MAX)),
        _ => Level::FIRST,
    }
}
