//! The quorum, and the state of each member.

use super::journal;
use super::words::{restart, span, status_at};
use crate::doctor::access::STARTING;
use crate::doctor::evidence::Evidence;
use crate::doctor::member_states::{Member, MemberState, Quorum, Survey};
use crate::doctor::options::Thresholds;
use crate::doctor::report::{Check, Finding, Report, Severity};
use crate::member_queries::{ONE_WAY_REMEDY, cannot_dial};

const ADD: &str = "etcdctl member add NAME --learner --peer-urls=URL";
const AUTOPILOT: &str = "etcdctl autopilot status";
const HEALTH: &str = "etcdctl endpoint health --cluster";

/// The autopilot would remove a voter that an operator adds beyond the wanted number.
const RESIZE: &str = "add machines until the autopilot has its wanted voters; if it wants one or \
                      an even number, run `etcdctl autopilot set --voters=NUMBER`";

pub(super) fn check(evidence: &Evidence, thresholds: &Thresholds, report: &mut Report) {
    let has_journal = evidence.now.has_journal;
    if has_journal {
        journal::check(evidence, report);
    } else {
        quorum(evidence, report);
        report.findings.extend(even_voters(&evidence.now));
        report.findings.extend(force_flag(evidence));
    }
    for member in &evidence.now.members {
        let (label, why) = (member.label(), member.problem.clone().unwrap_or_default());
        match member.state {
            MemberState::Down if has_journal => report.findings.push(journal::down(member, &why)),
            MemberState::Unstarted if has_journal => {
                report.skip(format!("the state of {label}"), "it is still starting");
            }
            MemberState::Down => down(evidence, member, &why, report),
            MemberState::Unknown => report.skip(format!("the state of {label}"), why),
            MemberState::Unstarted => report.findings.push(unstarted(evidence, member)),
            MemberState::Up => {
                let found = out_of_service(member).or_else(|| isolated(evidence, member));
                report.findings.extend(found.or_else(|| behind(evidence, member, thresholds)));
                report.findings.extend(one_way_links(evidence, member));
            }
        }
        if let Some(why) = &member.counters_problem {
            let topics = "syncs, round trips, elections, clock, disk, history and settings";
            report.skip(format!("{topics} of {label}"), why);
        }
        // With the autopilot, a learner that does not answer is a replica, too.
        if member.is_learner && !member.is_replica && !evidence.now.has_autopilot() {
            learner(evidence, member, thresholds, report);
        }
    }
    if report.findings.iter().any(|it| it.id == Check::QuorumLost) {
        let changes_members = [Check::EvenVoters, Check::MemberUnstarted];
        for finding in report.findings.iter_mut().filter(|it| changes_members.contains(&it.id)) {
            finding.advice += "; members can be added or removed only once the quorum is back";
        }
    }
    match &evidence.drained {
        Ok(ids) => {
            let members = evidence.now.up().filter(|(member, _)| ids.contains(&member.id.0));
            report.findings.extend(members.map(|(member, _)| drained(member)));
        }
        Err(why) => report.skip("drained members", why),
    }
}

pub(super) fn quorum_lost<'a>(urls: impl IntoIterator<Item = &'a String>) -> Finding {
    let advice = "start the voters that are down, and check their network; only if a majority is \
                  lost for good, stop all members and start the one with the highest term and \
                  index as `etcdd ... --force-new-cluster`, which loses the writes that it has not \
                  received";
    Finding::new(Check::QuorumLost, Severity::Critical, "the cluster has no quorum")
        .mend(advice, status_at(urls))
}

fn quorum(evidence: &Evidence, report: &mut Report) {
    let now = &evidence.now;
    let Quorum { voters, needed, available, may_fail, exists } = now.quorum;
    let count =
        format!("{available} of {voters} voters are available, and a quorum needs {needed}");
    let is_absent = |member: &&Member| {
        !member.is_learner && matches!(member.state, MemberState::Down | MemberState::Unstarted)
    };
    let absent = now.members.iter().filter(is_absent);
    match (exists, &evidence.read) {
        (false, Err(why)) => {
            let lines = [count, format!("a linearizable read fails: {why}")];
            let urls = now.members.iter().flat_map(|member| &member.client_urls);
            return report.findings.push(quorum_lost(urls).of(absent).because(lines));
        }
        (false, Ok(())) => {
            let why = "a linearizable read succeeds, but too few voters answer or have a leader";
            return report.skip("how many voters may fail", why);
        }
        (true, Err(why)) => report.skip("a linearizable read", why),
        (true, Ok(())) => {}
    }
    // A voter on another timeline looks available, but is no part of the quorum.
    if !evidence.timelines.is_empty() {
        return report.skip("how many voters may fail", "members are on different timelines");
    }
    let leader = now.members.iter().find(|member| member.is_leader);
    let leads = leader.map(|leader| format!("{} leads; ", leader.label())).unwrap_or_default();
    report.facts.push(format!("{leads}{count}: {may_fail} more may fail"));
    if may_fail == 0 {
        let summary = "the cluster stops if one more voter fails";
        // A single voter is a choice, and no failure.
        let severity = if voters == 1 { Severity::Info } else { Severity::Warning };
        let finding = Finding::new(Check::NoFaultTolerance, severity, summary);
        let finding = finding.of(absent).because([count]);
        report.findings.push(if available < voters {
            let advice = "stop no voter until the others are back or replaced";
            finding.mend(advice, HEALTH)
        } else if now.has_autopilot() {
            finding.mend(RESIZE, AUTOPILOT)
        } else {
            finding.mend("add and promote members until there are three voters", ADD)
        });
    }
}

fn even_voters(now: &Survey) -> Option<Finding> {
    let Quorum { voters, needed, .. } = now.quorum;
    let odd = voters.checked_sub(1).filter(|odd| odd % 2 == 1)?;
    let evidence = format!(
        "{voters} voters need {needed} for a quorum, and tolerate no more failures than {odd}"
    );
    let finding =
        Finding::new(Check::EvenVoters, Severity::Warning, "the number of voters is even");
    let finding = finding.because([evidence]);
    Some(match now.members.iter().find(|member| is_promotable(member)) {
        _ if now.has_autopilot() => finding.mend(RESIZE, AUTOPILOT),
        Some(learner) => finding.mend("promote a learner, or remove a voter", promote(learner)),
        None => finding.mend("add and promote a member, or remove a voter", ADD),
    })
}

/// etcdd shows the flag as `once` where a repetition has no effect.
fn force_flag(evidence: &Evidence) -> Option<Finding> {
    let is_set = |member: &&Member| {
        let value = evidence.setting(member, "force-new-cluster");
        value.is_some_and(|value| go::parse_bool(&value) == Ok(true))
    };
    let members = Vec::from_iter(evidence.now.members.iter().filter(is_set));
    let lines = members.iter().map(|member| {
        format!(
            "if {} has other voters and starts while they are down, it removes them, with any \
             writes that it lacks",
            member.label()
        )
    });
    let advice = "remove the flag from the member's configuration; this finding ends when the \
                  member has restarted without it";
    let finding =
        Finding::new(Check::ForceFlagSet, Severity::Warning, "--force-new-cluster is still set");
    let finding = finding.of(members.iter().copied()).because(lines);
    (!members.is_empty())
        .then(|| finding.mend(advice, restart(&evidence.now, "--force-new-cluster=false")))
}

fn down(evidence: &Evidence, member: &Member, why: &str, report: &mut Report) {
    let severity = if member.is_learner { Severity::Warning } else { Severity::Critical };
    let (now, id) = (&evidence.now, member.id.to_string());
    let connected = now.measured().find(|(_, metrics)| {
        metrics.labeled("etcd_network_active_peers", "Remote", &id).is_some_and(|is| is > 0.0)
    });
    // Behind a load balancer, a quorum answers the read although few members can be reached.
    if connected.is_some() && evidence.read.is_ok() && !now.quorum.exists {
        let why = format!("its peers reach it, but this machine does not: {why}");
        return report.skip(format!("the state of {}", member.label()), why);
    }
    let summary = format!("{} does not answer", member.label());
    let finding = Finding::new(Check::MemberDown, severity, summary)
        .of([member])
        .because([format!("{}: {why}", member.client_urls.join(","))]);
    if why.contains(STARTING) {
        let advice = "check its log for a cause, such as too little disk space; it serves when \
            that wait ends, and needs no restart";
        return report.findings.push(finding.mend(advice, status_at(&member.client_urls)));
    }
    let mut advice = "restart it, or add its address to --endpoints".to_owned();
    // A removal needs a quorum, and a member that its peers reach may be part of that quorum.
    if now.quorum.exists && connected.is_none() {
        // A removal by an operator would keep the machine from returning.
        advice += &match now.has_autopilot() {
            true => format!("; if it is lost for good, `{AUTOPILOT}` shows how it is replaced"),
            false => {
                format!("; only if it is lost for good, run `{}` and add another", remove(member))
            }
        };
    }
    let connected = connected.map(|(peer, _)| {
        format!(
            "{} still has a connection to it: it may hang, or be out of reach from here",
            peer.label()
        )
    });
    report.findings.push(finding.because(connected).mend(advice, status_at(&member.client_urls)));
}

/// A learner needs time to join. If its age is known, `learner-for-long` says when that is over.
fn unstarted(evidence: &Evidence, member: &Member) -> Finding {
    let may_wait = member.is_learner && learner_age_s(evidence, member).is_some();
    let severity = if may_wait { Severity::Info } else { Severity::Warning };
    let summary = format!("{} was added, but has never started", member.label());
    let vote = if member.is_learner { "it is a learner" } else { "it counts as a voter" };
    let advice = format!("start it; only if it is not wanted, run `{}`", remove(member));
    let command = match evidence.now.has_autopilot() {
        true => AUTOPILOT.to_owned(),
        false => restart(&evidence.now, "--initial-cluster-state=existing"),
    };
    Finding::new(Check::MemberUnstarted, severity, summary)
        .of([member])
        .because([format!("its peer URLs are {}, and {vote}", member.peer_urls.join(","))])
        .mend(advice, command)
}

fn drained(member: &Member) -> Finding {
    let advice = "restart it as planned, or let it serve again";
    Finding::new(Check::MemberDrained, Severity::Info, format!("{} is drained", member.label()))
        .of([member])
        .because(["it reports not ready, asks clients to reconnect, and does not lead".to_owned()])
        .mend(advice, format!("etcdctl member drain --undo {}", member.id))
}

fn out_of_service(member: &Member) -> Option<Finding> {
    let summary = format!("{} is out of service", member.label());
    let finding = Finding::new(Check::MemberOutOfService, Severity::Critical, summary).of([member]);
    let advice = "keep it running, because it votes; when all other voters are up, replace it as \
                  its status says";
    Some(finding.because([member.out_of_service()?.clone()]).mend(advice, "etcdctl migrate status"))
}

/// Both surveys must agree, because one direction of a link connects before the other.
fn one_way_links(evidence: &Evidence, member: &Member) -> Option<Finding> {
    let id = member.id.to_string();
    let fails = |peer: &Member| {
        let metric = |name: &str, label: &str| peer.metrics.as_ref()?.labeled(name, label, &id);
        cannot_dial(metric)
    };
    let peers = evidence.now.members.iter();
    let peers =
        peers.filter(|peer| fails(peer) && evidence.before.member(peer.id).is_some_and(fails));
    let urls = member.peer_urls.join(",");
    let lines: Vec<_> = peers.map(|peer| format!("{} cannot dial {urls}", peer.label())).collect();
    let summary = format!("{} has a one-way peer link", member.label());
    let finding = Finding::new(Check::OneWayLink, Severity::Warning, summary).of([member]);
    let advice = format!(
        "{ONE_WAY_REMEDY}; only if its peer URLs are not {urls}, run `etcdctl member update {id} \
         --peer-urls=URL`"
    );
    (!lines.is_empty()).then(|| finding.because(lines).mend(advice, "etcdctl member list -w table"))
}

/// Both surveys must agree, because a member has no leader during each election.
fn isolated(evidence: &Evidence, member: &Member) -> Option<Finding> {
    let is_isolated = |survey: &Survey| {
        let status = survey.member(member.id).and_then(|member| member.status.as_ref());
        survey.quorum.exists && status.is_some_and(|status| status.leader.is_none())
    };
    (is_isolated(&evidence.before) && is_isolated(&evidence.now)).then(|| {
        let summary = format!("{} is cut off from the leader", member.label());
        let has_journal = evidence.now.has_journal;
        let correction = match has_journal {
            true => "etcdd ... --initial-advertise-peer-urls=URL".to_owned(),
            false => format!("etcdctl member update {} --peer-urls=URL", member.id),
        };
        let advice = format!(
            "check the network and the certificates between the members; only if its peer URLs \
             are not {}, run `{correction}`",
            member.peer_urls.join(",")
        );
        let is_needed = !member.is_learner && !has_journal;
        let severity = if is_needed { Severity::Critical } else { Severity::Warning };
        let command = status_at(&member.client_urls);
        Finding::new(Check::MemberIsolated, severity, summary)
            .of([member])
            .because(["it has no leader in both samples, and other members have one".to_owned()])
            .mend(advice, command)
    })
}

/// Under load, statuses of the same moment differ by many entries. So the member's later status is
/// compared with what was committed at the earlier one.
fn behind(evidence: &Evidence, member: &Member, thresholds: &Thresholds) -> Option<Finding> {
    let committed = evidence.before.up().map(|(_, status)| status.index).max()?;
    let applied = member.status.as_ref()?.applied;
    let lag = committed.checked_sub(applied).filter(|lag| *lag >= thresholds.lag_entries.max(1))?;
    let summary = format!("{} is at least {lag} entries behind", member.label());
    let elapsed = span(evidence.elapsed_s());
    let line =
        format!("it has applied index {applied}; {committed} was committed {elapsed} earlier");
    let advice = "wait if it catches up; otherwise check its disk and its network, or replace it";
    // A learner without clients exists to catch up.
    let severity = if member.serves() { Severity::Warning } else { Severity::Info };
    let finding = Finding::new(Check::MemberBehind, severity, summary).of([member]);
    Some(finding.because([line]).mend(advice, "etcdctl endpoint status --cluster -w table"))
}

fn learner_age_s(evidence: &Evidence, member: &Member) -> Option<f64> {
    let id = member.id.to_string();
    let ages = evidence.now.measured();
    let ages =
        ages.filter_map(|(_, metrics)| metrics.labeled("etcdd_learner_seconds", "member", &id));
    // A voter never becomes a learner, so a learner has been one since its start.
    ages.chain(evidence.uptime_s(member)).reduce(f64::max)
}

fn learner(evidence: &Evidence, member: &Member, thresholds: &Thresholds, report: &mut Report) {
    let label = member.label();
    let Some(age_s) = learner_age_s(evidence, member) else {
        return report.skip(format!("the age of the learner {label}"), "no member shows it");
    };
    if age_s >= thresholds.learner_age.as_secs_f64() {
        let summary = format!("{label} has been a learner for at least {}", span(age_s));
        let lag = member.lag.map_or("it does not answer".to_owned(), |lag| {
            format!("its applied index is {lag} behind the committed one")
        });
        let command = if is_promotable(member) { promote(member) } else { HEALTH.to_owned() };
        let finding = Finding::new(Check::LearnerForLong, Severity::Warning, summary).of([member]);
        let advice = format!(
            "promote it when it runs, because a learner does not count for the quorum; if it is \
             not wanted, run `{}`",
            remove(member)
        );
        report.findings.push(finding.because([lag]).mend(advice, command));
    }
}

fn is_promotable(member: &Member) -> bool {
    let is_candidate = member.is_learner && !member.is_replica;
    is_candidate && member.status.is_some() && member.out_of_service().is_none()
}

fn promote(member: &Member) -> String {
    format!("etcdctl member promote {}", member.id)
}

fn remove(member: &Member) -> String {
    format!("etcdctl member remove {}", member.id)
}
