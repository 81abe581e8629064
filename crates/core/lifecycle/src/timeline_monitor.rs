//! Watches the peer URLs of a running member for other timelines.
//!
//! It keeps the member's [`TimelineRecord`] current, reports conflicts, and applies the rules of
//! [`fencing`](crate::fencing) and [`force`](crate::force). It also checks a peer's claim that the
//! member was removed, because a peer on another timeline cannot remove it.
//!
//! A member responds to peer RPCs only from its own timeline, so a healthy cluster needs no further
//! connections: only silent peers are dialed. The effects run concurrently, so a peer that drops
//! packets does not delay the news from another one.

mod peers;
mod repeated_force;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use recovery::{TimelineId, TimelineRelation};
use tracing::info;
use units::{NodeId, planted};

pub use self::peers::MonitorObservation;
use self::peers::PeriodicRequest;
use self::repeated_force::{ForceProgress, RepeatedForce};
use crate::fencing::{
    RestoreScope, TimelineRecord, TimelineReport, accepts_removal, lineage, log_conflict,
};
use crate::force::ForceTiming;
use crate::stop::StopReason;

/// How often a silent member's URL is dialed, as in etcd. A restored member must be seen before the
/// next failure takes the quorum away.
const DIAL_INTERVAL: Duration = Duration::from_millis(100);

/// How often a member with a leader looks at its connections.
const OBSERVE_INTERVAL: Duration = Duration::from_millis(250);

/// How often a URL with a known conflict is dialed. Another restore there takes longer.
const CONFLICT_INTERVAL: Duration = Duration::from_secs(1);

/// How often all peers are checked. Alerts are evaluated less often.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How long a conflict is shown that the other side has announced. It repeats that at each dial.
const ANNOUNCEMENT_TTL: Duration = Duration::from_secs(5);

/// The announcements that are kept. This is enough for two clusters of nine voters.
const ANNOUNCEMENTS_MAX: usize = 16;

/// A member has lost its quorum after this many election timeouts without a leader. That allows
/// for two split votes.
const LEADERLESS_TIMEOUTS: u32 = 6;

/// The settings of a [`TimelineMonitor`].
#[derive(Clone, Copy, Debug)]
pub struct MonitorConfig {
    /// `--election-timeout`
    pub election_timeout: Duration,
    /// `--autopilot`
    pub has_autopilot: bool,
    /// Where a restore of the cluster can begin.
    pub restore_sites: RestoreScope,
    /// When this start forces a new cluster.
    pub force: ForceTiming,
}

/// What the owner must do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send a peer RPC to this member: [`Event::Pinged`].
    Ping(NodeId),
    /// Ask for the report at this peer URL: [`Event::Dialed`].
    Dial(String),
    /// Let a quorum confirm a read that begins now: [`Event::QuorumChecked`].
    CheckQuorum,
    /// Send the member's report to this peer URL. No event follows.
    Announce(String),
    /// Report this record's forks to peers from now on, and store the record before the next
    /// effect. [`Event::SaveFailed`] can follow.
    Save(Box<TimelineRecord>),
    /// Show these conflicts to operators, each with its peer URL.
    ReportConflicts(Vec<(String, TimelineReport)>),
    /// End the member as a removed one. No event follows.
    AcceptRemoval,
    /// Stop the member. No event follows.
    Stop(StopReason),
}

/// What has happened. The first event is [`Observed`](Self::Observed).
#[derive(Clone, Debug)]
pub enum Event {
    /// The [pause](TimelineMonitor::poll_interval) has passed, or the members or the timeline have changed.
    Observed(Box<MonitorObservation>),
    /// Whether a member has responded within an election timeout.
    Pinged(NodeId, bool),
    /// The report at a peer URL; `None` if no member with timelines has responded in time.
    Dialed(String, Option<TimelineReport>),
    /// Whether a quorum has confirmed the read.
    QuorumChecked(bool),
    /// The record was not stored, as on a full disk.
    SaveFailed,
    /// These peers have refused the member as a removed one.
    RemovalClaimed(BTreeSet<NodeId>),
    /// Another side has seen this restored or forced member, and sends its report.
    Announced(TimelineReport),
}

/// The state machine that watches for other timelines. Its times count from its creation.
#[derive(Debug)]
pub struct TimelineMonitor {
    config: MonitorConfig,
    record: TimelineRecord,
    /// The record on the disk, or else the time at which a failed write is retried.
    saved: Result<TimelineRecord, Duration>,
    repeated_force: Option<RepeatedForce>,
    observed: Option<Box<MonitorObservation>>,
    leaderless_since: Option<Duration>,
    pings: BTreeMap<NodeId, PeriodicRequest<bool>>,
    dials: BTreeMap<String, PeriodicRequest<Option<TimelineReport>>>,
    /// The restores that were seen before the running check of the quorum began.
    quorum_check: Option<Vec<TimelineId>>,
    /// When each peer first claimed the removal.
    removal_claims: BTreeMap<NodeId, Duration>,
    /// Since when the member has had no quorum after a claim that could not be checked.
    unverified_claim_since: Option<Duration>,
    announcements: BTreeMap<String, (Duration, TimelineReport)>,
    reported_conflicts: Vec<(String, TimelineReport)>,
    effects: Vec<Effect>,
}

impl TimelineMonitor {
    /// The monitor of a member that has this record on its disk.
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

    /// Takes an event, and returns the effects in their order.
    ///
    /// # Panics
    ///
    /// When the first event is no observation.
    pub fn handle(&mut self, now: Duration, event: Event) -> Vec<Effect> {
        let is_tick = matches!(event, Event::Observed(_));
        self.apply_event(now, event);
        let observed = self.observed.take().expect("the first event is an observation");
        let reports = self.reports();
        let stop = self.check_fence(&reports);
        let stop = stop.or_else(|| self.check_removal(now, &observed));
        let stop = stop.or_else(|| self.check_force(now, &observed));
        self.save(now);
        self.report_conflicts(now, reports);
        if stop.is_none() {
            self.ping(now, &observed);
            self.dial(now, &observed);
            // A failed check ends at once, so only a tick repeats it.
            if is_tick && self.unverified_claim_since.is_some() {
                self.check_quorum(Vec::new());
            }
        }
        self.observed = Some(observed);
        // An announcement must carry what the record has just learned.
        self.effects.sort_by_key(|effect| !matches!(effect, Effect::Save(_)));
        self.effects.extend(stop);
        mem::take(&mut self.effects)
    }

    /// The time between the last [`Event::Observed`] and the next.
    #[must_use]
    pub fn poll_interval(&self) -> Duration {
        let is_idle = self.leaderless_since.is_none() && self.dials.is_empty();
        if is_idle { OBSERVE_INTERVAL } else { DIAL_INTERVAL }
    }

    fn apply_event(&mut self, now: Duration, event: Event) {
        match event {
            Event::Observed(observed) => {
                // Until it has a leader, the member may still be applying the entry with its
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
                let restores = self.quorum_check.take().unwrap_or_default();
                if has_quorum {
                    self.record.record_coexisting(restores);
                    self.unverified_claim_since = None;
                    let reports = self.reports();
                    reports.iter().for_each(|(url, report)| self.announce(url, report));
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
        let restores = self.record.restore_ids(report, self.config.restore_sites);
        if !restores.is_empty() && self.leaderless_since.is_none() {
            self.check_quorum(restores);
        }
        self.announce(url, report);
    }

    /// A member that was restored alone does not know the URLs of the other side.
    fn announce(&mut self, url: &str, report: &TimelineReport) {
        let is_sibling = self.record.member_urls().any(|it| it == url)
            && self.record.timeline.compare(&report.timeline) == TimelineRelation::Diverged;
        if is_sibling || self.record.coexists_with(report) {
            self.effects.push(Effect::Announce(url.into()));
        }
    }

    /// An announcement can prevent a fence, but never causes one.
    fn on_announcement(&mut self, now: Duration, report: TimelineReport) {
        let own = &self.record.timeline;
        let Some(url) = report.peer_urls.first().cloned() else { return };
        let relation = own.compare(&report.timeline);
        if !matches!(relation, TimelineRelation::Descendant | TimelineRelation::Diverged) {
            return;
        }
        self.record.adopt_coexisting(lineage(own).collect(), &report);
        if self.announcements.len() < ANNOUNCEMENTS_MAX || self.announcements.contains_key(&url) {
            self.announcements.insert(url, (now, report));
        }
    }

    fn check_quorum(&mut self, restores: Vec<TimelineId>) {
        if self.quorum_check.is_none() {
            self.quorum_check = Some(restores);
            self.effects.push(Effect::CheckQuorum);
        }
    }

    fn check_fence(&mut self, reports: &[(String, TimelineReport)]) -> Option<Effect> {
        let fence = self.record.evaluate_reports(reports, None)?;
        let overrides_quorum = fence.restore().is_none() && !planted!(QuorumSurvivesForce);
        // The report must be from after the loss, because a newer one may say that the two coexist.
        let lost = self.leaderless_since.map(|since| since + self.quorum_timeout());
        if !overrides_quorum
            && lost.and_then(|lost| self.dials.get(fence.url())?.result_since(lost)).is_none()
        {
            return None;
        }
        self.record.set_fence(fence);
        Some(Effect::Stop(StopReason::Fenced(Box::new(self.record.clone()))))
    }

    /// Accepts a removal that a peer on the member's own timeline has claimed.
    fn check_removal(&mut self, now: Duration, observed: &MonitorObservation) -> Option<Effect> {
        for (peer, claimed) in mem::take(&mut self.removal_claims) {
            let result = |url| self.dials.get(url)?.result_since(claimed);
            let results: Option<Vec<_>> = observed.urls_of(peer).iter().map(result).collect();
            let Some(results) = results else {
                self.removal_claims.insert(peer, claimed);
                continue;
            };
            let timelines = results.into_iter().flatten().map(|report| &report.timeline);
            let timelines = Vec::from_iter(timelines.filter(|timeline| !timeline.is_unknown()));
            if timelines.iter().any(|other| accepts_removal(&observed.view.timeline, other)) {
                return Some(Effect::AcceptRemoval);
            }
            // The peer may have exited. After a wrong guess, a member without a quorum can simply
            // start again. With the autopilot it could not, so that asks all machines instead.
            if timelines.is_empty() && !self.config.has_autopilot {
                self.unverified_claim_since.get_or_insert(now);
            }
        }
        let is_due =
            self.unverified_claim_since.is_some_and(|it| now >= it + self.quorum_timeout());
        is_due.then_some(Effect::AcceptRemoval)
    }

    fn check_force(&mut self, now: Duration, observed: &MonitorObservation) -> Option<Effect> {
        match self.repeated_force.as_mut()?.progress(now, observed, &self.pings) {
            ForceProgress::Waiting => return None,
            ForceProgress::Due => return Some(Effect::Stop(StopReason::ForceDue)),
            ForceProgress::Ignored => self.repeated_force = None,
        }
        None
    }

    fn save(&mut self, now: Duration) {
        if self.saved.as_ref().map_or_else(|retry| now >= *retry, |saved| *saved != self.record) {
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
                .any(|(at, old)| at == url && old.timeline == report.timeline)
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

    fn ping(&mut self, now: Duration, observed: &MonitorObservation) {
        let is_waiting = self.repeated_force.is_some();
        let peers = if is_waiting || self.can_be_fenced() {
            observed.monitored_peers()
        } else {
            Vec::new()
        };
        self.pings.retain(|peer, probe| peers.contains(peer) || probe.is_in_flight());
        let interval =
            if is_waiting || observed.leader.is_none() { OBSERVE_INTERVAL } else { CHECK_INTERVAL };
        for peer in peers {
            if self.pings.entry(peer).or_default().try_start(now, interval) {
                self.effects.push(Effect::Ping(peer));
            }
        }
    }

    fn dial(&mut self, now: Duration, observed: &MonitorObservation) {
        let intervals = self.urls_to_dial(observed);
        self.dials.retain(|url, probe| intervals.contains_key(url) || probe.is_in_flight());
        for (url, interval) in intervals {
            if self.dials.entry(url.clone()).or_default().try_start(now, interval) {
                self.effects.push(Effect::Dial(url));
            }
        }
    }

    /// The peer URLs at which another timeline may run, each with the pause between two dials.
    fn urls_to_dial(&self, observed: &MonitorObservation) -> BTreeMap<String, Duration> {
        let mut intervals = BTreeMap::new();
        if self.can_be_fenced() {
            let others = observed.machine_urls.iter().chain(&self.record.former_peers);
            let members = &observed.view.members.current;
            let others =
                others.filter(|url| !members.values().any(|it| it.peer_urls.contains(url)));
            intervals.extend(others.map(|url| (url.clone(), CHECK_INTERVAL)));
            // Before a restore fences the member, its own side may know that the two coexist.
            let dials_all = observed.leader.is_none() && !self.reported_conflicts.is_empty();
            for peer in observed.monitored_peers() {
                let is_silent = observed.view.unconnected.contains(&peer)
                    || self.pings.get(&peer).is_some_and(|it| it.result() == Some(&false));
                for url in observed.urls_of(peer).iter().filter(|_| is_silent || dials_all) {
                    intervals.insert(url.clone(), self.dial_interval(url));
                }
            }
        }
        let claimants = self.removal_claims.keys().flat_map(|peer| observed.urls_of(*peer));
        intervals.extend(claimants.map(|url| (url.clone(), DIAL_INTERVAL)));
        intervals
    }

    /// Whether anything can fence the member.
    fn can_be_fenced(&self) -> bool {
        !self.record.timeline.is_unknown() || self.config.restore_sites == RestoreScope::AllMembers
    }

    /// The pause between two dials of a member's URL.
    fn dial_interval(&self, url: &str) -> Duration {
        let report = self.dials.get(url).and_then(|probe| probe.result()?.as_ref());
        let Some(report) = report.filter(|it| it.timeline.id.is_some()) else {
            return DIAL_INTERVAL;
        };
        if self.record.timeline.compare(&report.timeline) == TimelineRelation::Same {
            CHECK_INTERVAL
        } else if self.record.restore_ids(report, self.config.restore_sites).is_empty() {
            CONFLICT_INTERVAL
        } else {
            DIAL_INTERVAL
        }
    }

    /// The last report at each URL that is dialed.
    fn reports(&self) -> Vec<(String, TimelineReport)> {
        let report = |(url, probe): (&String, &PeriodicRequest<Option<TimelineReport>>)| {
            Some((url.clone(), probe.result()?.clone()?))
        };
        self.dials.iter().filter_map(report).collect()
    }

    /// For how long elections can keep a member from its quorum.
    fn quorum_timeout(&self) -> Duration {
        LEADERLESS_TIMEOUTS * self.config.election_timeout
    }
}
