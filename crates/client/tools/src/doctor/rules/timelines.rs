//! The doctor rule for a split brain, in which members are on different timelines.

use std::collections::{BTreeMap, BTreeSet};

use recovery::{Timeline, TimelineRelation};

use super::format::pluralize;
use crate::doctor::evidence::Evidence;
use crate::doctor::report::{Check, DoctorReport, Finding, Severity};
use crate::inspect::escape;

const SPLIT_BRAIN_ADVICE: &str = "choose the side to keep, and send all clients there; stop the \
    other side's members, and save their data with `etcdutl snapshot save --data-dir DIR \
    other.db`; the command below lists the keys to copy back; move their data directories away, \
    remove them if they are still listed, and add them again; if a member that you keep is fenced, \
    run `etcdutl unfence --data-dir DIR`; then run doctor again";

/// The checks whose advice changes neither data nor membership, and so is safe in a split brain.
const NON_DESTRUCTIVE_CHECKS: [Check; 5] = [
    Check::CertificateExpiry,
    Check::ClockSkew,
    Check::DominantClient,
    Check::ForceFlagSet,
    Check::LargePrefix,
];

/// One side of a split brain: the members that share a timeline.
#[derive(Default)]
struct TimelineSide {
    timeline: Timeline,
    urls: BTreeSet<String>,
    revision: i64,
    has_leader: bool,
}

/// Reports a split brain as the first finding, and replaces the advice of most other findings.
/// Their advice assumes a single history. In a split brain, a repair, a member removal or a
/// compaction could discard the only copy of one side's writes.
pub(super) fn check(evidence: &Evidence, report: &mut DoctorReport) {
    let Some(split_brain) = split_brain_finding(evidence) else { return };
    for finding in report
        .findings
        .iter_mut()
        .filter(|candidate| !NON_DESTRUCTIVE_CHECKS.contains(&candidate.id))
    {
        finding.advice = "resolve the split brain first, and then check again".into();
        finding.command = "etcdctl doctor".into();
    }
    report.findings.insert(0, split_brain);
}

fn split_brain_finding(evidence: &Evidence) -> Option<Finding> {
    // The map is empty unless there is a conflict.
    evidence.timelines.first_key_value()?;
    let mut sides = BTreeMap::<&str, TimelineSide>::new();
    for status in evidence.timelines.values().flatten().flatten() {
        let side = sides.entry(&status.timeline).or_default();
        side.timeline = status.timeline.parse().unwrap_or_default();
        side.urls.insert(escape(status.peer_url.as_bytes()));
        side.revision = side.revision.max(status.revision);
        side.has_leader |= status.has_leader;
    }
    // Compare each side with the next one, and the last with the first.
    let pairs = sides.values().zip(sides.values().cycle().skip(1));
    let lines = pairs.map(|(side, other)| describe_side(side, &other.timeline));
    let errors = evidence.timelines.values().filter_map(|sides| sides.as_ref().err());
    let errors = errors.map(|error| format!("the details cannot be read: {error}"));
    let finding =
        Finding::new(Check::SplitBrain, Severity::Critical, "members are on different timelines");
    let finding = finding
        .with_members(evidence.timelines.keys().filter_map(|id| evidence.latest.member(*id)));
    Some(
        finding
            .with_evidence(lines.chain(errors))
            .with_advice(SPLIT_BRAIN_ADVICE, "etcdctl diff --to-snapshot=other.db"),
    )
}

fn describe_side(side: &TimelineSide, other: &Timeline) -> String {
    let TimelineSide { timeline, urls, revision, has_leader } = side;
    let origin = match timeline.compare(other) {
        TimelineRelation::Ancestor => "the original",
        TimelineRelation::Unrelated => "no common ancestor",
        TimelineRelation::Unknown => "unknown origin",
        _ => "restored or forced",
    };
    let position = match (timeline.fork_point(other), timeline.writes_since_fork(other, *revision))
    {
        (Some(fork), Some(writes)) => {
            format!("has {} since the fork at revision {fork}", pluralize(writes, "write"))
        }
        _ => format!("is at revision {revision}, which a recovery may have raised"),
    };
    format!(
        "timeline {} ({origin}) at {} {}, and {position}",
        timeline.id.map_or("without an ID".to_owned(), |id| id.to_string()),
        Vec::from_iter(urls.iter().cloned()).join(", "),
        if *has_leader { "accepts writes" } else { "has no leader" },
    )
}
