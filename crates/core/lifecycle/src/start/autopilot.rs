//! The steps of a start with the autopilot. [`canvass`](crate::canvass) has the rules.

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use tracing::info;

use super::{Decision, Lifecycle, Stage, end};
use crate::canvass::{Canvass, Course, Holding};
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
            self.canvass(Holding::Nothing)
        } else {
            self.set_aside(Aside::Unused)
        }
    }

    pub(super) fn canvass(&mut self, holding: Holding) -> Vec<Effect> {
        self.stage = Stage::Canvassing(holding, Vec::new());
        vec![Effect::Canvass(holding)]
    }

    /// Like a member without a quorum, this one waits without a limit.
    pub(super) fn canvass_later(&mut self, missing: String) -> Vec<Effect> {
        self.wait = Some(Wait::Autopilot(missing));
        self.steps.clear();
        vec![Effect::Pause(PAUSE), Effect::Canvass(self.holding())]
    }

    /// A member that knows no present member never hears of its removal, so it asks.
    pub(super) fn doubt(&mut self, view: &MemberView) -> Option<Effect> {
        let (count, identity) = self.leaderless.get_or_insert((0, view.identity));
        *count = if view.has_leader { 0 } else { *count % DOUBT_EVERY + 1 };
        (self.flags.autopilot && *count == DOUBT_EVERY)
            .then_some(Effect::Canvass(Holding::Log(*identity)))
    }

    pub(super) fn canvassed(&mut self, canvass: &Canvass) -> Decision {
        if let Some((_, identity)) = self.leaderless {
            return Ok(Vec::from_iter(canvass.excludes(identity).then_some(Effect::Leave)));
        }
        let (holding, note) = (self.holding(), self.contents.note.as_ref().map(|(note, _)| *note));
        Ok(match canvass.decide(holding) {
            Course::Continue => return self.inspected(self.contents.clone()),
            // After a repair that fails, the member tries its old engine. A quorum may need it.
            Course::Wait(_) if note == Some(RepairNote::Damaged) && holding != Holding::Engine => {
                return self.inspected(self.contents.clone());
            }
            Course::Wait(missing) => self.canvass_later(missing),
            Course::Enlist(address) => vec![Effect::Enlist(address), Effect::Canvass(holding)],
            Course::Found(founders) => {
                self.stage = Stage::Canvassing(holding, founders);
                vec![Effect::ListBackups]
            }
            // A force has removed this emptied member before it received any data.
            Course::Retire
                if note == Some(RepairNote::Outdated) && canvass.has_missed_recovery() =>
            {
                self.set_aside(Aside::Replaced)
            }
            Course::Retire => vec![end(Some(StartRefusal::Removed), Next::Retire)],
            Course::SetAside => self.set_aside(Aside::Replaced),
            Course::TakePlace(known, own) => {
                info!("cluster-id" = %known.cluster, "local-member-id" = %own, "joining a cluster");
                self.flags.joins = true;
                return self.matched(known, Some(own), None);
            }
        })
    }

    pub(super) fn found_unless(&mut self, has_backups: bool) -> Vec<Effect> {
        let Stage::Canvassing(_, founders) = &mut self.stage else { unreachable!("all are empty") };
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
            self.canvass_later(HAS_BACKUPS.into())
        }
    }

    pub(super) fn set_aside(&mut self, why: Aside) -> Vec<Effect> {
        self.log = None;
        vec![Effect::SetAside(why), Effect::Inspect]
    }

    fn holding(&self) -> Holding {
        let Stage::Canvassing(holding, _) = self.stage else { unreachable!("no round has begun") };
        holding
    }
}
