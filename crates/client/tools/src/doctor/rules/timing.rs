//! Rules of `etcdctl doctor` for timing: leader changes, fsync latency, network round trips and
//! clock skew. In the advice, "the timers" are `--heartbeat-interval` and `--election-timeout`.

use std::time::Duration;

use go::format_duration;

use super::format::{format_seconds, restart_command};
use crate::doctor::cluster_sample::{ClusterSample, MemberState, SampledMember};
use crate::doctor::evidence::Evidence;
use crate::doctor::metrics::{DurationHistogram, ScrapedMetrics};
use crate::doctor::options::Thresholds;
use crate::doctor::report::{Check, DoctorReport, Finding, Severity};

/// The default of `--heartbeat-interval`.
const DEFAULT_HEARTBEAT: Duration = Duration::from_millis(100);

/// The default ratio of the election timeout to the heartbeat interval.
const ELECTION_HEARTBEATS: u128 = 10;

/// The minimum number of slow fsyncs for a finding. It is high enough that a single stall, such as
/// one at startup, is not reported.
const SLOW_SYNCS_MIN: u64 = 10;

/// A disk is slow if at least one in this many fsyncs is slow. etcd's guidance also uses the 99th
/// percentile.
const SYNCS_PER_SLOW_SYNC: u64 = 100;

/// The minimum number of slow round trips for a finding. A single stall of a peer can slow down two
/// round trips, because etcd runs two probes per peer.
const SLOW_ROUND_TRIPS_MIN: u64 = 3;

/// A suggested heartbeat interval is rounded up to a multiple of this value.
const HEARTBEAT_STEP_MS: u128 = 50;

/// The largest `--election-timeout` that members accept.
const ELECTION_MS_MAX: u128 = 50_000;

const HOUR_S: f64 = 3_600.0;

pub(super) fn check(evidence: &Evidence, thresholds: &Thresholds, report: &mut DoctorReport) {
    report.findings.extend(check_leader_changes(evidence, thresholds));
    for (member, metrics) in evidence.latest.member_metrics() {
        // If the cluster uses a journal (a shared log in PostgreSQL), a member's own log is in
        // memory, so there are no fsyncs to check.
        if !evidence.latest.has_journal {
            report.findings.extend(check_fsyncs(evidence, member, metrics, thresholds));
        }
        report.findings.extend(check_round_trips(evidence, member, metrics, thresholds));
        // The clock offset is computed from the `Date` header of the member's `/metrics` response.
        if member.clock_offset_ms.is_none() {
            report.skip(format!("the clock of {}", member.label()), "its page has no Date header");
        }
    }
    report.findings.extend(check_clock_skew(&evidence.latest, thresholds));
}

fn check_leader_changes(evidence: &Evidence, thresholds: &Thresholds) -> Option<Finding> {
    let hourly_rate = |member: &SampledMember, metrics: &ScrapedMetrics| {
        if let Some(recent) = metrics.value("etcdd_recent_leader_changes") {
            return Some((recent, format!("{recent} in the last hour")));
        }
        // The first leader after startup does not count as a change.
        let changes = metrics.value("etcd_server_leader_changes_seen_total")? - 1.0;
        let uptime_s = evidence.uptime_s(member)?;
        Some((
            changes / (uptime_s / HOUR_S).max(1.0),
            format!("{changes} in {}", format_seconds(uptime_s)),
        ))
    };
    let mut members = Vec::new();
    let mut lines = Vec::new();
    for (member, metrics) in evidence.latest.member_metrics() {
        let Some((rate, description)) = hourly_rate(member, metrics) else { continue };
        if rate >= thresholds.leader_changes.max(1) as f64 {
            lines.push(format!("{} has seen {description}", member.label()));
            members.push(member);
        }
    }
    let command =
        raise_timers_command(&evidence.latest, heartbeat_interval(evidence, members.first()?) * 2);
    let advice = "look for restarts, slow disks and lost packets; if they remain, raise the timers \
                  of all members";
    let finding = Finding::new(Check::LeaderChanges, Severity::Warning, "the leader changes often");
    Some(finding.with_members(members).with_evidence(lines).with_advice(advice, command))
}

/// Reports a slow disk. This checks both the fsyncs since startup and those between the two
/// samples, because a long uptime hides a disk that has only just become slow.
fn check_fsyncs(
    evidence: &Evidence,
    member: &SampledMember,
    metrics: &ScrapedMetrics,
    thresholds: &Thresholds,
) -> Option<Finding> {
    let heartbeat = heartbeat_interval(evidence, member);
    let limit = thresholds.sync_time.unwrap_or(heartbeat);
    let counts =
        |fsyncs: &DurationHistogram| (fsyncs.count_above(limit.as_secs_f64()), fsyncs.count);
    let fsyncs = metrics.wal_fsyncs()?;
    let (slow, total) = counts(&fsyncs);
    let earlier = evidence
        .first_sample
        .member(member.id)
        .and_then(|sampled| sampled.metrics.as_ref()?.wal_fsyncs());
    let (slow_before, total_before) = earlier.as_ref().map_or((slow, total), counts);
    let recent = (slow.saturating_sub(slow_before), total.saturating_sub(total_before));
    let ((slow, total), period) =
        [(recent, "between the samples"), ((slow, total), "since its start")].into_iter().find(
            |((slow, total), _)| *slow >= SLOW_SYNCS_MIN && *slow >= total / SYNCS_PER_SLOW_SYNC,
        )?;
    let lines = [
        format!("{slow} of {total} syncs {period} took more than {}", format_duration(limit)),
        describe_mean(&fsyncs, heartbeat),
    ];
    let summary = format!("the disk of {} is slow", member.label());
    let advice = format!(
        "raise the timers of all members; or stop it, move its raft log to a faster disk with `mv \
         -T DATA_DIRECTORY/member/wal NEW_DIRECTORY`, and start it as `{}`",
        restart_command(&evidence.latest, "--wal-dir=NEW_DIRECTORY")
    );
    let suggested = Duration::from_millis(fsyncs.mean_ms() as u64).max(heartbeat) * 2;
    let finding = Finding::new(Check::SlowSyncs, Severity::Warning, summary).with_members([member]);
    Some(
        finding
            .with_evidence(lines)
            .with_advice(advice, raise_timers_command(&evidence.latest, suggested)),
    )
}

fn check_round_trips(
    evidence: &Evidence,
    member: &SampledMember,
    metrics: &ScrapedMetrics,
    thresholds: &Thresholds,
) -> Option<Finding> {
    let heartbeat = heartbeat_interval(evidence, member);
    let limit = thresholds.round_trip_time.unwrap_or(heartbeat);
    let round_trips_by_peer = metrics.round_trips();
    let mut peers = Vec::new();
    let mut lines = Vec::new();
    let mut slowest_ms = 0.0_f64;
    // Iterate over the member list, because the metrics also include removed members. A member that
    // is down has its own finding.
    for peer in evidence.latest.members.iter().filter(|peer| peer.state != MemberState::Down) {
        let Some(trips) = round_trips_by_peer.get(&peer.id.to_string()) else { continue };
        let slow = trips.count_above(limit.as_secs_f64());
        let count = trips.count;
        if slow >= SLOW_ROUND_TRIPS_MIN && slow >= count.div_ceil(2) {
            let label = peer.label();
            let limit = format_duration(limit);
            lines.push(format!("{slow} of {count} round trips to {label} took more than {limit}"));
            lines.push(describe_mean(trips, heartbeat));
            slowest_ms = slowest_ms.max(trips.mean_ms());
            peers.push(peer);
        }
    }
    (!peers.is_empty()).then(|| {
        let summary = format!("the round trips from {} are slow", member.label());
        // etcd recommends a heartbeat interval of up to 1.5 times the round-trip time.
        let suggested = Duration::from_millis((slowest_ms * 1.5) as u64).max(heartbeat);
        let advice = "check the network, or raise the timers of all members";
        let finding =
            Finding::new(Check::SlowRoundTrips, Severity::Warning, summary).with_members([member]);
        finding
            .with_members(peers)
            .with_evidence(lines)
            .with_advice(advice, raise_timers_command(&evidence.latest, suggested))
    })
}

/// Reports clock skew. Each member's clock offset (`clock_offset_ms`) is known only within bounds,
/// so this uses the smallest skew that the bounds allow.
fn check_clock_skew(latest: &ClusterSample, thresholds: &Thresholds) -> Option<Finding> {
    let offsets = || {
        latest
            .members
            .iter()
            .filter_map(|sampled| Some((sampled, sampled.clock_offset_ms.as_ref()?)))
    };
    let (ahead, highest) = offsets().max_by_key(|(_, bounds)| *bounds.start())?;
    let (behind, lowest) = offsets().min_by_key(|(_, bounds)| *bounds.end())?;
    let skew = Duration::from_millis((highest.start() - lowest.end()).try_into().ok()?);
    (skew > thresholds.clock_skew).then(|| {
        let ahead_label = ahead.label();
        let behind_label = behind.label();
        let skew = format_duration(skew);
        Finding::new(Check::ClockSkew, Severity::Warning, "the clocks of the members differ")
            .with_members([ahead, behind])
            .with_evidence([format!("{ahead_label} is at least {skew} ahead of {behind_label}")])
            .with_advice("synchronize the clock of each machine", "timedatectl set-ntp true")
    })
}

fn heartbeat_interval(evidence: &Evidence, member: &SampledMember) -> Duration {
    let heartbeat_ms = evidence
        .setting(member, "heartbeat-interval")
        .and_then(|heartbeat_ms| heartbeat_ms.parse::<u32>().ok());
    heartbeat_ms
        .map_or(DEFAULT_HEARTBEAT, |heartbeat_ms| Duration::from_millis(heartbeat_ms.into()))
}

fn describe_mean(durations: &DurationHistogram, heartbeat: Duration) -> String {
    let mean_ms = durations.mean_ms();
    let heartbeat = format_duration(heartbeat);
    format!("the mean is {mean_ms:.1}ms, and the heartbeat interval is {heartbeat}")
}

fn raise_timers_command(sample: &ClusterSample, heartbeat: Duration) -> String {
    let heartbeat_ms = heartbeat.as_millis().next_multiple_of(HEARTBEAT_STEP_MS);
    let heartbeat_ms = heartbeat_ms.min(ELECTION_MS_MAX / ELECTION_HEARTBEATS);
    let election_ms = heartbeat_ms * ELECTION_HEARTBEATS;
    restart_command(
        sample,
        &format!("--heartbeat-interval={heartbeat_ms} --election-timeout={election_ms}"),
    )
}
