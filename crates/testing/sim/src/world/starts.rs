//! Simulates member startup. It executes the effects of the [`Lifecycle`] and [`BootstrapCheck`]
//! state machines, as the `member` crate does with real files and sockets. Startup takes no
//! simulated time, but the power can fail between any two effects.

use lifecycle::bootstrap_check::{self, BootstrapCheck};
use lifecycle::peer_versions::{ProbeOutcome, ProbedPeer};
use lifecycle::{
    DataDirKind, Effect, Event, FailureCause, InitialCluster, Lifecycle, LogSummary, MemberView,
    Membership, RepairMarker, RunOptions, StartFlags, StartRecord, StopReason,
};
use transport::{MixedStatus, PeerProgram};
use units::NodeId;

use super::{MemberEvent, World};
use crate::checks::{Violation, ensure};
use crate::consensus_kind::CLUSTER;
use crate::member::{LoadedStorage, MemberOutput, member_record};
use crate::stop::{MemberStop, or_stop};

/// The outcome of a startup attempt.
pub(super) enum StartOutcome {
    Running,
    Repairing,
    Refused,
    Crashed,
}

impl World {
    /// Runs a member's startup, with flags that may be wrong in runs with startup faults.
    pub(super) fn run_start(&mut self, id: NodeId) -> Result<StartOutcome, MemberStop> {
        let flags = self.draw_flags(id);
        let mut machine = Lifecycle::without_recovery(flags);
        let mut event = Event::Done;
        let mut loaded = None;
        loop {
            let effect = machine.next(event);
            if self.is_faulty_start(id, self.parameters.starts.crash_permille) {
                self.count("crash between two steps of a start");
                self.log.add(self.now, || format!("{id} does not reach {effect:?}"));
                return Ok(StartOutcome::Crashed);
            }
            event = match effect {
                Effect::Exit { refusal, .. } => {
                    self.count("start refused");
                    self.log.add(self.now, || format!("{id} with {flags:?} ends: {refusal:?}"));
                    return Ok(StartOutcome::Refused);
                }
                Effect::Repair => {
                    let now = self.now;
                    self.member(id).start_offline(now)?;
                    return Ok(StartOutcome::Repairing);
                }
                Effect::Run(RunOptions { distrusts_peers, .. }) => {
                    self.run_member(id, loaded, distrusts_peers)?;
                    let member = self.member(id);
                    member.lifecycle = Some(machine);
                    member.bootstrap_check = BootstrapCheck::new(flags, distrusts_peers);
                    return Ok(StartOutcome::Running);
                }
                effect => self.execute_start_effect(id, effect, &mut loaded)?,
            };
        }
    }

    fn draw_flags(&mut self, id: NodeId) -> StartFlags {
        let permille = self.parameters.starts.wrong_flag_permille;
        let [joins, lacks_repair] = [(); 2].map(|()| self.is_faulty_start(id, permille));
        // One member must bootstrap the cluster. Those that join need all bootstrap entries in one
        // message, as real members get them. With fewer, they would mistake some of the voters for
        // all of them.
        let may_join = id != NodeId(1) && self.parameters.message_bytes >= 1 << 20;
        StartFlags {
            joins_existing: self.database.is_none()
                && (joins && may_join || !self.bootstrap_ids().contains(&id)),
            has_journal: self.database.is_some(),
            auto_repair: !lacks_repair,
            learners_max: usize::MAX,
            ..StartFlags::default()
        }
    }

    fn is_faulty_start(&mut self, id: NodeId, permille: u64) -> bool {
        self.injects_faults && permille > 0 && self.member(id).random.permille(permille)
    }

    fn execute_start_effect(
        &mut self,
        id: NodeId,
        effect: Effect,
        loaded: &mut Option<LoadedStorage>,
    ) -> Result<Event, MemberStop> {
        let bootstrap = self.bootstrap_ids();
        let member = self.members.get_mut(&id).expect("the member exists");
        match effect {
            Effect::Inspect => return self.inspect_directory(id),
            Effect::Open => {
                let opened = loaded.insert(member.load(&self.parameters, &mut self.checks)?);
                return Ok(Event::Opened(LogSummary::of(&opened.log)));
            }
            Effect::OpenEngine => {
                return Ok(Event::EngineOpened(member.open_engine(&self.parameters)?.0.index()));
            }
            Effect::ResolveInitialCluster => {
                let identity = member.identity();
                let members = bootstrap.into_iter().map(member_record);
                return Ok(Event::InitialClusterResolved(InitialCluster {
                    identity,
                    members: members.collect(),
                }));
            }
            Effect::FetchMembers(_) => {
                return Ok(Event::MembersListed(self.initial_member_list(id)));
            }
            Effect::MatchMembers(known) => {
                let listed = || known.members.iter().map(|member| NodeId(member.id));
                let matches = !bootstrap.contains(&id) || listed().eq(bootstrap);
                let own = listed().find(|it| *it == id);
                let mismatch = "other members".to_owned();
                return Ok(Event::MembersMatched {
                    membership: known,
                    local_id: own,
                    mismatch: (!matches).then_some(mismatch),
                });
            }
            Effect::Probe(members, ..) | Effect::ProbeReleases(members, ..) => {
                return Ok(Event::Probed(self.probe(members)));
            }
            Effect::FindOlderPeer(_)
            | Effect::MakeDirectory
            | Effect::ResumeLocalCopy(_)
            | Effect::Save(
                StartRecord::NoHighWaterMark | StartRecord::NoMarker(_) | StartRecord::NoTimeline,
            ) => {}
            Effect::CreateEngine => member.disk.create_engine(),
            Effect::EnableMixedMode(version) => {
                *loaded = None;
                or_stop(state::mixed::seed(&member.disk.open_engine()?, version))?;
                self.count("joiner seeded");
            }
            Effect::CreateLog(identity) => drop(member.disk.open_log(identity)?),
            Effect::Bootstrap(_) => {
                *loaded = None;
                let entries = self.bootstrap_entries();
                if self.is_faulty_start(id, 5 * self.parameters.starts.crash_permille) {
                    let calls = self.nemesis.in_range(0..=12);
                    self.member(id).disk.power_off_after(calls);
                }
                self.member(id).bootstrap(&entries)?;
            }
            Effect::Save(StartRecord::Wiped(_)) => member.disk.mark_outdated(),
            Effect::OpenLocalCopy => {
                let cluster = Some(CLUSTER);
                let is_replaced = false;
                return Ok(Event::LocalCopyOpened { cluster, has_state: true, is_replaced });
            }
            Effect::ReadHead => return Ok(Event::JournalResponded(Ok(Some(CLUSTER)))),
            effect => unreachable!("no simulated start has {effect:?}"),
        }
        Ok(Event::Done)
    }

    fn inspect_directory(&mut self, id: NodeId) -> Result<Event, MemberStop> {
        let disk = &self.members[&id].disk;
        let contents = disk.contents()?;
        if contents.has_log && !contents.has_engine && !disk.needs_repair() {
            return Err(Violation(format!("{id} has lost nothing, but has no engine")).into());
        }
        Ok(Event::Inspected(DataDirKind::Etcdd(contents)))
    }

    fn run_member(
        &mut self,
        id: NodeId,
        loaded: Option<LoadedStorage>,
        distrusts_peers: bool,
    ) -> Result<(), MemberStop> {
        let now = self.now;
        let run = (self.seed, &self.parameters);
        let member = self.members.get_mut(&id).expect("the member exists");
        if self.database.is_some() {
            return member.start_journaled(now, run);
        }
        if member.disk.needs_repair() {
            return Err(Violation(format!("{id} runs although it needs a repair")).into());
        }
        let loaded = loaded.map_or_else(|| member.load(&self.parameters, &mut self.checks), Ok)?;
        member.run(now, loaded, run, distrusts_peers);
        Ok(())
    }

    /// Returns the member list that a joining member fetches. A bootstrap member gets it from the
    /// first other one that responds. A later member gets a list that includes it, because the
    /// operator has added it or is about to.
    fn initial_member_list(&self, id: NodeId) -> Option<Membership> {
        let bootstrap = self.bootstrap_ids();
        if bootstrap.contains(&id) {
            return bootstrap.into_iter().find_map(|peer| self.member_list_from(id, peer));
        }
        let mut members = self.newest_conf().voters;
        members.retain(|voter| *voter != id);
        let members = members.into_iter().chain([id]).map(member_record).collect();
        Some(Membership { cluster: CLUSTER, members, first_revision: None })
    }

    /// Returns a peer's member list, or `None` if it does not respond. A peer that has lost data,
    /// or was added later, may not know that another member has run. Nothing protects a wiped
    /// member that queries only such peers, so they do not respond to it.
    fn member_list_from(&self, id: NodeId, peer: NodeId) -> Option<Membership> {
        let knows_all = self.bootstrap_ids().contains(&peer) && !self.members[&peer].is_impaired();
        let responds = peer != id && (knows_all || !self.members[&id].is_wiped);
        let state = self.published_at(peer).filter(|_| responds && self.is_connected(id, peer))?;
        let members: Vec<_> = state.members.current.values().cloned().collect();
        (!members.is_empty()).then_some(Membership {
            cluster: CLUSTER,
            members,
            first_revision: None,
        })
    }

    /// Probes the members. All of them report whether this is a mixed cluster.
    fn probe(&self, members: Vec<state::Member>) -> Vec<ProbedPeer> {
        let open = self.newest_state.as_ref().and_then(|state| state.mixed_version());
        let mut status = MixedStatus::default();
        status.mixed_version = open.map(|version| [version.major, version.minor, version.patch]);
        let finding = ProbeOutcome::Runs(PeerProgram::Etcdd(status), None);
        members.into_iter().map(|member| ProbedPeer { member, outcome: finding.clone() }).collect()
    }

    /// Passes an event to a member's bootstrap check, and executes effects until one takes time.
    pub(super) fn step_bootstrap_check(
        &mut self,
        id: NodeId,
        mut event: bootstrap_check::Event,
    ) -> Result<(), Violation> {
        use bootstrap_check::{Effect, Event};
        while let Some(view) = self.view(id)
            && let Some(machine) = &mut self.member(id).bootstrap_check
        {
            let (delay, effect) = match machine.next(std::mem::replace(&mut event, Event::Done)) {
                Effect::Observe => {
                    event = Event::Observed(view);
                    continue;
                }
                Effect::Trust(peer) => {
                    self.send_to_node(id, node::Event::Trust { peer })?;
                    continue;
                }
                // The remaining steps only concern etcd members, which are not simulated.
                Effect::AwaitLeaderLoss => return Ok(()),
                Effect::Stop(reason) => {
                    self.count("emptied founder noticed");
                    return self.stop_outdated(id, reason);
                }
                effect @ Effect::Pause(span) => (span, effect),
                effect => (2 * self.network.delay(), effect),
            };
            self.schedule_for(
                id,
                delay..=delay,
                MemberEvent::BootstrapEffectDone(Box::new(effect)),
            );
            break;
        }
        Ok(())
    }

    /// Completes an effect of a member's bootstrap check after its simulated duration.
    pub(super) fn finish_bootstrap_effect(
        &mut self,
        id: NodeId,
        effect: bootstrap_check::Effect,
    ) -> Result<(), Violation> {
        let (bootstrap_check::Effect::FetchMembers(members), Some(view)) = (effect, self.view(id))
        else {
            return self.step_bootstrap_check(id, bootstrap_check::Event::Done);
        };
        let peers = members.iter().map(|member| NodeId(member.id));
        let lists =
            peers.filter_map(|peer| Some((peer, self.member_list_from(id, peer)?))).collect();
        self.step_bootstrap_check(id, bootstrap_check::Event::MembersListed(lists, view))
    }

    fn view(&self, id: NodeId) -> Option<Box<MemberView>> {
        let member = &self.members[&id];
        let state = self.published_at(id)?;
        let has_leader = member.running.as_ref()?.knows_leader();
        Some(Box::new(MemberView { has_leader, ..MemberView::of(member.identity(), &state) }))
    }

    /// Stops a member that has detected that its log is outdated. Writes a repair marker if its
    /// lifecycle state machine requests one.
    pub(super) fn stop_outdated(
        &mut self,
        id: NodeId,
        reason: StopReason,
    ) -> Result<(), Violation> {
        let member = self.member(id);
        ensure!(!member.lost_data.is_empty(), "{id} has lost nothing, but stops: {reason}");
        member.quarantine = None;
        let machine = member.lifecycle.as_mut().expect("the member runs");
        let mut effect = machine.next(Event::Failed(FailureCause::Stopped(reason)));
        if effect == Effect::Save(StartRecord::NoTimeline) {
            effect = machine.next(Event::Done);
        }
        if effect == Effect::WriteRepairMarker(RepairMarker::Outdated) {
            member.disk.mark_outdated();
        }
        self.count("old copy noticed");
        self.kill(id)
    }

    /// Handles the outcome of a startup. Returns whether the member is running.
    pub(super) fn finish_start(
        &mut self,
        id: NodeId,
        started: Result<StartOutcome, MemberStop>,
    ) -> Result<bool, Violation> {
        match started {
            Ok(StartOutcome::Running) => return Ok(true),
            Ok(StartOutcome::Repairing) => {}
            Ok(StartOutcome::Refused) => self.kill(id)?,
            Ok(StartOutcome::Crashed) => self.crash(id)?,
            Err(stop) => self.finish_step(id, MemberOutput::with_effects(Err(stop)))?,
        }
        Ok(false)
    }
}
