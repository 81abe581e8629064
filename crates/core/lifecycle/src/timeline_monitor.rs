//! Monitors the peer URLs of a running member for clusters on other timelines.
//!
//! If a restore or a forced start has replaced the member's cluster, the monitor fences the member.
//! For a [coexisting](crate::fencing) restore, it only reports the conflict.
//!
//! The monitor keeps the member's [`TimelineRecord`] up to date, reports conflicts, and applies the
//! rules of [`fencing`](crate::fencing) and [`force`](crate::force). It also verifies a peer's
//! claim that the member was removed, because a peer on another timeline cannot remove it.
//!
//! The monitor contacts peers in three ways:
//!
//! - A *ping* is an ordinary peer RPC, which succeeds only between members on the same timeline.
//! - A *dial* opens an extra connection to a peer URL, and fetches the [`TimelineReport`] of the
//!   member there. Only unresponsive peers are dialed, so a healthy cluster needs no extra
//!   connections.
//! - An *announcement* sends this member's report to a conflicting cluster.
//!
//! These requests run concurrently, so a peer that drops packets does not delay the report of
//! another.

mod peers;
mod repeated_force;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use recovery::{TimelineId, TimelineRelation};
use state::Members;
use tracing::info;
use units::{NodeId, injected_bug};

pub use self::peers::MonitorObservation;
use self::peers::PeriodicRequest;
use self::repeated_force::{ForceProgress, RepeatedForce};
use crate::fencing::{
    RestoreScope, TimelineRecord, TimelineReport, accepts_removal, lineage, log_conflict,
};
use crate::force::ForceTiming;
use crate::stop::StopReason;

/// How often an unresponsive member's URL is dialed; etcd retries at the same rate. A restored
/// member must be detected before another failure costs the cluster its quorum.
const DIAL_INTERVAL: Duration = Duration::from_millis(100);

/// How often a member with a leader polls its connection state.
const OBSERVE_INTERVAL: Duration = Duration::from_millis(250);

/// How often a URL with a known conflict is dialed. This is frequent enough to notice another
/// restore at that URL, because a restore takes longer.
const CONFLICT_INTERVAL: Duration = Duration::from_secs(1);

/// How often all peers are checked. This is more frequent than alerts are evaluated.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How long a conflict is reported after the other cluster has announced it. That cluster repeats
/// the announcement at each dial.
const ANNOUNCEMENT_TTL: Duration = Duration::from_secs(5);

/// The maximum number of stored announcements. It is enough for two clusters of nine voters.
const ANNOUNCEMENTS_MAX: usize = 16;

/// The quorum counts as lost after this many election timeouts without a leader, which allows for
/// two split votes.
const LEADERLESS_TIMEOUTS: u32 = 6;

/// The settings of a [`TimelineMonitor`].
#[derive(Clone, Copy, Debug)]
pub struct MonitorConfig {
    /// The value of `--election-timeout`.
    pub election_timeout: Duration,
    /// Whether `--autopilot` is set, so that the cluster manages its own membership.
    pub has_autopilot: bool,
    /// Which members' URLs are considered: a restore at one of them counts as replacing the
    /// cluster.
    pub restore_sites: RestoreScope,
    /// Whether and when this start forces a new cluster.
    pub force: ForceTiming,
}

/// An action that the caller must perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send a peer RPC to this member, and report [`Event::Pinged`].
    Ping(NodeId),
    /// Fetch the timeline report at this peer URL, and report [`Event::Dialed`].
    Dial(String),
    /// Start a linearizable read to confirm the quorum, and report [`Event::QuorumChecked`].
    CheckQuorum,
    /// Read the membership entries that are not applied yet, and report [`Event::MembershipsRead`].
    ReadMemberships,
    /// Send this member's timeline report to this peer URL. No event follows.
    Announce(String),
    /// Store this record before executing the next effect, and use its fork history in all later
    /// reports to peers. Report [`Event::SaveFailed`] if storing fails.
    Save(Box<TimelineRecord>),
    /// Expose these conflicts to operators, each with its peer URL.
    ReportConflicts(Vec<(String, TimelineReport)>),
    /// Stop the member, because it was removed. No event follows.
    AcceptRemoval,
    /// Stop the member. No event follows.
    Stop(StopReason),
}

/// An input of the monitor. The first event must be [`Observed`](Self::Observed).
#[derive(Clone, Debug)]
pub enum Event {
    /// The member's current state. Sent when the [poll interval](TimelineMonitor::poll_interval)
    /// has elapsed, or the membership or the timeline has changed.
    Observed(Box<MonitorObservation>),
    /// Whether a member has responded within an election timeout.
    Pinged(NodeId, bool),
    /// The report at a peer URL; `None` if no member that supports timelines has responded in time.
    Dialed(String, Option<TimelineReport>),
    /// Whether a quorum has confirmed the read.
    QuorumChecked(bool),
    /// The applied member list, and the list after each unapplied membership entry. Empty if the
    /// log cannot be read.
    MembershipsRead(Vec<Arc<Members>>),
    /// The record could not be stored, for example because the disk is full.
    SaveFailed,
    /// These peers have rejected the member, claiming that it was removed.
    RemovalClaimed(BTreeSet<NodeId>),
    /// A member of another cluster has detected this restored or forced member, and has sent its
    /// own report.
    Announced(TimelineReport),
}

/// The state machine that monitors for other timelines. All times are relative to its creation.
#[derive(Debug)]
pub struct TimelineMonitor {
    config: MonitorConfig,
    record: TimelineRecord,
    /// The record that is on disk, or the time at which to retry a failed write.
    saved: Result<TimelineRecord, Duration>,
    repeated_force: Option<RepeatedForce>,
    observed: Option<Box<MonitorObservation>>,
    leaderless_since: Option<Duration>,
    pings: BTreeMap<NodeId, PeriodicRequest<bool>>,
    dials: BTreeMap<String, PeriodicRequest<Option<TimelineReport>>>,
    /// While a quorum check is in flight: the restored timelines that were detected before it
    /// started. If the check succeeds, they are recorded as coexisting.
    quorum_check: Option<Vec<TimelineId>>,
    /// When each peer first claimed that this member was removed.
    removal_claims: BTreeMap<NodeId, Duration>,
    /// When an unverifiable removal claim arrived. Cleared as soon as a quorum check succeeds.
    unverified_claim_since: Option<Duration>,
    announcements: BTreeMap<String, (Duration, TimelineReport)>,
    reported_conflicts: Vec<(String, TimelineReport)>,
    effects: Vec<Effect>,
}

impl TimelineMonitor {
    /// Creates the monitor for a member whose stored record is `record`.
    #[must_use]
    pub fn new(config: MonitorConfig, record: TimelineRecord) -> Self {
        Self {
            config,
            repeated_force: (config.force == ForceTiming::IfAlone)
                .then(|| RepeatedForce::new(&record)),
            saved: Ok(record.clone()),
            record,
            observed: None,
            leaderless_since: None,
            pings: BTreeMap::new(),
            dials: BTreeMap::new(),
            quorum_check: None,
            removal_claims: BTreeMap::new(),
            unverified_claim_since: None,
            announcements: BTreeMap::new(),
            reported_conflicts: Vec::new(),
            effects: Vec::new(),
        }
    }

    /// Handles an event, and returns the effects in execution order.
    ///
    /// # Panics
    ///
    /// Panics if the first event is not [`Event::Observed`].
    pub fn handle(&mut self, now: Duration, event: Event) -> Vec<Effect> {
        let is_tick = matches!(event, Event::Observed(_));
        self.apply_event(now, event);
        let observed = self.observed.take().expect("the first event must be `Observed`");
        let reports = self.reports();
        let stop = self.check_fence(&reports);
        let stop = stop.or_else(|| self.check_removal(now, &observed));
        let stop = stop.or_else(|| self.check_force(now, &observed));
        self.save_if_changed(now);
        self.report_conflicts(now, reports);
        if stop.is_none() {
            self.start_pings(now, &observed);
            self.start_dials(now, &observed);
            // Retry only on a tick, because a failed check completes immediately, and would cause a
            // busy loop.
            if is_tick && self.unverified_claim_since.is_some() {
                self.check_quorum(Vec::new());
            }
        }
        self.observed = Some(observed);
        // Put `Save` first, so that an announcement includes the latest changes to the record.
        self.effects.sort_by_key(|effect| !matches!(effect, Effect::Save(_)));
        self.effects.extend(stop);
        mem::take(&mut self.effects)
    }

    /// Returns the time from the last [`Event::Observed`] until the next one is due.
    #[must_use]
    pub fn poll_interval(&self) -> Duration {
        let is_idle = self.leaderless_since.is_none() && self.dials.is_empty();
        if is_idle { OBSERVE_INTERVAL } else { DIAL_INTERVAL }
    }

    fn apply_event(&mut self, now: Duration, event: Event) {
        match event {
            Event::Observed(observed) => {
                // Until it has a leader, the member may not have applied the entry that sets its
                // timeline.
                if observed.leader.is_some() || !observed.view.timeline.is_unknown() {
                    self.record.update(&observed.view, self.config.restore_sites);
                }
                self.leaderless_since =
                    self.leaderless_since.or(Some(now)).filter(|_| observed.leader.is_none());
                self.observed = Some(observed);
            }
            Event::Pinged(peer, has_responded) => {
                self.pings.entry(peer).or_default().finish(has_responded);
            }
            Event::Dialed(url, report) => {
                if let Some(report) = &report {
                    self.on_report(&url, report);
                }
                self.dials.entry(url).or_default().finish(report);
            }
            Event::QuorumChecked(has_quorum) => {
                let restore_ids = self.quorum_check.take().unwrap_or_default();
                if has_quorum {
                    self.record.record_coexisting(restore_ids);
                    self.unverified_claim_since = None;
                    let reports = self.reports();
                    reports.iter().for_each(|(url, report)| self.announce(url, report));
                }
            }
            Event::MembershipsRead(memberships) => {
                if let Some(force) = &mut self.repeated_force {
                    force.memberships = Some(memberships);
                }
            }
            Event::SaveFailed => self.saved = Err(now + CHECK_INTERVAL),
            Event::RemovalClaimed(peers) => {
                peers
                    .into_iter()
                    .for_each(|peer| _ = self.removal_claims.entry(peer).or_insert(now));
            }
            Event::Announced(report) => self.on_announcement(now, report),
        }
    }

    fn on_report(&mut self, url: &str, report: &TimelineReport) {
        let restore_ids = self.record.unresolved_restore_ids(report, self.config.restore_sites);
        if !restore_ids.is_empty() && self.leaderless_since.is_none() {
            self.check_quorum(restore_ids);
        }
        self.announce(url, report);
    }

    /// Sends this member's report to a conflicting cluster that might not find it otherwise. A
    /// member that was restored alone does not know the URLs of the other cluster.
    fn announce(&mut self, url: &str, report: &TimelineReport) {
        let has_diverged = self.record.member_urls().any(|member_url| member_url == url)
            && self.record.timeline.compare(&report.timeline) == TimelineRelation::Diverged;
        if has_diverged || self.record.coexists_with(report) {
            self.effects.push(Effect::Announce(url.into()));
        }
    }

    /// Handles a report that another cluster has sent. An announcement can prevent a fence, but
    /// never causes one.
    fn on_announcement(&mut self, now: Duration, report: TimelineReport) {
        let own_timeline = &self.record.timeline;
        let Some(url) = report.peer_urls.first().cloned() else { return };
        let relation = own_timeline.compare(&report.timeline);
        if !matches!(relation, TimelineRelation::Descendant | TimelineRelation::Diverged) {
            return;
        }
        self.record.adopt_coexisting(lineage(own_timeline).collect(), &report);
        if self.announcements.len() < ANNOUNCEMENTS_MAX || self.announcements.contains_key(&url) {
            self.announcements.insert(url, (now, report));
        }
    }

    fn check_quorum(&mut self, restore_ids: Vec<TimelineId>) {
        if self.quorum_check.is_none() {
            self.quorum_check = Some(restore_ids);
            self.effects.push(Effect::CheckQuorum);
        }
    }

    fn check_fence(&mut self, reports: &[(String, TimelineReport)]) -> Option<Effect> {
        let fence = self.record.evaluate_reports(reports, None)?;
        let overrides_quorum = fence.restore().is_none() && !injected_bug!(QuorumSurvivesForce);
        // A restore fences the member only if the restored cluster's report was fetched after the
        // quorum was lost. An older report may not yet say that the two clusters coexist.
        let quorum_lost_at = self.leaderless_since.map(|since| since + self.quorum_timeout());
        if !overrides_quorum
            && quorum_lost_at
                .and_then(|quorum_lost_at| {
                    self.dials.get(fence.url())?.result_since(quorum_lost_at)
                })
                .is_none()
        {
            return None;
        }
        self.record.set_fence(fence);
        Some(Effect::Stop(StopReason::Fenced(Box::new(self.record.clone()))))
    }

    /// Checks the peers' claims that this member was removed, and accepts a claim from a peer on
    /// the same timeline.
    fn check_removal(&mut self, now: Duration, observed: &MonitorObservation) -> Option<Effect> {
        for (peer, claimed_at) in mem::take(&mut self.removal_claims) {
            let result = |url| self.dials.get(url)?.result_since(claimed_at);
            let results: Option<Vec<_>> = observed.urls_of(peer).iter().map(result).collect();
            let Some(results) = results else {
                self.removal_claims.insert(peer, claimed_at);
                continue;
            };
            let timelines = results.into_iter().flatten().map(|report| &report.timeline);
            let timelines = Vec::from_iter(timelines.filter(|timeline| !timeline.is_unknown()));
            if timelines.iter().any(|other| accepts_removal(&observed.view.timeline, other)) {
                return Some(Effect::AcceptRemoval);
            }
            // The peer's timeline is unknown, perhaps because the peer has exited. Accept its claim
            // if no quorum check succeeds in time. If the claim was wrong, the member had no quorum
            // anyway, and can simply be restarted. A restart would not be enough with
            // `--autopilot`, which therefore queries all machines instead.
            if timelines.is_empty() && !self.config.has_autopilot {
                self.unverified_claim_since.get_or_insert(now);
            }
        }
        let is_due =
            self.unverified_claim_since.is_some_and(|since| now >= since + self.quorum_timeout());
        is_due.then_some(Effect::AcceptRemoval)
    }

    fn check_force(&mut self, now: Duration, observed: &MonitorObservation) -> Option<Effect> {
        match self.repeated_force.as_mut()?.progress(now, observed, &self.pings) {
            ForceProgress::Waiting => return None,
            ForceProgress::NeedsMemberships => self.effects.push(Effect::ReadMemberships),
            ForceProgress::Due => return Some(Effect::Stop(StopReason::ForceDue)),
            ForceProgress::Ignored => self.repeated_force = None,
        }
        None
    }

    fn save_if_changed(&mut self, now: Duration) {
        if self
            .saved
            .as_ref()
            .map_or_else(|retry_at| now >= *retry_at, |saved| *saved != self.record)
        {
            self.saved = Ok(self.record.clone());
            self.effects.push(Effect::Save(Box::new(self.record.clone())));
        }
    }

    fn report_conflicts(&mut self, now: Duration, mut conflicts: Vec<(String, TimelineReport)>) {
        conflicts.retain(|(url, report)| self.record.conflicts_with(url, report));
        self.announcements.retain(|_, (received_at, _)| now < *received_at + ANNOUNCEMENT_TTL);
        for (url, (_, report)) in &self.announcements {
            if !conflicts.iter().any(|(_, dialed)| dialed.peer_urls.contains(url)) {
                conflicts.push((url.clone(), report.clone()));
            }
        }
        if conflicts == self.reported_conflicts {
            return;
        }
        for (url, report) in &conflicts {
            if !self
                .reported_conflicts
                .iter()
                .any(|(old_url, old)| old_url == url && old.timeline == report.timeline)
            {
                log_conflict(&self.record.timeline, url, report);
            }
        }
        if conflicts.is_empty() {
            info!("no reachable peer is on another timeline");
        }
        self.reported_conflicts.clone_from(&conflicts);
        self.effects.push(Effect::ReportConflicts(conflicts));
    }

    fn start_pings(&mut self, now: Duration, observed: &MonitorObservation) {
        let is_force_pending = self.repeated_force.is_some();
        let peers = if is_force_pending || self.can_be_fenced() {
            observed.monitored_peers()
        } else {
            Vec::new()
        };
        self.pings.retain(|peer, request| peers.contains(peer) || request.is_in_flight());
        let interval = if is_force_pending || observed.leader.is_none() {
            OBSERVE_INTERVAL
        } else {
            CHECK_INTERVAL
        };
        for peer in peers {
            if self.pings.entry(peer).or_default().try_start(now, interval) {
                self.effects.push(Effect::Ping(peer));
            }
        }
    }

    fn start_dials(&mut self, now: Duration, observed: &MonitorObservation) {
        let intervals = self.urls_to_dial(observed);
        self.dials.retain(|url, request| intervals.contains_key(url) || request.is_in_flight());
        for (url, interval) in intervals {
            if self.dials.entry(url.clone()).or_default().try_start(now, interval) {
                self.effects.push(Effect::Dial(url));
            }
        }
    }

    /// Returns the peer URLs at which another timeline may be running, each with its dial interval.
    fn urls_to_dial(&self, observed: &MonitorObservation) -> BTreeMap<String, Duration> {
        let mut intervals = BTreeMap::new();
        if self.can_be_fenced() {
            let non_member_urls = observed.machine_urls.iter().chain(&self.record.former_peers);
            let members = &observed.view.members.current;
            let non_member_urls = non_member_urls.filter(|url| {
                !members.values().any(|peer_state| peer_state.peer_urls.contains(url))
            });
            intervals.extend(non_member_urls.map(|url| (url.clone(), CHECK_INTERVAL)));
            // If a restore may be about to fence this member, dial all peers. One of them may know
            // that the two clusters coexist.
            let dials_all = observed.leader.is_none() && !self.reported_conflicts.is_empty();
            for peer in observed.monitored_peers() {
                let is_unresponsive = observed.view.unconnected.contains(&peer)
                    || self
                        .pings
                        .get(&peer)
                        .is_some_and(|peer_state| peer_state.result() == Some(&false));
                for url in observed.urls_of(peer).iter().filter(|_| is_unresponsive || dials_all) {
                    intervals.insert(url.clone(), self.dial_interval(url));
                }
            }
        }
        let claimants = self.removal_claims.keys().flat_map(|peer| observed.urls_of(*peer));
        intervals.extend(claimants.map(|url| (url.clone(), DIAL_INTERVAL)));
        intervals
    }

    /// Returns whether any other cluster could fence the member.
    fn can_be_fenced(&self) -> bool {
        !self.record.timeline.is_unknown() || self.config.restore_sites == RestoreScope::AllMembers
    }

    /// Returns the dial interval for a member's URL.
    fn dial_interval(&self, url: &str) -> Duration {
        let report = self.dials.get(url).and_then(|request| request.result()?.as_ref());
        let Some(report) = report.filter(|it| it.timeline.id.is_some()) else {
            return DIAL_INTERVAL;
        };
        if self.record.timeline.compare(&report.timeline) == TimelineRelation::Same {
            CHECK_INTERVAL
        } else if self.record.unresolved_restore_ids(report, self.config.restore_sites).is_empty() {
            CONFLICT_INTERVAL
        } else {
            DIAL_INTERVAL
        }
    }

    /// Returns the latest report from each dialed URL.
    fn reports(&self) -> Vec<(String, TimelineReport)> {
        let report = |(url, request): (&String, &PeriodicRequest<Option<TimelineReport>>)| {
            Some((url.clone(), request.result()?.clone()?))
        };
        self.dials.iter().filter_map(report).collect()
    }

    /// Returns how long the member can be without a leader before its quorum counts as lost.
    fn quorum_timeout(&self) -> Duration {
        LEADERLESS_TIMEOUTS * self.config.election_timeout
    }
}
