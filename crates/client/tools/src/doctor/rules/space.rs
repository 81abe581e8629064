//! Alarms, the quota and the disks, and what fills them.

use std::collections::BTreeSet;

use go::format_size;

use super::words::{counted, endpoints, label, reconfigure, shell_word, span};
use crate::doctor::evidence::{Evidence, PrefixSize};
use crate::doctor::member_states::{Alarm, Implementation, Member, MemberStatus, Survey};
use crate::doctor::options::Thresholds;
use crate::doctor::report::{Check, Finding, Report, Severity};

/// The prefixes that a report names. They fit on one line.
const PREFIXES_MAX: usize = 3;

/// The shortest time between the samples from which a forecast is a warning. A shorter one can see
/// a burst, and misses compactions: Kubernetes compacts every five minutes.
const FORECAST_MIN_S: f64 = 600.0;

/// The recent revisions that an advised compaction leaves for watchers and paginated reads.
const SPARED_REVISIONS_MAX: u64 = 10_000;

/// Below this share of the quota, a cleared alarm does not return at once.
const ROOM_PERCENT: u64 = 60;

/// The default of `--max-request-bytes`. One request can raise the alarm on an empty store.
const REQUEST_BYTES_MAX: u64 = 1536 << 10;

const DISARM: &str = "etcdctl alarm disarm";

/// The space that is left on a member, and how fast it is used.
struct Reserve<'a> {
    member: &'a Member,
    free_bytes: u64,
    bytes_per_s: f64,
    /// A sentence about the present state.
    state: String,
    is_low: bool,
}

pub(super) fn check(evidence: &Evidence, thresholds: &Thresholds, report: &mut Report) {
    let now = &evidence.now;
    let alarms: BTreeSet<&Alarm> = now.up().flat_map(|(_, status)| &status.alarms).collect();
    report.findings.extend(alarms.into_iter().filter_map(|one| alarm(evidence, one)));
    let quotas = now.up().filter_map(|(member, _)| quota(evidence, member, thresholds));
    let finding = Finding::new(Check::QuotaFilling, Severity::Warning, "the quota is running out");
    let compaction = compact(now, sparing_revision(now));
    let advice = format!(
        "raise the quota, one member at a time; or delete keys; or free the space of old history \
         for good with `{compaction}`, which pauses each member of etcd"
    );
    filling(evidence, quotas.collect(), finding.mend(advice, raise_quota(now)), thresholds, report);
    let (mut disks, mut unknown) = (Vec::new(), Vec::new());
    for (member, _) in now.measured() {
        match disk(evidence, member, thresholds) {
            Some(disk) => disks.push(disk),
            None => unknown.push(member.label()),
        }
    }
    if !unknown.is_empty() {
        let check = format!("the free disk space of {}", unknown.join(", "));
        report.skip(check, "it is not among the metrics");
    }
    let finding = if disks.iter().any(|disk| refuses_writes(disk.member)) {
        let summary = "a member refuses writes because its disk is nearly full";
        Finding::new(Check::DiskFilling, Severity::Critical, summary)
    } else {
        Finding::new(Check::DiskFilling, Severity::Warning, "a disk is running out")
    };
    let advice = format!(
        "enlarge the disk, or remove other files from it; unless it is completely full, you can \
         also free the space of old history for good with `{compaction}`"
    );
    filling(evidence, disks, finding.mend(advice, "df -h DATA_DIRECTORY"), thresholds, report);
    history(evidence, thresholds, report);
    match &evidence.prefixes {
        Ok(sizes) => prefixes(sizes, thresholds, report),
        Err(why) => report.skip("the largest prefixes", why),
    }
    match &evidence.clients {
        Ok(rates) => report.findings.extend(dominant_client(rates, thresholds)),
        Err(why) => report.skip("the busiest clients", why),
    }
}

/// The advice and the command for the NOSPACE alarm.
fn no_space_remedy(evidence: &Evidence) -> (String, String) {
    let now = &evidence.now;
    let has_room = |(member, status): (&Member, &MemberStatus)| {
        let used = counted_bytes(member, status).saturating_add(REQUEST_BYTES_MAX);
        status.quota_bytes.is_some_and(|quota| used < quota / 100 * ROOM_PERCENT)
    };
    if now.up().all(has_room) {
        return ("the quota has room again, so clear the alarm".to_owned(), DISARM.to_owned());
    }
    let compaction = format!("{} && {DISARM}", compact(now, newest_revision(now)));
    let is_filled_by_history = now.up().any(|(member, status)| {
        let half = status.quota_bytes.unwrap_or_default() / 2;
        evidence.live_bytes.is_some_and(|live| live < half && half < counted_bytes(member, status))
    });
    if is_filled_by_history {
        let advice = format!(
            "history fills the quota, so discard it for good; to keep it, change one member at a \
             time with `{}`, and run `{DISARM}`",
            raise_quota(now)
        );
        return (advice, compaction);
    }
    let advice = format!(
        "raise the quota, one member at a time, or enlarge a full disk, and run `{DISARM}`; or \
         delete unused keys, which `etcdctl du` finds, and run doctor again; or free the space of \
         all history for good with `{compaction}`"
    );
    (advice, raise_quota(now))
}

fn alarm(evidence: &Evidence, alarm: &Alarm) -> Option<Finding> {
    let now = &evidence.now;
    let (id, member) = (alarm.member, now.member(alarm.member));
    let (no_space, make_space) = no_space_remedy(evidence);
    let (check, effect, advice, command) = match alarm.kind.as_str() {
        "NOSPACE" => (
            Check::AlarmNospace,
            "the cluster accepts only reads and deletions",
            no_space.as_str(),
            make_space,
        ),
        "CORRUPT" if now.has_journal => (
            Check::AlarmCorrupt,
            "the data of a member differs",
            "start each member with a different hash again with an empty directory, and clear the \
             alarm",
            "etcdctl endpoint hashkv --cluster".to_owned(),
        ),
        "CORRUPT" if member.is_some_and(|one| one.program == Some(Implementation::Etcdd)) => (
            Check::AlarmCorrupt,
            "the data of a member differs",
            "replace its data with a copy from the majority",
            format!("etcdctl member repair {id}"),
        ),
        "CORRUPT" => (
            Check::AlarmCorrupt,
            "the data of a member differs",
            "remove each member with a different hash, add it again with an empty directory, and \
             clear the alarm",
            "etcdctl endpoint hashkv --cluster".to_owned(),
        ),
        _ => return None,
    };
    let summary = format!("the alarm {} is active: {effect}", alarm.kind);
    let whose = if id.0 == 0 { "the whole cluster".to_owned() } else { label(now, id) };
    let finding = Finding::new(check, Severity::Critical, summary).of(member);
    Some(finding.because([format!("it was raised for {whose}")]).mend(advice, command))
}

fn quota<'a>(
    evidence: &Evidence,
    member: &'a Member,
    thresholds: &Thresholds,
) -> Option<Reserve<'a>> {
    let status = member.status.as_ref()?;
    let (quota, used) = (status.quota_bytes?, counted_bytes(member, status));
    let percent = used.saturating_mul(100) / quota;
    let (used_text, quota_text) = (format_size(used), format_size(quota));
    Some(Reserve {
        member,
        free_bytes: quota.saturating_sub(used),
        bytes_per_s: growth(evidence, member),
        state: format!("uses {used_text} of its quota of {quota_text} ({percent}%)"),
        is_low: percent >= thresholds.quota_percent,
    })
}

/// The growth is that of the database, because other files on the disk come and go.
fn disk<'a>(
    evidence: &Evidence,
    member: &'a Member,
    thresholds: &Thresholds,
) -> Option<Reserve<'a>> {
    let disks = member.metrics.as_ref()?.series("etcdd_disk_free_bytes");
    let free_bytes = disks.iter().map(|series| series.value as u64).min()?;
    let effect = if refuses_writes(member) { ", and refuses writes" } else { "" };
    Some(Reserve {
        member,
        free_bytes,
        bytes_per_s: growth(evidence, member),
        state: format!("has {} free on its disk{effect}", format_size(free_bytes)),
        is_low: free_bytes < thresholds.disk_free_bytes || refuses_writes(member),
    })
}

fn refuses_writes(member: &Member) -> bool {
    member.metrics.as_ref().and_then(|it| it.value("etcdd_disk_space_low")) == Some(1.0)
}

/// States the smallest reserve, and adds the finding if a reserve is low or ends soon.
fn filling(
    evidence: &Evidence,
    mut all: Vec<Reserve<'_>>,
    mut finding: Finding,
    thresholds: &Thresholds,
    report: &mut Report,
) {
    all.sort_by_key(|reserve| reserve.free_bytes);
    report.facts.extend(all.first().map(Reserve::describe));
    let is_soon = |seconds: f64| seconds < thresholds.horizon.as_secs_f64();
    all.retain(|reserve| reserve.is_low || reserve.lasts_s().is_some_and(is_soon));
    if all.is_empty() {
        return;
    }
    finding.evidence.extend(all.iter().map(Reserve::describe));
    if evidence.elapsed_s() < FORECAST_MIN_S && !all.iter().any(|reserve| reserve.is_low) {
        finding.severity = Severity::Info;
        finding.summary.push_str(", if the present growth lasts");
        let advice = format!("{} can be a burst; measure for longer", span(evidence.elapsed_s()));
        finding = finding.mend(advice, format!("etcdctl doctor --interval={FORECAST_MIN_S}s"));
    }
    report.findings.push(finding.of(all.iter().map(|reserve| reserve.member)));
}

/// The size that counts toward the quota. etcd also counts the free pages of its file.
fn counted_bytes(member: &Member, status: &MemberStatus) -> u64 {
    match member.program {
        Some(Implementation::Etcdd) => status.used_bytes,
        _ => status.size_bytes,
    }
}

/// The bytes a second by which a database has grown between the surveys.
fn growth(evidence: &Evidence, member: &Member) -> f64 {
    let size = |of: &Member| of.status.as_ref().map(|status| counted_bytes(member, status));
    let sizes = size(member).zip(evidence.before.member(member.id).and_then(size));
    sizes.map_or(0, |(now, before)| now.saturating_sub(before)) as f64 / evidence.elapsed_s()
}

/// A client such as Kubernetes may compact instead of the members. It then soon has compacted more
/// than half of all revisions.
fn history(evidence: &Evidence, thresholds: &Thresholds, report: &mut Report) {
    let now = &evidence.now;
    let retention = |member: &Member| evidence.setting(member, "auto-compaction-retention");
    let is_positive = |text: String| text.contains(|digit: char| ('1'..='9').contains(&digit));
    let Some(compacted) = compacted_revision(now) else { return };
    let (newest, kept) = (newest_revision(now), newest_revision(now).saturating_sub(compacted));
    let is_long = kept >= thresholds.history_revisions && kept > compacted;
    if !is_long || now.members.iter().filter_map(retention).any(is_positive) {
        return;
    }
    if now
        .up()
        .any(|(one, _)| one.program != Some(Implementation::Etcdd) && retention(one).is_none())
    {
        let why = "it is unknown, because etcd does not show settings from files and variables";
        return report.skip(format!("whether a member compacts the {kept} revisions"), why);
    }
    let last = match compacted {
        0 => "the history was never compacted".to_owned(),
        revision => format!("the last compaction was at revision {revision}"),
    };
    let summary = format!("{kept} revisions are kept, and no member compacts them");
    let advice = format!(
        "give the members the period that clients need, one at a time; or discard old \
         history for good at once with `etcdctl compaction {}`",
        sparing_revision(now)
    );
    let command =
        reconfigure(now, "--auto-compaction-mode=periodic --auto-compaction-retention=1h");
    let finding = Finding::new(Check::HistoryUncompacted, Severity::Warning, summary)
        .because([format!("the newest revision is {newest}, and {last}")]);
    report.findings.push(finding.mend(advice, command));
}

fn prefixes(sizes: &[PrefixSize], thresholds: &Thresholds, report: &mut Report) {
    let amount = |size: &PrefixSize| {
        let about = if size.is_estimated { "about " } else { "" };
        format!("{about}{} in {}", format_size(size.bytes), counted(size.keys, "key"))
    };
    let largest = &sizes[..sizes.len().min(PREFIXES_MAX)];
    let named: Vec<_> =
        largest.iter().map(|one| format!("{} ({})", one.prefix, amount(one))).collect();
    if !named.is_empty() {
        report.facts.push(format!("the largest prefixes: {}", named.join(", ")));
    }
    for size in largest.iter().filter(|size| size.bytes >= thresholds.prefix_bytes) {
        let summary = format!("the prefix {} is large", size.prefix);
        let command = format!("etcdctl du -- {}", shell_word(&size.prefix));
        let finding = Finding::new(Check::LargePrefix, Severity::Info, summary);
        let finding = finding.because([format!("it has {}", amount(size))]);
        report
            .findings
            .push(finding.mend("see what it contains, and delete what is unused", command));
    }
}

fn dominant_client(rates: &[(String, f64)], thresholds: &Thresholds) -> Option<Finding> {
    let all: f64 = rates.iter().map(|(_, rate)| rate).sum();
    let (name, rate) = rates.iter().find(|(name, rate)| !name.is_empty() && *rate > all / 2.0)?;
    (*rate >= thresholds.client_rate as f64).then(|| {
        let summary = format!("the client {name} sends most requests");
        let advice = "see which keys it uses; `etcdctl limit` can limit the rate of its user";
        Finding::new(Check::DominantClient, Severity::Info, summary)
            .because([format!("it sends {rate:.0} of {all:.0} requests a second")])
            .mend(advice, "etcdctl top")
    })
}

fn newest_revision(now: &Survey) -> u64 {
    now.up().map(|(_, status)| status.revision.unsigned_abs()).max().unwrap_or_default()
}

/// 0 before the first compaction.
fn compacted_revision(now: &Survey) -> Option<u64> {
    let name = "etcd_debugging_mvcc_compact_revision";
    now.measured().filter_map(|(_, metrics)| Some(metrics.value(name)? as u64)).max()
}

/// The revision up to which a compaction leaves a tenth of the history, or
/// [`SPARED_REVISIONS_MAX`] if that is less.
fn sparing_revision(now: &Survey) -> u64 {
    let newest = newest_revision(now);
    let kept = newest.saturating_sub(compacted_revision(now).unwrap_or_default());
    newest - (kept / 10).min(SPARED_REVISIONS_MAX)
}

fn raise_quota(now: &Survey) -> String {
    let largest = now.up().filter_map(|(_, status)| status.quota_bytes).max();
    let bytes = largest.map_or("BYTES".to_owned(), |bytes| bytes.saturating_mul(2).to_string());
    reconfigure(now, &format!("--quota-backend-bytes={bytes}"))
}

/// The commands that free the space of the history. A second compaction at a revision fails, and a
/// long one outlasts its command, so the rest does not depend on its result.
fn compact(now: &Survey, revision: u64) -> String {
    // `--cluster` would fail if a member is down.
    let urls =
        now.up().filter(|(one, _)| one.serves()).filter_map(|(one, _)| one.endpoint.as_ref());
    let is_whole = now.up().count() == now.members.len();
    let members = if is_whole { "--cluster".to_owned() } else { endpoints(urls) };
    let defrag = format!("etcdctl defrag {members}");
    match compacted_revision(now) {
        Some(compacted) if compacted >= revision => defrag,
        _ => format!("etcdctl compaction --physical {revision} ; {defrag}"),
    }
}

impl Reserve<'_> {
    /// `None` if the database does not grow.
    fn lasts_s(&self) -> Option<f64> {
        (self.bytes_per_s > 0.0).then(|| self.free_bytes as f64 / self.bytes_per_s)
    }

    fn describe(&self) -> String {
        let outlook = self.lasts_s().map_or("its database does not grow".to_owned(), |seconds| {
            let rate = format_size(self.bytes_per_s.ceil() as u64);
            format!("at {rate} a second and without a compaction, the rest lasts {}", span(seconds))
        });
        format!("{} {}; {outlook}", self.member.label(), self.state)
    }
}
