//! Starts members in the disaster recovery model. It executes the effects of [`Lifecycle`], the
//! startup state machine, on the model's disks, as the `member` crate does with real files.

use std::sync::Arc;
use std::time::Duration;

use lifecycle::force::{ForceFlag, ForceTiming, RecoveryInputs};
use lifecycle::timeline_monitor::{MonitorConfig, TimelineMonitor};
use lifecycle::{
    DataDirContents, DataDirKind, Effect, Event, FailureCause, Lifecycle, LogSummary, StartFlags,
};
use lifecycle::{ExitAction, MemberView, RunOptions, StartRecord, StartRefusal, StopReason};
use raftlog::Identity;
use recovery::{ForkCause, TimelineId};
use state::{Member, Members};
use units::{ClusterId, HardState, Index, NodeId, Position, Term};

use super::{CLUSTER, DisasterRun, DiskImage, MACHINES, MemberProcess, PRODUCTION};
use crate::violation::{Violation, ensure};

/// The probability of a power failure before each startup effect, in thousandths.
const CRASH_PERMILLE: u64 = 10;

/// The last position that every log reports. The model has no terms.
const LAST: Position = Position { term: Term(2), index: Index(9) };

impl DisasterRun<'_> {
    pub(super) fn start(&mut self, at: usize) -> Result<(), Violation> {
        let flags = StartFlags { autopilot: self.has_autopilot, ..StartFlags::default() };
        let mut lifecycle = Lifecycle::new(flags);
        let had_data = self.hosts[at].disk.is_some();
        let mut event = Event::Done;
        loop {
            let effect = lifecycle.next(event);
            // Only members with data crash here. An empty member in this model receives all data at
            // once, which no real member does.
            if had_data && self.random.permille(CRASH_PERMILLE) {
                return Ok(());
            }
            event = match effect {
                Effect::StartMonitor(force) => {
                    self.start_process(at, lifecycle, force);
                    self.process_mut(at).must_force_if_alone &= had_data;
                    return Ok(());
                }
                effect => match self.execute(at, effect)? {
                    Some(event) => event,
                    None => return Ok(()),
                },
            };
        }
    }

    /// Runs the shutdown effects of a member that its monitor has stopped.
    pub(super) fn handle_stop(
        &mut self,
        at: usize,
        mut lifecycle: Lifecycle,
        reason: StopReason,
    ) -> Result<(), Violation> {
        let mut event = Some(Event::Failed(FailureCause::Stopped(reason)));
        while let Some(last) = event {
            event = self.execute(at, lifecycle.next(last))?;
        }
        Ok(())
    }

    /// Returns the member's view of itself and its peers.
    pub(super) fn view(&self, at: usize) -> MemberView {
        let disk = self.disk(at);
        let member = |id: &usize| {
            let name = String::new();
            let client_urls = vec!["client".into()];
            let peer_urls = vec![id.to_string()];
            (
                NodeId(*id as u64),
                Member { id: *id as u64, peer_urls, is_learner: false, name, client_urls },
            )
        };
        let members =
            Members { current: disk.voters.iter().map(member).collect(), ..Members::default() };
        let is_connected =
            |peer: &usize| self.can_reach(at, *peer) && !self.disk(*peer).removed.contains(&at);
        let unconnected = disk.voters.iter().filter(|peer| !is_connected(peer));
        MemberView {
            identity: identity(at),
            members: Arc::new(members),
            applied: LAST,
            last: LAST,
            timeline: Arc::new(disk.timeline.clone()),
            revision: disk.revision(),
            is_mixed: false,
            is_undecided: false,
            is_auth_enabled: false,
            has_leader: self.quorum_of(at).is_some(),
            has_joined: false,
            unconnected: unconnected.map(|peer| NodeId(*peer as u64)).collect(),
            outdated_etcd: None,
            journal_fault: None,
            is_disk_full: false,
        }
    }

    fn recovery_facts(&mut self, at: usize) -> RecoveryInputs {
        let host = &mut self.hosts[at];
        if let Some(disk) = &mut host.disk {
            disk.record = disk.record.clone().reloaded();
        }
        let flag = ForceFlag { is_one_shot: self.has_autopilot, ..ForceFlag::default() };
        let has_data = host.disk.is_some();
        let disk = host.disk.clone().unwrap_or_default();
        let initial_peers = (0..PRODUCTION).filter(|peer| at < PRODUCTION && *peer != at);
        RecoveryInputs {
            flag: host.has_force_flag.then_some(flag),
            force: disk.force,
            timeline: disk.record,
            has_data,
            has_log: has_data,
            peer_urls: at.to_string(),
            initial_peers: initial_peers.map(|peer| peer.to_string()).collect(),
            random: self.random.next() as u32,
            ..RecoveryInputs::default()
        }
    }

    /// Executes an effect, and returns the resulting event, or `None` if the process exits.
    fn execute(&mut self, at: usize, effect: Effect) -> Result<Option<Event>, Violation> {
        Ok(Some(match effect {
            Effect::CheckLock => Event::LockChecked { locked_path: None, has_member_dir: true },
            Effect::LoadRecords => Event::RecordsLoaded(Box::new(self.recovery_facts(at))),
            Effect::QueryPeers(urls) => {
                let report =
                    |url: String| self.receive_report(at, &url).map(|report| (url, report));
                Event::PeersQueried {
                    reports: urls.into_iter().filter_map(report).collect(),
                    restored: None,
                }
            }
            Effect::CheckQuorumLost => {
                let works = |peer| {
                    at < PRODUCTION && self.can_reach(at, peer) && self.quorum_of(peer).is_some()
                };
                Event::QuorumChecked(if (0..PRODUCTION).any(works) {
                    Err(lifecycle::ForceHazard::QuorumExists("a production machine".into()))
                } else {
                    Ok(())
                })
            }
            Effect::Inspect => {
                let has_data = self.hosts[at].disk.is_some();
                Event::Inspected(DataDirKind::Etcdd(DataDirContents {
                    has_engine: has_data,
                    has_log: has_data,
                    repair_marker: None,
                }))
            }
            Effect::Open => Event::Opened(log_summary(at)),
            Effect::ResolveInitialCluster | Effect::RunDiscoveryRound(_) => {
                let bootstraps = self.has_autopilot && effect == Effect::ResolveInitialCluster;
                ensure!(!bootstraps, "empty machine {at} is forced, and serves an empty store");
                self.join(at);
                return Ok(self.hosts[at]
                    .disk
                    .is_some()
                    .then(|| Event::Running(Box::new(self.view(at)))));
            }
            Effect::Run(RunOptions { forces_cluster: forces, .. }) => {
                self.check_start(at)?;
                if forces {
                    self.force(at)?;
                }
                Event::Running(Box::new(self.view(at)))
            }
            Effect::MeasureData(_) => Event::DataMeasured(None),
            Effect::Save(StartRecord::Timeline(record) | StartRecord::FinishedForce(record)) => {
                self.save_record(at, *record)?;
                Event::Done
            }
            Effect::Save(StartRecord::Force(record)) => {
                self.disk_mut(at).force = record;
                Event::Done
            }
            Effect::FindOlderPeer(_) | Effect::LogForce(_) | Effect::ServePeers => Event::Done,
            Effect::Exit { refusal, next } => {
                let is_fenced = matches!(refusal, Some(StartRefusal::Fenced(_)));
                ensure!(
                    !is_fenced || self.disk(at).record.fence().is_some(),
                    "the fence of {at} is not stored"
                );
                self.hosts[at].is_force_requested |= next == ExitAction::Force;
                return Ok(None);
            }
            effect => unreachable!("no start in this model has {effect:?}"),
        }))
    }

    /// Checks that a member that was down during a force or a restore does not run when it comes
    /// back.
    fn check_start(&self, at: usize) -> Result<(), Violation> {
        let own = self.disk(at);
        ensure!(!own.must_stay_fenced, "machine {at} starts despite its successor");
        let has_live_quorum = |peer| {
            self.can_reach(at, peer)
                && self.disk(peer).history == own.history
                && self.quorum_of(peer).is_some()
        };
        let may_coexist =
            self.survivors.contains(&own.history) || (0..MACHINES).any(has_live_quorum);
        for peer in (0..MACHINES).filter(|peer| own.record.voters.contains(&peer.to_string())) {
            let cause = self.successor_at(at, peer).filter(|_| own.record.timeline == own.timeline);
            // A restore that has coexisted with its working source does not fence earlier histories
            // either, if this member has heard of that. Nor does a later fork of that restore.
            let has_coexisted = || {
                let DiskImage { history, forks, .. } = self.disk(peer);
                let newer =
                    forks.iter().rev().map(|fork| &fork.0).take_while(|it| **it != own.history);
                newer.chain([history]).any(|restore| own.heard_coexisting.contains(restore))
            };
            let is_exempt = || may_coexist || has_coexisted();
            ensure!(
                cause.is_none_or(|cause| cause != ForkCause::Forced && is_exempt()),
                "machine {at} starts next to its successor on machine {peer}: {:?} and {:?}",
                own.record,
                self.disk(peer).record
            );
        }
        Ok(())
    }

    fn force(&mut self, at: usize) -> Result<(), Violation> {
        ensure!(
            self.hosts[at].is_force_requested,
            "machine {at} removes its peers without being asked to"
        );
        self.tally.count("disaster: forced");
        let history = self.random.next();
        let disk = self.disk_mut(at);
        disk.forks.extend(disk.has_had_leader.then_some((disk.history, ForkCause::Forced)));
        let timeline = disk.timeline.fork(disk.revision(), ForkCause::Forced);
        disk.history = history;
        disk.timeline = timeline.or_id(TimelineId(history));
        disk.removed.extend(std::mem::replace(&mut disk.voters, [at].into()));
        disk.removed.remove(&at);
        disk.has_had_leader = true;
        disk.cloned_from = None;
        Ok(())
    }

    fn start_process(&mut self, at: usize, lifecycle: Lifecycle, force: ForceTiming) {
        let config = MonitorConfig {
            election_timeout: Duration::from_secs(1),
            has_autopilot: self.has_autopilot,
            restore_sites: Default::default(),
            force,
        };
        let host = &self.hosts[at];
        let voters = &self.disk(at).voters;
        let has_one_peer = voters.len() == 2 && voters.contains(&at);
        let process = MemberProcess {
            started_at: self.now,
            must_force_if_alone: host.has_force_flag
                && !self.has_autopilot
                && has_one_peer
                && !host.is_force_requested,
            conflicts: Vec::new(),
            last_dialed: Default::default(),
            monitor: TimelineMonitor::new(config, self.disk(at).record.clone()),
            lifecycle,
        };
        self.hosts[at].process = Some(process);
        self.hosts[at].is_force_requested = false;
    }
}

fn identity(at: usize) -> Identity {
    Identity { node: NodeId(at as u64), cluster: ClusterId(CLUSTER) }
}

fn log_summary(at: usize) -> LogSummary {
    let hard_state = HardState { term: LAST.term, vote: None, commit: LAST.index };
    LogSummary { identity: identity(at), start: Position::default(), last: LAST, hard_state }
}
