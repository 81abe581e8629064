//! Lists the faults that some planted bugs need in order to have any effect. Planted bugs are
//! enabled on purpose, to test the checks. The search for such a bug skips seeds without those
//! faults.

use units::planted::PlantedBug;

use crate::consensus_kind::ConsensusKind;
use crate::fault_kinds::FaultKind;
use crate::parameters::Parameters;

/// Returns whether this seed's run has the faults that can trigger the bug.
#[must_use]
pub fn can_trigger(bug: PlantedBug, seed: u64, consensus: ConsensusKind) -> bool {
    let parameters = Parameters::from_seed(seed, consensus);
    let has = |kind| parameters.faults.contains(&kind);
    let starts = parameters.starts;
    match bug {
        PlantedBug::AdditionUnchecked => has(FaultKind::AddMember) && starts.is_strict,
        PlantedBug::DowngradeEndsEarly => has(FaultKind::Downgrade),
        PlantedBug::EmptiedMemberJoins => {
            has(FaultKind::LoseDirectory) && starts.wrong_flag_permille > 0
        }
        PlantedBug::FoundingNotCompleted => starts.crash_permille > 0,
        PlantedBug::StalledLeaderRenews => {
            parameters.failover.renews_at_leader && parameters.has_accurate_clocks()
        }
        PlantedBug::StrangerTrusted => has(FaultKind::LoseDirectory),
        PlantedBug::VoteLostByFounding => starts.wrong_flag_permille > 0,
        _ => true,
    }
}
