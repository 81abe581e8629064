//! The steps of a start with the autopilot. [`discovery`](crate::discovery) has the rules.

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use tracing::info;

use super::{Decision, Lifecycle, Stage, end};
use crate::discovery::{DataDirState, DiscoveryRound, JoinDecision};
use crate::effect::{Aside, Effect, Next, StartRefusal};
use crate::facts::{Contents, MemberView, RepairNote};
use crate::wait::Wait;

/// The pause between two rounds. It adds less to a founding than an election takes.
const PAUSE: Duration = Duration::from_millis(500);

/// The observations without a leader between two rounds. They take longer than a few elections.
const DOUBT_EVERY: u32 = 20;

const HAS_BACKUPS: &str = "an operator: all founders are empty, but --backup-target has backups; \
     set --autopilot-restore to continue from them, or choose another target for a new cluster";

impl Lifecycle {
    /// Whether the member may have been replaced. A repair would then wait for peers in vain.
    pub(super) fn must_ask_first(&self, contents: &Contents) -> bool {
        self.flags.autopilot
            && contents.has_log
            && !matches!(contents.note, Some((RepairNote::Forked, _)))
            && (contents.note.is_some() || !contents.has_engine)
    }

    /// The first steps of a member without data.
    pub(super) fn first_start(&mut self) -> Vec<Effect> {
        if !self.flags.autopilot {
            vec![Effect::Discover]
        } else if self.contents == Contents::default() {
            self.discover(DataDirState::Nothing)
        } else {
            self.set_aside(Aside::Unused)
        }
    }

    pub(super) fn discover(&mut self, dir_state: DataDirState) -> Vec<Effect> {
        self.stage = Stage::Discovering(dir_state, Vec::new());
        vec![Effect::FindCluster(dir_state)]
    }

    /// Like a member without a quorum, this one waits without a limit.
    pub(super) fn discover_later(&mut self, missing: String) -> Vec<Effect> {
        self.wait = Some(Wait::Autopilot(missing));
        self.steps.clear();
        vec![Effect::Pause(PAUSE), Effect::FindCluster(self.dir_state())]
    }

    /// A member that knows no present member never hears of its removal, so it asks.
    pub(super) fn doubt(&mut self, view: &MemberView) -> Option<Effect> {
        let (count, identity) = self.leaderless.get_or_insert((0, view.identity));
        *count = if view.has_leader { 0 } else { *count % DOUBT_EVERY + 1 };
        (self.flags.autopilot && *count == DOUBT_EVERY)
            .then_some(Effect::FindCluster(DataDirState::Log(*identity)))
    }

    pub(super) fn discovered(&mut self, round: &DiscoveryRound) -> Decision {
        if let Some((_, identity)) = self.leaderless {
            return Ok(Vec::from_iter(round.excludes(identity).then_some(Effect::Leave)));
        }
        let (dir_state, note) =
            (self.dir_state(), self.contents.note.as_ref().map(|(note, _)| *note));
        Ok(match round.decide(dir_state) {
            JoinDecision::Continue => return self.inspected(self.contents.clone()),
            // After a repair that fails, the member tries its old engine. A quorum may need it.
            JoinDecision::Wait(_)
                if note == Some(RepairNote::Damaged) && dir_state != DataDirState::Engine =>
            {
                return self.inspected(self.contents.clone());
            }
            JoinDecision::Wait(missing) => self.discover_later(missing),
            JoinDecision::Enlist(address) => {
                vec![Effect::Enlist(address), Effect::FindCluster(dir_state)]
            }
            JoinDecision::Found(founders) => {
                self.stage = Stage::Discovering(dir_state, founders);
                vec![Effect::ListBackups]
            }
            // A force has removed this emptied member before it received any data.
            JoinDecision::Retire
                if note == Some(RepairNote::Outdated) && round.has_missed_recovery() =>
            {
                self.set_aside(Aside::Replaced)
            }
            JoinDecision::Retire => vec![end(Some(StartRefusal::Removed), Next::Retire)],
            JoinDecision::SetAside => self.set_aside(Aside::Replaced),
            JoinDecision::TakePlace(known, own) => {
                info!("cluster-id" = %known.cluster, "local-member-id" = %own, "joining a cluster");
                self.flags.joins = true;
                return self.matched(known, Some(own), None);
            }
        })
    }

    pub(super) fn found_unless(&mut self, has_backups: bool) -> Vec<Effect> {
        let Stage::Discovering(_, founders) = &mut self.stage else {
            unreachable!("all are empty")
        };
        let founders = mem::take(founders);
        if !has_backups {
            info!(
                "reason" = "all founders are empty, and there is no backup",
                "founding a cluster"
            );
            vec![Effect::Draw(founders)]
        } else if self.flags.restores {
            info!("reason" = "all founders are empty", "restoring a backup");
            vec![Effect::Restore(founders), Effect::Inspect]
        } else {
            self.discover_later(HAS_BACKUPS.into())
        }
    }

    pub(super) fn set_aside(&mut self, why: Aside) -> Vec<Effect> {
        self.log = None;
        vec![Effect::SetAside(why), Effect::Inspect]
    }

    fn dir_state(&self) -> DataDirState {
        let Stage::Discovering(dir_state, _) = self.stage else {
            unreachable!("no round has begun")
        };
        dir_state
    }
}
