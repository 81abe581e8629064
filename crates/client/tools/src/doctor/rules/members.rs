//! Rules of `etcdctl doctor` for the Raft quorum and for the state of each member.
//!
//! A cluster that uses a journal has no quorum.

use super::format::{format_seconds, restart_command, status_command};
use super::journal;
use crate::doctor::access::STARTING_PREFIX;
use crate::doctor::cluster_sample::{ClusterSample, MemberState, QuorumStatus, SampledMember};
use crate::doctor::evidence::Evidence;
use crate::doctor::options::Thresholds;
use crate::doctor::report::{Check, DoctorReport, Finding, Severity};
use crate::member_queries::{ONE_WAY_REMEDY, cannot_dial};

const ADD_COMMAND: &str = "etcdctl member add NAME --learner --peer-urls=URL";
const AUTOPILOT_COMMAND: &str = "etcdctl autopilot status";
const HEALTH_COMMAND: &str = "etcdctl endpoint health --cluster";

/// The advice for changing the number of voters in a cluster with `--autopilot`. It does not
/// suggest `member add`, because the autopilot would remove a voter beyond its target number.
const RESIZE_ADVICE: &str = "add machines until the autopilot has its wanted voters; if it wants \
                      one or an even number, run `etcdctl autopilot set --voters=NUMBER`";

pub(super) fn check(evidence: &Evidence, thresholds: &Thresholds, report: &mut DoctorReport) {
    let has_journal = evidence.latest.has_journal;
    if has_journal {
        journal::check(evidence, report);
    } else {
        check_quorum(evidence, report);
        report.findings.extend(check_even_voters(&evidence.latest));
        report.findings.extend(check_force_flag(evidence));
    }
    for member in &evidence.latest.members {
        let label = member.label();
        let reason = member.problem.clone().unwrap_or_default();
        match member.state {
            MemberState::Down if has_journal => {
                report.findings.push(journal::member_down_finding(member, &reason))
            }
            MemberState::Unstarted if has_journal => {
                report.skip(format!("the state of {label}"), "it is still starting");
            }
            MemberState::Down => report_down(evidence, member, &reason, report),
            MemberState::Unknown => report.skip(format!("the state of {label}"), reason),
            MemberState::Unstarted => report.findings.push(unstarted_finding(evidence, member)),
            MemberState::Up => {
                let service_finding =
                    check_out_of_service(member).or_else(|| check_isolated(evidence, member));
                report
                    .findings
                    .extend(service_finding.or_else(|| check_lag(evidence, member, thresholds)));
                report.findings.extend(check_one_way_links(evidence, member));
            }
        }
        if let Some(reason) = &member.counters_problem {
            let topics = "syncs, round trips, elections, clock, disk, history and settings";
            report.skip(format!("{topics} of {label}"), reason);
        }
        // Read replicas stay learners on purpose. With the autopilot, an unresponsive learner is
        // assumed to be a read replica too.
        if member.is_learner && !member.is_replica && !evidence.latest.has_autopilot() {
            check_learner_age(evidence, member, thresholds, report);
        }
    }
    if report.findings.iter().any(|candidate| candidate.id == Check::QuorumLost) {
        let membership_checks = [Check::EvenVoters, Check::MemberUnstarted];
        for finding in
            report.findings.iter_mut().filter(|candidate| membership_checks.contains(&candidate.id))
        {
            finding.advice += "; members can be added or removed only once the quorum is back";
        }
    }
    check_standbys(&evidence.latest, thresholds, report);
    match &evidence.drained {
        Ok(ids) => {
            let members =
                evidence.latest.running_members().filter(|(member, _)| ids.contains(&member.id.0));
            report.findings.extend(members.map(|(member, _)| drained_finding(member)));
        }
        Err(reason) => report.skip("drained members", reason),
    }
}

pub(super) fn quorum_lost_finding<'a>(urls: impl IntoIterator<Item = &'a String>) -> Finding {
    let advice = "start the voters that are down, and check their network; only if a majority is \
                  lost for good, stop all members and start the one with the highest term and \
                  index once as `etcdd ... --force-new-cluster-on=NAME`, or on a machine from \
                  `etcdd init` with `etcdd join -- --force-new-cluster`, or on a standby with \
                  `etcdd promote`, which loses the writes that it has not received";
    Finding::new(Check::QuorumLost, Severity::Critical, "the cluster has no quorum")
        .with_advice(advice, status_command(urls))
}

fn check_standbys(latest: &ClusterSample, thresholds: &Thresholds, report: &mut DoctorReport) {
    for (member, metrics) in latest.member_metrics() {
        let Some(lag_s) = metrics.value("etcdd_standby_lag_seconds") else { continue };
        let lag = format!(
            "the standby {} lags by at most {}",
            member.label(),
            format_seconds(lag_s.ceil())
        );
        if lag_s <= thresholds.standby_lag.as_secs_f64() {
            report.facts.push(lag);
            continue;
        }
        let advice = "check the network between the regions, and the standby's disk; if the \
                      voters' site is lost, run `etcdd promote` on the standby";
        let summary = format!("the standby {} lags", member.label());
        let finding = Finding::new(Check::StandbyLagging, Severity::Warning, summary);
        let finding = finding.with_members([member]).with_evidence([lag]);
        report.findings.push(finding.with_advice(advice, HEALTH_COMMAND));
    }
}

fn check_quorum(evidence: &Evidence, report: &mut DoctorReport) {
    let latest = &evidence.latest;
    let QuorumStatus { voters, needed, available, may_fail, exists } = latest.quorum;
    let quorum_summary =
        format!("{available} of {voters} voters are available, and a quorum needs {needed}");
    let is_absent = |member: &&SampledMember| {
        !member.is_learner && matches!(member.state, MemberState::Down | MemberState::Unstarted)
    };
    let absent = latest.members.iter().filter(is_absent);
    match (exists, &evidence.linearizable_read) {
        (false, Err(reason)) => {
            let lines = [quorum_summary, format!("a linearizable read fails: {reason}")];
            let urls = latest.members.iter().flat_map(|member| &member.client_urls);
            return report
                .findings
                .push(quorum_lost_finding(urls).with_members(absent).with_evidence(lines));
        }
        (false, Ok(())) => {
            let reason = "a linearizable read succeeds, but too few voters answer or have a leader";
            return report.skip("how many voters may fail", reason);
        }
        (true, Err(reason)) => report.skip("a linearizable read", reason),
        (true, Ok(())) => {}
    }
    // In a split brain, the members are on different timelines (forked histories). A voter on
    // another timeline looks available, but is not part of the quorum.
    if !evidence.timelines.is_empty() {
        return report.skip("how many voters may fail", "members are on different timelines");
    }
    let leader = latest.members.iter().find(|member| member.is_leader);
    let leader_text =
        leader.map(|leader| format!("{} leads; ", leader.label())).unwrap_or_default();
    report.facts.push(format!("{leader_text}{quorum_summary}: {may_fail} more may fail"));
    if may_fail == 0 {
        let summary = "the cluster stops if one more voter fails";
        // A single-voter cluster is a deliberate choice, not a failure.
        let severity = if voters == 1 { Severity::Info } else { Severity::Warning };
        let finding = Finding::new(Check::NoFaultTolerance, severity, summary);
        let finding = finding.with_members(absent).with_evidence([quorum_summary]);
        report.findings.push(if available < voters {
            let advice = "stop no voter until the others are back or replaced";
            finding.with_advice(advice, HEALTH_COMMAND)
        } else if latest.has_autopilot() {
            finding.with_advice(RESIZE_ADVICE, AUTOPILOT_COMMAND)
        } else {
            finding.with_advice("add and promote members until there are three voters", ADD_COMMAND)
        });
    }
}

fn check_even_voters(latest: &ClusterSample) -> Option<Finding> {
    let QuorumStatus { voters, needed, .. } = latest.quorum;
    let previous_odd = voters.checked_sub(1).filter(|previous_odd| previous_odd % 2 == 1)?;
    let evidence = format!(
        "{voters} voters need {needed} for a quorum, and tolerate no more failures than \
         {previous_odd}"
    );
    let finding =
        Finding::new(Check::EvenVoters, Severity::Warning, "the number of voters is even");
    let finding = finding.with_evidence([evidence]);
    Some(match latest.members.iter().find(|member| is_promotable(member)) {
        _ if latest.has_autopilot() => finding.with_advice(RESIZE_ADVICE, AUTOPILOT_COMMAND),
        Some(learner) => {
            finding.with_advice("promote a learner, or remove a voter", promote_command(learner))
        }
        None => finding.with_advice("add and promote a member, or remove a voter", ADD_COMMAND),
    })
}

/// Reports members that still run with `--force-new-cluster`. If restarting with the flag would
/// have no further effect, etcdd publishes its value as `once` instead of `true`, and the member is
/// not reported.
fn check_force_flag(evidence: &Evidence) -> Option<Finding> {
    let is_set = |member: &&SampledMember| {
        let value = evidence.setting(member, "force-new-cluster");
        value.is_some_and(|value| go::parse_bool(&value) == Ok(true))
    };
    let members = Vec::from_iter(evidence.latest.members.iter().filter(is_set));
    let lines = members.iter().map(|member| {
        format!(
            "if {} restarts as one of two voters while the other is down, it removes that one from \
             the cluster",
            member.label()
        )
    });
    let advice = "remove the flag from the member's configuration; this finding clears once the \
                  member has restarted without it";
    let finding =
        Finding::new(Check::ForceFlagSet, Severity::Warning, "--force-new-cluster is still set");
    let finding = finding.with_members(members.iter().copied()).with_evidence(lines);
    (!members.is_empty()).then(|| {
        finding.with_advice(advice, restart_command(&evidence.latest, "--force-new-cluster=false"))
    })
}

fn report_down(
    evidence: &Evidence,
    member: &SampledMember,
    reason: &str,
    report: &mut DoctorReport,
) {
    let severity = if member.is_learner { Severity::Warning } else { Severity::Critical };
    let latest = &evidence.latest;
    let id = member.id.to_string();
    let connected_peer = latest.member_metrics().find(|(_, metrics)| {
        metrics
            .value_with_label("etcd_network_active_peers", "Remote", &id)
            .is_some_and(|count| count > 0.0)
    });
    // Behind a load balancer, the read can succeed although few members are directly reachable.
    if connected_peer.is_some() && evidence.linearizable_read.is_ok() && !latest.quorum.exists {
        let reason = format!("its peers reach it, but this machine does not: {reason}");
        return report.skip(format!("the state of {}", member.label()), reason);
    }
    let summary = format!("{} does not answer", member.label());
    let finding = Finding::new(Check::MemberDown, severity, summary)
        .with_members([member])
        .with_evidence([format!("{}: {reason}", member.client_urls.join(","))]);
    if reason.contains(STARTING_PREFIX) {
        let advice = "the member's log says what it waits for, and what to do";
        return report
            .findings
            .push(finding.with_advice(advice, status_command(&member.client_urls)));
    }
    let mut advice = "restart it, or add its address to --endpoints".to_owned();
    // Suggest removing the member only if that is safe. A removal needs a quorum, and a member that
    // its peers can still reach may be part of that quorum.
    if latest.quorum.exists && connected_peer.is_none() {
        // With the autopilot, a manual removal would keep the machine from rejoining.
        advice += &match latest.has_autopilot() {
            true => {
                format!("; if it is lost for good, `{AUTOPILOT_COMMAND}` shows how it is replaced")
            }
            false => {
                format!(
                    "; only if it is lost for good, run `{}` and add another",
                    remove_command(member)
                )
            }
        };
    }
    let connected_peer = connected_peer.map(|(peer, _)| {
        format!(
            "{} still has a connection to it: it may hang, or be out of reach from here",
            peer.label()
        )
    });
    report.findings.push(
        finding
            .with_evidence(connected_peer)
            .with_advice(advice, status_command(&member.client_urls)),
    );
}

/// Reports a member that has never started. For a learner whose age is known, the finding is only
/// informational: a learner needs time to join, and the `learner-for-long` check warns once it is
/// overdue.
fn unstarted_finding(evidence: &Evidence, member: &SampledMember) -> Finding {
    let is_age_monitored = member.is_learner && learner_age_s(evidence, member).is_some();
    let severity = if is_age_monitored { Severity::Info } else { Severity::Warning };
    let summary = format!("{} was added, but has never started", member.label());
    let role = if member.is_learner { "it is a learner" } else { "it counts as a voter" };
    let advice = format!("start it; only if it is not wanted, run `{}`", remove_command(member));
    let command = match evidence.latest.has_autopilot() {
        true => AUTOPILOT_COMMAND.to_owned(),
        false => restart_command(&evidence.latest, "--initial-cluster-state=existing"),
    };
    Finding::new(Check::MemberUnstarted, severity, summary)
        .with_members([member])
        .with_evidence([format!("its peer URLs are {}, and {role}", member.peer_urls.join(","))])
        .with_advice(advice, command)
}

/// Reports a member whose clients and leadership an operator has moved away.
fn drained_finding(member: &SampledMember) -> Finding {
    let advice = "restart it as planned, or let it serve again";
    Finding::new(Check::MemberDrained, Severity::Info, format!("{} is drained", member.label()))
        .with_members([member])
        .with_evidence([
            "it reports not ready, asks clients to reconnect, and does not lead".to_owned()
        ])
        .with_advice(advice, format!("etcdctl member drain --undo {}", member.id))
}

/// Reports a member that is out of service: it still votes, but serves no clients.
fn check_out_of_service(member: &SampledMember) -> Option<Finding> {
    let summary = format!("{} is out of service", member.label());
    let finding =
        Finding::new(Check::MemberOutOfService, Severity::Critical, summary).with_members([member]);
    let advice = "keep it running, because it votes; when all other voters are up, replace it as \
                  its status says";
    Some(
        finding
            .with_evidence([member.out_of_service_reason()?.clone()])
            .with_advice(advice, "etcdctl migrate status"),
    )
}

/// Reports peers that cannot dial `member`. Both samples must show the failure, because one
/// direction of a link connects before the other.
fn check_one_way_links(evidence: &Evidence, member: &SampledMember) -> Option<Finding> {
    let id = member.id.to_string();
    let has_dial_failure = |peer: &SampledMember| {
        let metric =
            |name: &str, label: &str| peer.metrics.as_ref()?.value_with_label(name, label, &id);
        cannot_dial(metric)
    };
    let peers = evidence.latest.members.iter();
    let peers = peers.filter(|peer| {
        has_dial_failure(peer)
            && evidence.first_sample.member(peer.id).is_some_and(has_dial_failure)
    });
    let urls = member.peer_urls.join(",");
    let lines: Vec<_> = peers.map(|peer| format!("{} cannot dial {urls}", peer.label())).collect();
    let summary = format!("{} has a one-way peer link", member.label());
    let finding =
        Finding::new(Check::OneWayLink, Severity::Warning, summary).with_members([member]);
    let advice = format!(
        "{ONE_WAY_REMEDY}; only if its peer URLs are not {urls}, run `etcdctl member update {id} \
         --peer-urls=URL`"
    );
    (!lines.is_empty())
        .then(|| finding.with_evidence(lines).with_advice(advice, "etcdctl member list -w table"))
}

/// Reports a member that has no leader while the others have one. Both samples must show this,
/// because a member has no leader during an election.
fn check_isolated(evidence: &Evidence, member: &SampledMember) -> Option<Finding> {
    let is_isolated = |sample: &ClusterSample| {
        let status = sample.member(member.id).and_then(|member| member.status.as_ref());
        sample.quorum.exists && status.is_some_and(|status| status.leader.is_none())
    };
    (is_isolated(&evidence.first_sample) && is_isolated(&evidence.latest)).then(|| {
        let summary = format!("{} is cut off from the leader", member.label());
        let has_journal = evidence.latest.has_journal;
        let update_command = match has_journal {
            true => "etcdd ... --initial-advertise-peer-urls=URL".to_owned(),
            false => format!("etcdctl member update {} --peer-urls=URL", member.id),
        };
        let advice = format!(
            "check the network and the certificates between the members; only if its peer URLs \
             are not {}, run `{update_command}`",
            member.peer_urls.join(",")
        );
        let counts_for_quorum = !member.is_learner && !has_journal;
        let severity = if counts_for_quorum { Severity::Critical } else { Severity::Warning };
        let command = status_command(&member.client_urls);
        Finding::new(Check::MemberIsolated, severity, summary)
            .with_members([member])
            .with_evidence([
                "it has no leader in both samples, and other members have one".to_owned()
            ])
            .with_advice(advice, command)
    })
}

/// Reports a member that lags behind. Under load, statuses taken at the same moment differ by many
/// entries, so the applied index in the second sample is compared with the commit index in the
/// first.
fn check_lag(
    evidence: &Evidence,
    member: &SampledMember,
    thresholds: &Thresholds,
) -> Option<Finding> {
    let committed =
        evidence.first_sample.running_members().map(|(_, status)| status.index).max()?;
    let applied = member.status.as_ref()?.applied;
    let lag = committed.checked_sub(applied).filter(|lag| *lag >= thresholds.lag_entries.max(1))?;
    let summary = format!("{} is at least {lag} entries behind", member.label());
    let elapsed = format_seconds(evidence.elapsed_s());
    let line =
        format!("it has applied index {applied}; {committed} was committed {elapsed} earlier");
    let advice = "wait if it catches up; otherwise check its disk and its network, or replace it";
    // Lag is expected on a learner that serves no clients.
    let severity = if member.can_serve() { Severity::Warning } else { Severity::Info };
    let finding = Finding::new(Check::MemberBehind, severity, summary).with_members([member]);
    Some(
        finding
            .with_evidence([line])
            .with_advice(advice, "etcdctl endpoint status --cluster -w table"),
    )
}

fn learner_age_s(evidence: &Evidence, member: &SampledMember) -> Option<f64> {
    let id = member.id.to_string();
    let ages = evidence.latest.member_metrics();
    let ages = ages.filter_map(|(_, metrics)| {
        metrics.value_with_label("etcdd_learner_seconds", "member", &id)
    });
    // A voter never becomes a learner, so a learner's uptime is a lower bound on its age.
    ages.chain(evidence.uptime_s(member)).reduce(f64::max)
}

fn check_learner_age(
    evidence: &Evidence,
    member: &SampledMember,
    thresholds: &Thresholds,
    report: &mut DoctorReport,
) {
    let label = member.label();
    let Some(age_s) = learner_age_s(evidence, member) else {
        return report.skip(format!("the age of the learner {label}"), "no member shows it");
    };
    if age_s >= thresholds.learner_age.as_secs_f64() {
        let summary = format!("{label} has been a learner for at least {}", format_seconds(age_s));
        let lag = member.lag.map_or("it does not answer".to_owned(), |lag| {
            format!("its applied index is {lag} behind the committed one")
        });
        let command =
            if is_promotable(member) { promote_command(member) } else { HEALTH_COMMAND.to_owned() };
        let finding =
            Finding::new(Check::LearnerForLong, Severity::Warning, summary).with_members([member]);
        let advice = format!(
            "promote it when it runs, because a learner does not count for the quorum; if it is \
             not wanted, run `{}`",
            remove_command(member)
        );
        report.findings.push(finding.with_evidence([lag]).with_advice(advice, command));
    }
}

fn is_promotable(member: &SampledMember) -> bool {
    let is_candidate = member.is_learner && !member.is_replica;
    is_candidate && member.status.is_some() && member.out_of_service_reason().is_none()
}

fn promote_command(member: &SampledMember) -> String {
    format!("etcdctl member promote {}", member.id)
}

fn remove_command(member: &SampledMember) -> String {
    format!("etcdctl member remove {}", member.id)
}
