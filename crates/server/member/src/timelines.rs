//! Executes the effects of [`lifecycle::timeline_monitor`], and fetches timelines from peers.
//!
//! The monitor detects peers on other timelines, and fences this member if its cluster has been
//! replaced.

use std::collections::BTreeSet;
use std::sync::Arc;

use autopilot::Pilot;
use config::{Config, Error};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use host::{MemberHandle, RemovalClaims};
use lifecycle::MemberView;
use lifecycle::fencing::{RestoreScope, TimelineRecord, TimelineReport};
use lifecycle::timeline_monitor::{Effect, Event, MonitorObservation, TimelineMonitor};
use proto::ApplyRule;
use state::Members;
use tokio::time::{Instant, sleep_until};
use tracing::warn;

use crate::context::{MemberContext, run_blocking};
use crate::peer_client;

/// The task that drives a [`TimelineMonitor`], with the resources that its effects need.
pub(crate) struct MonitorTask {
    pub(crate) ctx: Arc<MemberContext>,
    pub(crate) handle: MemberHandle,
    pub(crate) pilot: Pilot,
    pub(crate) removal_claims: Arc<RemovalClaims>,
}

impl MonitorTask {
    /// Runs the monitor until it stops the member, or until the future is dropped.
    pub(crate) async fn run(self, mut monitor: TimelineMonitor) {
        let started_at = Instant::now();
        let mut changes = self.handle.cluster().watch_changes();
        let mut observed_at = started_at;
        let mut requests = FuturesUnordered::new();
        let mut event = self.observe();
        loop {
            if matches!(event, Event::Observed(_)) {
                observed_at = Instant::now();
            }
            let mut is_saved = true;
            for effect in monitor.handle(started_at.elapsed(), event) {
                match effect {
                    Effect::Save(record) => {
                        self.pilot.set_forks(record.forks.clone());
                        let save =
                            move |ctx: &MemberContext| Ok::<_, Error>(save_record(ctx, &record));
                        is_saved = run_blocking(&self.ctx, save).await.unwrap_or(false);
                    }
                    Effect::ReportConflicts(conflicts) => self.pilot.set_conflicts(conflicts),
                    Effect::AcceptRemoval => return self.handle.accept_removal(),
                    Effect::Stop(reason) => return self.handle.abort(reason),
                    request => requests.push(self.send(request)),
                }
            }
            let next_poll = ticks::next_after(observed_at, monitor.poll_interval());
            event = if is_saved {
                tokio::select! {
                    Some(Some(result)) = requests.next() => result,
                    peers = self.removal_claims.next() => Event::RemovalClaimed(peers),
                    report = self.pilot.next_announcement() => Event::Announced(report),
                    Ok(()) = changes.changed() => self.observe(),
                    () = sleep_until(next_poll) => self.observe(),
                }
            } else {
                Event::SaveFailed
            };
        }
    }

    fn observe(&self) -> Event {
        let leader = self
            .handle
            .cluster()
            .leader_status()
            .leadership
            .leader
            .filter(|_| self.pilot.has_leader());
        let view = *member_view(&self.handle);
        let machine_urls = self.pilot.machine_urls();
        Event::Observed(Box::new(MonitorObservation { view, leader, machine_urls }))
    }

    async fn read_memberships(&self) -> Vec<Arc<Members>> {
        let handle = self.handle.clone();
        let read = run_blocking(&self.ctx, move |_| {
            let read = handle.logged_memberships().transpose();
            read.map_err(|error| Error::DataDir(error.to_string()))
        });
        let read =
            read.await.inspect_err(|error| warn!("error" = %error, "failed to read the log"));
        read.ok().flatten().unwrap_or_default()
    }

    fn send(&self, request: Effect) -> BoxFuture<'_, Option<Event>> {
        async move {
            Some(match request {
                Effect::Ping(peer) => Event::Pinged(peer, self.pilot.is_responsive(peer).await),
                Effect::Dial(url) => {
                    let report = peer_client::fetch_timeline(&url, &self.ctx.dialer()).await;
                    Event::Dialed(url, report)
                }
                Effect::CheckQuorum => Event::QuorumChecked(self.pilot.has_quorum().await),
                Effect::ReadMemberships => Event::MembershipsRead(self.read_memberships().await),
                Effect::Announce(url) => {
                    // Omit the IDs of removed members, because the request size is limited. The
                    // receiver needs them only for fencing, and an announcement never fences a
                    // member.
                    let report = TimelineReport { removed: None, ..self.pilot.timeline_report() };
                    peer_client::announce_timeline(&url, &report, &self.ctx.dialer()).await;
                    return None;
                }
                effect => unreachable!("{effect:?} is not a request"),
            })
        }
        .boxed()
    }
}

/// Returns the member's current view of itself and its cluster. `has_joined` is always false.
pub(crate) fn member_view(handle: &MemberHandle) -> Box<MemberView> {
    let mut view = handle.cluster().peek(|state| MemberView::of(handle.identity(), state));
    view.has_leader = handle.cluster().leader_status().leadership.leader.is_some();
    let members = view.members.current.keys().copied();
    view.unconnected = members.filter(|id| handle.cluster().connected_for(*id).is_none()).collect();
    view.outdated_etcd = handle.cluster().find_etcd_without(ApplyRule::PermissionsInTransactions);
    view.journal_fault = handle.journal_fault().map(|fault| fault.kind);
    view.is_disk_full = handle.is_disk_full();
    Box::new(view)
}

/// Returns which members' peer URLs a restored cluster must use to count as a replacement for this
/// cluster, rather than as a recovery drill.
pub(crate) fn restore_scope(config: &Config) -> RestoreScope {
    match config.autopilot.machine_dir {
        Some(_) => RestoreScope::AllMembers,
        None => RestoreScope::Voters,
    }
}

/// Fails if all other voters are on other timelines, because none of them could send a copy for a
/// repair.
pub(crate) async fn check_repair_is_possible(
    ctx: &MemberContext,
    record: &TimelineRecord,
) -> Result<(), Error> {
    let mut conflicts = fetch_reports(ctx, record.voters.clone()).await;
    conflicts.retain(|(url, report)| record.conflicts_with(url, report));
    if conflicts.is_empty() || conflicts.len() < record.voters.len() {
        return Ok(());
    }
    Err(Error::DataDir(format!(
        "cannot repair {}: the other voters are on another timeline; to join them, move this data \
         directory away, and add the member again; {}",
        ctx.data.engine.display(),
        ctx.salvage_hint()
    )))
}

/// Fetches the timeline reports at `urls` concurrently, and returns each with its URL.
pub(crate) async fn fetch_reports(
    ctx: &MemberContext,
    urls: Vec<String>,
) -> Vec<(String, TimelineReport)> {
    let dialer = &ctx.dialer();
    let fetch = |url: String| async move {
        peer_client::fetch_timeline(&url, dialer).await.map(|it| (url, it))
    };
    join_all(BTreeSet::from_iter(urls).into_iter().map(fetch)).await.into_iter().flatten().collect()
}

/// Stores the record, and returns whether that has succeeded. An error is only logged, because a
/// full disk must not stop the member.
pub(crate) fn save_record(ctx: &MemberContext, record: &TimelineRecord) -> bool {
    if !ctx.chosen.stores.log.is_durable() {
        return true;
    }
    let written = ctx.recovery_files().set_timeline(record);
    written.inspect_err(|error| warn!("error" = %error, "failed to record the timeline")).is_ok()
}
