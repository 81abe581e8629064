//! Rules of `etcdctl doctor` for storage: alarms, the database quota and disk space. They also
//! report what uses up that space: uncompacted history, large prefixes and busy clients.

use std::collections::BTreeSet;

use go::format_size;

use super::format::{
    endpoints_flag, format_seconds, member_label, pluralize, reconfigure_command, shell_quote,
};
use crate::doctor::cluster_sample::{
    Alarm, ClusterSample, Implementation, MemberStatus, SampledMember,
};
use crate::doctor::evidence::{Evidence, PrefixSize};
use crate::doctor::options::Thresholds;
use crate::doctor::report::{Check, DoctorReport, Finding, Severity};

/// The number of prefixes that a report lists. Three fit on one line.
const PREFIXES_MAX: usize = 3;

/// The minimum sampling interval for a growth forecast to count as a warning. A shorter interval
/// can catch a burst and miss compactions, which Kubernetes runs every five minutes.
const FORECAST_MIN_S: f64 = 600.0;

/// The maximum number of recent revisions that a suggested compaction retains, for watchers and
/// paginated reads.
const RETAINED_REVISIONS_MAX: u64 = 10_000;

/// Disarming a NOSPACE alarm is suggested only below this percentage of the quota, so that the
/// alarm is not raised again immediately.
const DISARM_PERCENT_MAX: u64 = 60;

/// The default of `--max-request-bytes`. The quota must have space for one such request, which can
/// raise the alarm even on an empty store.
const REQUEST_BYTES_MAX: u64 = 1536 << 10;

const DISARM_COMMAND: &str = "etcdctl alarm disarm";

/// A member's remaining quota or disk space, and the rate at which it is being used up.
struct Headroom<'a> {
    member: &'a SampledMember,
    free_bytes: u64,
    bytes_per_s: f64,
    /// A description of the current usage, for the report.
    usage_text: String,
    is_below_threshold: bool,
}

pub(super) fn check(evidence: &Evidence, thresholds: &Thresholds, report: &mut DoctorReport) {
    let latest = &evidence.latest;
    let alarms: BTreeSet<&Alarm> =
        latest.running_members().flat_map(|(_, status)| &status.alarms).collect();
    report.findings.extend(alarms.into_iter().filter_map(|alarm| alarm_finding(evidence, alarm)));
    let quotas = latest
        .running_members()
        .filter_map(|(member, _)| quota_headroom(evidence, member, thresholds));
    let finding = Finding::new(Check::QuotaFilling, Severity::Warning, "the quota is running out");
    let compaction = compact_command(latest, suggested_compaction_revision(latest));
    let advice = format!(
        "raise the quota, one member at a time; or delete keys; or discard old history for good \
         with `{compaction}`, which pauses each member of etcd"
    );
    report_headroom(
        evidence,
        quotas.collect(),
        finding.with_advice(advice, raise_quota_command(latest)),
        thresholds,
        report,
    );
    let mut disks = Vec::new();
    let mut members_without_metric = Vec::new();
    for (member, _) in latest.member_metrics() {
        match disk_headroom(evidence, member, thresholds) {
            Some(disk) => disks.push(disk),
            None => members_without_metric.push(member.label()),
        }
    }
    if !members_without_metric.is_empty() {
        let check = format!("the free disk space of {}", members_without_metric.join(", "));
        report.skip(check, "it is not among the metrics");
    }
    let finding = if disks.iter().any(|disk| is_refusing_writes(disk.member)) {
        let summary = "a member refuses writes because its disk is nearly full";
        Finding::new(Check::DiskFilling, Severity::Critical, summary)
    } else {
        Finding::new(Check::DiskFilling, Severity::Warning, "a disk is running out")
    };
    let advice = format!(
        "enlarge the disk, or remove other files from it; unless the member has fallen behind, you \
         can also discard old history for good with `{compaction}`"
    );
    report_headroom(
        evidence,
        disks,
        finding.with_advice(advice, "df -h DATA_DIRECTORY"),
        thresholds,
        report,
    );
    check_history(evidence, thresholds, report);
    match &evidence.prefixes {
        Ok(sizes) => check_prefixes(sizes, thresholds, report),
        Err(reason) => report.skip("the largest prefixes", reason),
    }
    match &evidence.client_rates {
        Ok(rates) => report.findings.extend(check_dominant_client(rates, thresholds)),
        Err(reason) => report.skip("the busiest clients", reason),
    }
}

/// Returns the advice and the suggested command for the NOSPACE alarm.
fn no_space_remedy(evidence: &Evidence) -> (String, String) {
    let latest = &evidence.latest;
    let has_space = |(member, status): (&SampledMember, &MemberStatus)| {
        let used = quota_usage_bytes(member, status).saturating_add(REQUEST_BYTES_MAX);
        status.quota_bytes.is_some_and(|quota| used < quota / 100 * DISARM_PERCENT_MAX)
    };
    if latest.running_members().all(has_space) {
        return (
            "usage is below the quota again, so disarm the alarm".to_owned(),
            DISARM_COMMAND.to_owned(),
        );
    }
    let compaction =
        format!("{} && {DISARM_COMMAND}", compact_command(latest, newest_revision(latest)));
    let is_filled_by_history = latest.running_members().any(|(member, status)| {
        let half = status.quota_bytes.unwrap_or_default() / 2;
        evidence
            .live_bytes
            .is_some_and(|live| live < half && half < quota_usage_bytes(member, status))
    });
    if is_filled_by_history {
        let advice = format!(
            "history fills the quota, so discard it for good; to keep it, change one member at a \
             time with `{}`, and run `{DISARM_COMMAND}`",
            raise_quota_command(latest)
        );
        return (advice, compaction);
    }
    let advice = format!(
        "raise the quota, one member at a time, or enlarge a full disk, and run \
         `{DISARM_COMMAND}`; or delete unused keys, which `etcdctl du` finds, and run doctor \
         again; or free the space of all history for good with `{compaction}`"
    );
    (advice, raise_quota_command(latest))
}

fn alarm_finding(evidence: &Evidence, alarm: &Alarm) -> Option<Finding> {
    let latest = &evidence.latest;
    let id = alarm.member;
    let member = latest.member(alarm.member);
    let (no_space_advice, no_space_command) = no_space_remedy(evidence);
    let (check, effect, advice, command) = match alarm.kind.as_str() {
        "NOSPACE" => (
            Check::AlarmNospace,
            "the cluster accepts only reads and deletions",
            no_space_advice.as_str(),
            no_space_command,
        ),
        // This cluster keeps its log in PostgreSQL (a "journal") instead of using Raft.
        "CORRUPT" if latest.has_journal => (
            Check::AlarmCorrupt,
            "the data of a member differs",
            "start each member with a different hash again with an empty directory, and clear the \
             alarm",
            "etcdctl endpoint hashkv --cluster".to_owned(),
        ),
        "CORRUPT"
            if member.is_some_and(|alarmed_member| {
                alarmed_member.program == Some(Implementation::Etcdd)
            }) =>
        {
            (
                Check::AlarmCorrupt,
                "the data of a member differs",
                "replace its data with a copy from the majority",
                format!("etcdctl member repair {id}"),
            )
        }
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
    let subject = if id.0 == 0 { "the whole cluster".to_owned() } else { member_label(latest, id) };
    let finding = Finding::new(check, Severity::Critical, summary).with_members(member);
    Some(
        finding
            .with_evidence([format!("it was raised for {subject}")])
            .with_advice(advice, command),
    )
}

fn quota_headroom<'a>(
    evidence: &Evidence,
    member: &'a SampledMember,
    thresholds: &Thresholds,
) -> Option<Headroom<'a>> {
    let status = member.status.as_ref()?;
    let quota = status.quota_bytes?;
    let used = quota_usage_bytes(member, status);
    let percent = used.saturating_mul(100) / quota;
    let used_text = format_size(used);
    let quota_text = format_size(quota);
    Some(Headroom {
        member,
        free_bytes: quota.saturating_sub(used),
        bytes_per_s: growth_bytes_per_s(evidence, member),
        usage_text: format!("uses {used_text} of its quota of {quota_text} ({percent}%)"),
        is_below_threshold: percent >= thresholds.quota_percent,
    })
}

/// Returns the headroom on a member's fullest disk. The rate is based on the database's growth
/// alone, because other files on the disk are created and deleted all the time.
fn disk_headroom<'a>(
    evidence: &Evidence,
    member: &'a SampledMember,
    thresholds: &Thresholds,
) -> Option<Headroom<'a>> {
    let disks = member.metrics.as_ref()?.series("etcdd_disk_free_bytes");
    let free_bytes = disks.iter().map(|series| series.value as u64).min()?;
    let effect = if is_refusing_writes(member) { ", and refuses writes" } else { "" };
    Some(Headroom {
        member,
        free_bytes,
        bytes_per_s: growth_bytes_per_s(evidence, member),
        usage_text: format!("has {} free on its disk{effect}", format_size(free_bytes)),
        is_below_threshold: free_bytes < thresholds.disk_free_bytes || is_refusing_writes(member),
    })
}

fn is_refusing_writes(member: &SampledMember) -> bool {
    member.metrics.as_ref().and_then(|metrics| metrics.value("etcdd_disk_space_low")) == Some(1.0)
}

/// Adds the smallest headroom to the report's informational lines. Also adds `finding` if any
/// member's headroom is below the threshold or will run out soon.
fn report_headroom(
    evidence: &Evidence,
    mut headrooms: Vec<Headroom<'_>>,
    mut finding: Finding,
    thresholds: &Thresholds,
    report: &mut DoctorReport,
) {
    headrooms.sort_by_key(|headroom| headroom.free_bytes);
    report.facts.extend(headrooms.first().map(Headroom::describe));
    let is_within_horizon = |seconds: f64| seconds < thresholds.horizon.as_secs_f64();
    headrooms.retain(|headroom| {
        headroom.is_below_threshold || headroom.time_to_full_s().is_some_and(is_within_horizon)
    });
    if headrooms.is_empty() {
        return;
    }
    finding.evidence.extend(headrooms.iter().map(Headroom::describe));
    if evidence.elapsed_s() < FORECAST_MIN_S
        && !headrooms.iter().any(|headroom| headroom.is_below_threshold)
    {
        finding.severity = Severity::Info;
        finding.summary.push_str(", if the present growth lasts");
        let advice =
            format!("{} can be a burst; measure for longer", format_seconds(evidence.elapsed_s()));
        finding =
            finding.with_advice(advice, format!("etcdctl doctor --interval={FORECAST_MIN_S}s"));
    }
    report.findings.push(finding.with_members(headrooms.iter().map(|headroom| headroom.member)));
}

/// Returns the size that counts toward the quota. etcd also counts the free pages in its file.
fn quota_usage_bytes(member: &SampledMember, status: &MemberStatus) -> u64 {
    match member.program {
        Some(Implementation::Etcdd) => status.used_bytes,
        _ => status.size_bytes,
    }
}

/// Returns how fast a member's database grew between the two samples.
fn growth_bytes_per_s(evidence: &Evidence, member: &SampledMember) -> f64 {
    let size = |sampled: &SampledMember| {
        sampled.status.as_ref().map(|status| quota_usage_bytes(member, status))
    };
    let sizes = size(member).zip(evidence.first_sample.member(member.id).and_then(size));
    sizes.map_or(0, |(latest, before)| latest.saturating_sub(before)) as f64 / evidence.elapsed_s()
}

/// Reports a long history that is never compacted. A client such as Kubernetes may request
/// compactions itself, so there is no finding if at least half of all revisions are compacted.
fn check_history(evidence: &Evidence, thresholds: &Thresholds, report: &mut DoctorReport) {
    let latest = &evidence.latest;
    let retention = |member: &SampledMember| evidence.setting(member, "auto-compaction-retention");
    let is_positive = |text: String| text.contains(|digit: char| ('1'..='9').contains(&digit));
    let Some(compacted) = compacted_revision(latest) else { return };
    let newest = newest_revision(latest);
    let retained = newest_revision(latest).saturating_sub(compacted);
    let is_long = retained >= thresholds.history_revisions && retained > compacted;
    if !is_long || latest.members.iter().filter_map(retention).any(is_positive) {
        return;
    }
    if latest.running_members().any(|(running, _)| {
        running.program != Some(Implementation::Etcdd) && retention(running).is_none()
    }) {
        let reason = "it is unknown, because etcd does not show settings from files and variables";
        return report.skip(format!("whether a member compacts the {retained} revisions"), reason);
    }
    let last_compaction = match compacted {
        0 => "the history was never compacted".to_owned(),
        revision => format!("the last compaction was at revision {revision}"),
    };
    let summary = format!("{retained} revisions are kept, and no member compacts them");
    let advice = format!(
        "give the members the period that clients need, one at a time; or discard old \
         history for good at once with `etcdctl compaction {}`",
        suggested_compaction_revision(latest)
    );
    let command = reconfigure_command(
        latest,
        "--auto-compaction-mode=periodic --auto-compaction-retention=1h",
    );
    let finding = Finding::new(Check::HistoryUncompacted, Severity::Warning, summary)
        .with_evidence([format!("the newest revision is {newest}, and {last_compaction}")]);
    report.findings.push(finding.with_advice(advice, command));
}

fn check_prefixes(sizes: &[PrefixSize], thresholds: &Thresholds, report: &mut DoctorReport) {
    let describe_size = |size: &PrefixSize| {
        let about = if size.is_estimated { "about " } else { "" };
        format!("{about}{} in {}", format_size(size.bytes), pluralize(size.keys, "key"))
    };
    let largest = &sizes[..sizes.len().min(PREFIXES_MAX)];
    let descriptions: Vec<_> = largest
        .iter()
        .map(|entry| format!("{} ({})", entry.prefix, describe_size(entry)))
        .collect();
    if !descriptions.is_empty() {
        report.facts.push(format!("the largest prefixes: {}", descriptions.join(", ")));
    }
    for size in largest.iter().filter(|size| size.bytes >= thresholds.prefix_bytes) {
        let summary = format!("the prefix {} is large", size.prefix);
        let command = format!("etcdctl du -- {}", shell_quote(&size.prefix));
        let finding = Finding::new(Check::LargePrefix, Severity::Info, summary);
        let finding = finding.with_evidence([format!("it has {}", describe_size(size))]);
        report
            .findings
            .push(finding.with_advice("see what it contains, and delete what is unused", command));
    }
}

fn check_dominant_client(rates: &[(String, f64)], thresholds: &Thresholds) -> Option<Finding> {
    let total_rate: f64 = rates.iter().map(|(_, rate)| rate).sum();
    let (name, rate) =
        rates.iter().find(|(name, rate)| !name.is_empty() && *rate > total_rate / 2.0)?;
    (*rate >= thresholds.client_rate as f64).then(|| {
        let summary = format!("the client {name} sends most requests");
        let advice = "see which keys it uses; `etcdctl limit` can limit the rate of its user";
        Finding::new(Check::DominantClient, Severity::Info, summary)
            .with_evidence([format!("it sends {rate:.0} of {total_rate:.0} requests a second")])
            .with_advice(advice, "etcdctl top")
    })
}

fn newest_revision(latest: &ClusterSample) -> u64 {
    latest
        .running_members()
        .map(|(_, status)| status.revision.unsigned_abs())
        .max()
        .unwrap_or_default()
}

/// Returns the compacted revision, which is 0 before the first compaction.
fn compacted_revision(latest: &ClusterSample) -> Option<u64> {
    let name = "etcd_debugging_mvcc_compact_revision";
    latest.member_metrics().filter_map(|(_, metrics)| Some(metrics.value(name)? as u64)).max()
}

/// Returns a compaction revision that retains a tenth of the history, but at most
/// [`RETAINED_REVISIONS_MAX`] revisions.
fn suggested_compaction_revision(latest: &ClusterSample) -> u64 {
    let newest = newest_revision(latest);
    let retained = newest.saturating_sub(compacted_revision(latest).unwrap_or_default());
    newest - (retained / 10).min(RETAINED_REVISIONS_MAX)
}

fn raise_quota_command(latest: &ClusterSample) -> String {
    let largest = latest.running_members().filter_map(|(_, status)| status.quota_bytes).max();
    let bytes = largest.map_or("BYTES".to_owned(), |bytes| bytes.saturating_mul(2).to_string());
    reconfigure_command(latest, &format!("--quota-backend-bytes={bytes}"))
}

/// Returns the shell command that compacts to `revision` and then defragments. The two commands are
/// joined with `;`, so that defragmentation runs even if the compaction command fails. That happens
/// if the revision is already compacted, or if a long compaction times out.
fn compact_command(latest: &ClusterSample, revision: u64) -> String {
    // `--cluster` would fail if a member is down.
    let urls = latest
        .running_members()
        .filter(|(member, _)| member.can_serve())
        .filter_map(|(member, _)| member.endpoint.as_ref());
    let are_all_up = latest.running_members().count() == latest.members.len();
    let target_flag = if are_all_up { "--cluster".to_owned() } else { endpoints_flag(urls) };
    let defrag = format!("etcdctl defrag {target_flag}");
    match compacted_revision(latest) {
        Some(compacted) if compacted >= revision => defrag,
        _ => format!("etcdctl compaction --physical {revision} ; {defrag}"),
    }
}

impl Headroom<'_> {
    /// Returns the time until the space runs out, or `None` if the database is not growing.
    fn time_to_full_s(&self) -> Option<f64> {
        (self.bytes_per_s > 0.0).then(|| self.free_bytes as f64 / self.bytes_per_s)
    }

    fn describe(&self) -> String {
        let forecast =
            self.time_to_full_s().map_or("its database does not grow".to_owned(), |seconds| {
                let rate = format_size(self.bytes_per_s.ceil() as u64);
                format!(
                    "at {rate} a second and without a compaction, the rest lasts {}",
                    format_seconds(seconds)
                )
            });
        format!("{} {}; {forecast}", self.member.label(), self.usage_text)
    }
}
