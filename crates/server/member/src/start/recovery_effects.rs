//! Performs the startup I/O for `--force-new-cluster` and for fencing.
//!
//! A member is *fenced*, and refuses to start, if a restore or `--force-new-cluster` on another
//! machine has replaced its cluster. It detects that by comparing *timelines*, which identify the
//! histories of a cluster.

use autopilot::{lineage, presence};
use config::Error;
use datadir::random_id;
use futures_util::future::join_all;
use lifecycle::force::{ForceFlag, RecoveryInputs};
use lifecycle::source_cluster::{RESPONSE_TIMEOUT, SourceResponse};
use lifecycle::{Effect, Event};
use tokio::time::timeout;

use crate::context::MemberContext;
use crate::{peer_client, timelines};

/// Collects the flags and the stored records that concern forced starts and restores.
pub(super) fn load_recovery_inputs(ctx: &MemberContext) -> Result<RecoveryInputs, Error> {
    let (config, cluster, files) = (&ctx.config, &ctx.config.cluster, ctx.recovery_files());
    // Ignore errors here. The inspection fails for an etcd data directory, and a later startup step
    // reports any other cause.
    let contents = ctx.data.inspect(&ctx.chosen.stores).ok();
    let initial_members =
        datadir::etcd::bootstrap_members(&config.initial_cluster, &config.initial_cluster_token);
    let others = initial_members.into_iter().filter(|member| member.name != config.name);
    Ok(RecoveryInputs {
        flag: cluster.force_new.then(|| ForceFlag {
            is_one_shot: cluster.is_force_one_shot(),
            token: cluster.force_again.clone(),
            id: cluster.force_id.clone(),
            is_part_of_join: cluster.force_has_more_steps,
            needs_join: cluster.autopilot.machine_dir.is_some(),
        }),
        force: files.force_record()?,
        timeline: files.timeline()?,
        has_data: contents.as_ref().is_none_or(|it| it.has_engine && it.has_log),
        has_log: contents.is_some_and(|it| it.has_log),
        peer_urls: config.advertise_peer_urls.to_strings().join(","),
        initial_peers: others.flat_map(|member| member.peer_urls).collect(),
        restore_scope: timelines::restore_scope(config),
        random: (random_id() >> 32) as u32,
    })
}

/// Fetches the timeline reports at `urls`, and looks for a known machine that has restored this
/// cluster.
pub(super) async fn find_timelines(ctx: &MemberContext, urls: Vec<String>) -> Result<Event, Error> {
    let record = ctx.recovery_files().timeline()?;
    let (reports, restored) = tokio::join!(
        timelines::fetch_reports(ctx, urls),
        lineage::find_restored(&ctx.config, &record)
    );
    Ok(Event::TimelinesFound { reports, restored })
}

/// Asks the voters at `urls` concurrently, and omits those that do not respond in time.
pub(super) async fn ask_source_cluster(ctx: &MemberContext, urls: Vec<String>) -> Event {
    let dialer = &ctx.dialer();
    let ask = async |url: String| {
        let report = peer_client::fetch_timeline(&url, dialer).await?;
        let membership = peer_client::fetch_membership(&[url.parse().ok()?], dialer).await?;
        let (timeline, has_leader) = (report.timeline, report.has_leader);
        Some(SourceResponse { url, timeline, has_leader, members: membership.members })
    };
    let responses = join_all(urls.into_iter().map(|url| timeout(RESPONSE_TIMEOUT, ask(url)))).await;
    Event::SourceResponded(responses.into_iter().flatten().flatten().collect())
}

pub(super) async fn check_quorum_lost(ctx: &MemberContext) -> Event {
    let connector = ctx.dialer().connector;
    Event::QuorumChecked(presence::check_quorum_lost(&ctx.config, &connector).await)
}

/// Executes an effect that stores the member's timeline, or the record of how it has used
/// `--force-new-cluster`. Blocks on disk I/O.
pub(super) fn save_record(ctx: &MemberContext, effect: Effect) -> Result<(), datadir::Error> {
    match effect {
        Effect::SaveTimeline(record) => _ = timelines::save_record(ctx, &record),
        Effect::SaveForce(record) => ctx.recovery_files().set_force_record(&record)?,
        Effect::FinishForce(record) => {
            ctx.data.clear_outdated_markers()?;
            ctx.recovery_files().set_timeline(&record)?;
        }
        effect => unreachable!("{effect:?} does not save a record"),
    }
    Ok(())
}
