//! Looks for other timelines at the peer URLs. [`recovery::fencing`] has the rules.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use autopilot::{Pilot, conflicts, lineage};
use config::Error;
use datadir::shell_word;
use futures_util::future::join_all;
use host::{Handle, RemovalClaims, StopReason};
use recovery::fencing::{SuccessorFound, TimelineRecord, TimelineReport, accepts_removal};
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::force;
use crate::peer_client;
use crate::plan::{Plan, blocking};

/// How often a member with a leader looks for other timelines. Alerts are evaluated less often.
const CHECK_EVERY: Duration = Duration::from_secs(5);

/// A member has lost its quorum after this many election timeouts without a leader. That allows
/// for two split votes.
const LEADERLESS_MAX: u32 = 6;

/// Refuses the start of a member that is fenced, or that finds a successor now. This includes a
/// start with `--force-new-cluster`, because that flag may be set for all members.
pub(crate) async fn check_start(plan: &Arc<Plan>) -> Result<(), Error> {
    // The start reports a directory that cannot be inspected.
    let has_log = || plan.data.inspect(&plan.chosen.stores).is_ok_and(|contents| contents.has_log);
    let mut record = plan.recovery_files().timeline()?;
    if !has_log() {
        return Ok(());
    }
    if plan.config.cluster.force_new && record.timeline.is_unknown() {
        check_not_recovered(plan).await?;
    }
    if record.fence().is_none() {
        let search = find_conflicts(plan, &record, record.voters.clone());
        let (found, restored) = tokio::join!(search, lineage::find_restored(&plan.config, &record));
        restored.iter().for_each(|(url, successor)| record.fence_by(url, *successor));
        for (url, report) in found {
            conflicts::log(&record.timeline, &url, &report);
            record.fence_if_superseded(&url, &report);
        }
        if record.fence().is_some() {
            store(plan, &record).await;
        }
    }
    record.fence().map_or(Ok(()), |fence| Err(Error::DataDir(explain(plan, fence))))
}

/// A restore replaces the data directory, which then no longer shows that the flag is left over.
async fn check_not_recovered(plan: &Plan) -> Result<(), Error> {
    let config = &plan.config;
    let members = datadir::etcd::founders(&config.initial_cluster, &config.initial_cluster_token);
    let others = members.into_iter().filter(|member| member.name != config.name);
    let reports = dial(plan, others.flat_map(|member| member.peer_urls).collect()).await;
    match reports.iter().find(|(_, it)| it.has_leader && !it.timeline.ancestors.is_empty()) {
        Some((url, _)) => Err(force::refuse(
            config,
            plan.force_token.as_deref(),
            format!(
                "a restored or forced cluster works at {url}; omit --force-new-cluster, or stop \
                 that cluster first"
            ),
        )),
        None => Ok(()),
    }
}

/// Refuses a repair at once if no voter could send a copy, because all are on other timelines.
pub(crate) async fn check_repair(plan: &Plan, record: &TimelineRecord) -> Result<(), Error> {
    let conflicts = find_conflicts(plan, record, record.voters.clone()).await;
    if conflicts.is_empty() || conflicts.len() < record.voters.len() {
        return Ok(());
    }
    Err(Error::DataDir(format!(
        "cannot repair {}: the other voters are on another timeline; to join them, move this data \
         directory away, and add the member again; {}",
        plan.data.engine.display(),
        plan.salvage_hint()
    )))
}

/// Keeps the record current and reports conflicts, until the member is fenced.
pub(crate) async fn monitor(
    plan: Arc<Plan>,
    handle: Handle,
    pilot: Pilot,
    mut stored: TimelineRecord,
) {
    let (mut changes, election) = (handle.watch_cluster(), plan.config.election_timeout);
    let (mut record, mut leaderless_since) = (stored.clone(), None);
    loop {
        // Until it has a leader, the member may still be applying the entry with its timeline.
        if pilot.is_led() || handle.peek(|state| !state.timeline().is_unknown()) {
            conflicts::update_record(&handle, &plan.config, &mut record);
        }
        if record != stored && store(&plan, &record).await {
            stored.clone_from(&record);
        }
        let search = async {
            sleep(if pilot.is_led() { CHECK_EVERY } else { election }).await;
            find_conflicts(&plan, &record, pilot.unconfirmed_urls(&record).await).await
        };
        let found = tokio::select! {
            found = search => found,
            Ok(()) = changes.changed() => continue,
        };
        leaderless_since = leaderless_since.or(Some(Instant::now())).filter(|_| !pilot.is_led());
        if leaderless_since.is_some_and(|since| since.elapsed() >= LEADERLESS_MAX * election) {
            found.iter().for_each(|(url, report)| record.fence_if_superseded(url, report));
        }
        pilot.set_conflicts(found);
        if let Some(fence) = record.fence() {
            store(&plan, &record).await;
            return handle.abort(StopReason::Unfit(explain(&plan, fence)));
        }
    }
}

/// Stops the member when a peer on its own timeline says that it was removed.
pub(crate) async fn verify_removals(
    plan: Arc<Plan>,
    handle: Handle,
    pilot: Pilot,
    claims: Arc<RemovalClaims>,
) {
    let election = plan.config.election_timeout;
    loop {
        let peers = claims.next().await;
        let (own, members) = handle.peek(|it| (Arc::clone(it.timeline()), Arc::clone(&it.members)));
        let peers = peers.iter().filter_map(|id| members.current.get(id));
        let urls = Vec::from_iter(peers.flat_map(|peer| peer.peer_urls.clone()));
        let mut reports = dial(&plan, urls).await;
        reports.retain(|(_, report)| !report.timeline.is_unknown());
        let is_removed = if reports.is_empty() {
            // The peer may have exited. After a wrong guess, a member without a quorum can simply
            // start again. With the autopilot it could not, so that asks all machines instead.
            let has_quorum = async {
                while !pilot.has_quorum().await {
                    sleep(election).await;
                }
            };
            !plan.config.cluster.autopilot.is_on
                && timeout(LEADERLESS_MAX * election, has_quorum).await.is_err()
        } else {
            reports.iter().any(|(_, report)| accepts_removal(&own, &report.timeline))
        };
        if is_removed {
            return handle.accept_removal();
        }
        sleep(election).await;
    }
}

async fn find_conflicts(
    plan: &Plan,
    record: &TimelineRecord,
    urls: Vec<String>,
) -> Vec<(String, TimelineReport)> {
    let mut reports = dial(plan, urls).await;
    reports.retain(|(url, report)| record.conflicts_with(url, report));
    reports
}

async fn dial(plan: &Plan, urls: Vec<String>) -> Vec<(String, TimelineReport)> {
    let reach = &plan.reach();
    let ask = |url: String| async move {
        peer_client::timeline_at(&url, reach).await.map(|it| (url, it))
    };
    join_all(BTreeSet::from_iter(urls).into_iter().map(ask)).await.into_iter().flatten().collect()
}

/// Returns whether the record is stored. A full disk must not stop the member.
async fn store(plan: &Arc<Plan>, record: &TimelineRecord) -> bool {
    if !plan.chosen.stores.log.is_durable() {
        return true;
    }
    let record = record.clone();
    let write = move |plan: &Plan| Ok::<_, Error>(plan.recovery_files().set_timeline(&record)?);
    let written = blocking(plan, write).await;
    written.inspect_err(|error| warn!("error" = %error, "failed to record the timeline")).is_ok()
}

fn explain(plan: &Plan, fence: &SuccessorFound) -> String {
    let flag = format!("--data-dir {}", shell_word(&plan.config.data_dir));
    let log = plan.config.wal_dir.iter().map(|path| format!(" --wal-dir {}", shell_word(path)));
    let log = String::from_iter(log);
    format!(
        "{fence}; to join that timeline, save this member's data with `etcdutl snapshot save \
         {flag}{log} FILE`, move the data away, and add the member again; to keep this timeline, \
         stop the other one, and run `etcdutl unfence {flag}`"
    )
}
