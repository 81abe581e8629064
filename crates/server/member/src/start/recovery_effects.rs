//! Performs the startup I/O for `--force-new-cluster` and for fencing.
//!
//! A member is *fenced*, and refuses to start, if a restore or `--force-new-cluster` on another
//! machine has replaced its cluster. It detects that by comparing *timelines*, which identify the
//! histories of a cluster.

use autopilot::{lineage, presence};
use config::Error;
use datadir::random_id;
use lifecycle::force::{ForceFlag, RecoveryInputs};
use lifecycle::{Effect, Event};

use crate::plan::MemberPlan;
use crate::timelines;

/// Collects the flags and the stored records that concern forced starts and restores.
pub(super) fn load_facts(plan: &MemberPlan) -> Result<RecoveryInputs, Error> {
    let (config, cluster, files) = (&plan.config, &plan.config.cluster, plan.recovery_files());
    // Ignore errors here. The inspection fails for an etcd data directory, and a later startup step
    // reports any other cause.
    let contents = plan.data.inspect(&plan.chosen.stores).ok();
    let initial_members =
        datadir::etcd::bootstrap_members(&config.initial_cluster, &config.initial_cluster_token);
    let others = initial_members.into_iter().filter(|member| member.name != config.name);
    Ok(RecoveryInputs {
        flag: cluster.force_new.then(|| ForceFlag {
            is_one_shot: cluster.is_force_one_shot(),
            token: cluster.force_again.clone(),
            id: cluster.force_id.clone(),
            is_part_of_join: cluster.force_has_more_steps,
        }),
        force: files.force_record()?,
        timeline: files.timeline()?,
        has_data: contents.as_ref().is_none_or(|it| it.has_engine && it.has_log),
        has_log: contents.is_some_and(|it| it.has_log),
        peer_urls: config.advertise_peer_urls.to_strings().join(","),
        initial_peers: others.flat_map(|member| member.peer_urls).collect(),
        restore_scope: timelines::restore_sites(config),
        random: (random_id() >> 32) as u32,
    })
}

/// Fetches the timeline reports at `urls`, and looks for a known machine that has restored this
/// cluster.
pub(super) async fn find_timelines(plan: &MemberPlan, urls: Vec<String>) -> Result<Event, Error> {
    let record = plan.recovery_files().timeline()?;
    let (reports, restored) = tokio::join!(
        timelines::fetch_reports(plan, urls),
        lineage::find_restored(&plan.config, &record)
    );
    Ok(Event::TimelinesFound { reports, restored })
}

pub(super) async fn check_quorum_lost(plan: &MemberPlan) -> Event {
    let connector = plan.dialer().connector;
    Event::QuorumChecked(presence::check_quorum_lost(&plan.config, &connector).await)
}

/// Executes an effect that stores the member's timeline, or the record of how it has used
/// `--force-new-cluster`. Blocks on disk I/O.
pub(super) fn save_record(plan: &MemberPlan, effect: Effect) -> Result<(), datadir::Error> {
    match effect {
        Effect::SaveTimeline(record) => _ = timelines::save_record(plan, &record),
        Effect::SaveForce(record) => plan.recovery_files().set_force_record(&record)?,
        Effect::FinishForce(record) => {
            plan.data.clear_outdated_notes()?;
            plan.recovery_files().set_timeline(&record)?;
        }
        effect => unreachable!("{effect:?} does not save a record"),
    }
    Ok(())
}
