//! Tests for the doctor's rules. Each test modifies the evidence of a healthy cluster, and checks
//! the resulting findings.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use super::format::{format_seconds, shell_quote};
use super::{build_report, report_without_members};
use crate::QueryError;
use crate::doctor::cluster_sample::{
    Alarm, ClusterSample, Implementation, MemberId, MemberState, MemberStatus, SampledMember,
};
use crate::doctor::evidence::{CertificateSource, Evidence, KvHash, PrefixSize, parse_flags};
use crate::doctor::metrics::ScrapedMetrics;
use crate::doctor::options::{BackupTargetInfo, DoctorOptions, Thresholds};
use crate::doctor::report::{Check, DoctorReport, Severity};

const DAY_MS: i64 = 86_400_000;
const NOW_MS: i64 = 1_000 * DAY_MS;
const NONE: [&str; 0] = [];

fn member(id: u64) -> SampledMember {
    let status = MemberStatus {
        version: "3.7.1".to_owned(),
        leader: Some(MemberId(1)),
        index: 5_000,
        applied: 5_000,
        revision: 4_000,
        used_bytes: 1_000_000,
        quota_bytes: Some(2_000_000_000),
        ..MemberStatus::default()
    };
    SampledMember {
        id: MemberId(id),
        name: format!("m{id}"),
        peer_urls: vec![format!("https://m{id}:2380")],
        client_urls: vec![format!("https://m{id}:2379")],
        state: MemberState::Up,
        program: Some(Implementation::Etcdd),
        status: Some(status),
        metrics: Some(ScrapedMetrics::parse("etcdd_disk_free_bytes{directory=\"data\"} 9e9")),
        clock_offset_ms: Some(-500..=500),
        ..SampledMember::default()
    }
}

/// Builds evidence for three voters, modified by `change`. Both samples are identical.
fn cluster(change: impl FnOnce(&mut Vec<SampledMember>)) -> Evidence {
    let mut members: Vec<SampledMember> = (1..=3).map(member).collect();
    change(&mut members);
    let at = |time_ms| {
        ClusterSample { time_ms, ..ClusterSample::default() }.with_members(members.clone())
    };
    let hash = KvHash { compacted: 0, revision: 4_000, hash: 7 };
    Evidence {
        first_sample: at(NOW_MS - 2_000),
        latest: at(NOW_MS),
        linearizable_read: Ok(()),
        hashes: (1..=3).map(|id| (MemberId(id), Ok(hash))).collect(),
        flags: BTreeMap::new(),
        auth_enabled: Ok(true),
        joinable_etcd_version: Ok(None),
        pending_features: Ok(Vec::new()),
        drained: Ok(Vec::new()),
        quotas: Ok(Vec::new()),
        backup_problems: Vec::new(),
        prefixes: Ok(Vec::new()),
        live_bytes: None,
        timeline: Ok(Default::default()),
        timelines: Default::default(),
        client_rates: Ok(Vec::new()),
        certificates: Vec::new(),
    }
}

fn healthy() -> Evidence {
    cluster(|_| {})
}

/// Builds evidence for a cluster whose second member has the given metrics.
fn with_metrics(metrics_text: &str) -> Evidence {
    cluster(|members| members[1].metrics = Some(ScrapedMetrics::parse(metrics_text)))
}

fn status(member: &mut SampledMember) -> &mut MemberStatus {
    member.status.as_mut().unwrap()
}

fn stop(member: &mut SampledMember, state: MemberState) {
    member.state = state;
    member.status = None;
    member.metrics = None;
    member.clock_offset_ms = None;
}

fn evaluate(evidence: Evidence) -> DoctorReport {
    build_report(evidence, &DoctorOptions::default())
}

/// Returns the ID and the affected members of each finding. Also asserts that every finding has
/// evidence and a non-destructive command.
fn findings_of(evidence: Evidence) -> Vec<String> {
    let findings = evaluate(evidence).findings.into_iter();
    let lines = findings.map(|one| {
        assert!(!one.evidence.is_empty() && !one.command.is_empty(), "{one:?}");
        let is_destructive =
            ["remove", "compaction "].iter().any(|word| one.command.contains(word));
        assert!(!is_destructive, "{one:?}");
        format!("{} {}", one.id, one.members.join(",")).trim().to_owned()
    });
    lines.collect()
}

/// Renders a histogram with `fast` samples up to 64 ms, and `slow` samples above 128 ms.
fn histogram(name: &str, fast: u64, slow: u64) -> String {
    let all = fast + slow;
    format!(
        "{name}_bucket{{To=\"3\",le=\"0.064\"}} {fast}\n{name}_bucket{{To=\"3\",le=\"0.128\"}} \
         {fast}\n{name}_bucket{{To=\"3\",le=\"0.512\"}} {all}\n{name}_count{{To=\"3\"}} {all}\n"
    )
}

#[test]
fn releases_with_the_same_etcd_version_are_distinguished() {
    let upgrading = |third: Option<Implementation>| {
        cluster(|members| {
            members[0].release = Some("0.2.0+abc".to_owned());
            members[1].release = Some("0.2.0+abc".to_owned());
            members[2].program = third;
            members[2].release = third.map(|_| "0.1.5+def".to_owned());
        })
    };
    let facts = evaluate(upgrading(Some(Implementation::Etcdd))).facts;
    for fact in ["etcdd 0.2.0+abc runs on m1, m2", "etcdd 0.1.5+def runs on m3"] {
        assert!(facts.iter().any(|line| line == fact), "{facts:?}");
    }
    assert_eq!(findings_of(upgrading(Some(Implementation::Etcdd))), ["versions-differ m3"]);
    assert_eq!(findings_of(upgrading(None)), NONE);
}

#[test]
fn a_healthy_cluster_has_facts_and_no_finding() {
    let report = evaluate(healthy());
    assert!(report.findings.is_empty() && report.unchecked.is_empty(), "{report:?}");
    assert!(
        report.facts[0].starts_with("m1 leads") && report.facts[0].ends_with("1 more may fail")
    );
}

#[test]
fn losing_voters_removes_fault_tolerance_and_then_the_quorum() {
    let one = cluster(|members| stop(&mut members[2], MemberState::Down));
    assert_eq!(findings_of(one), ["member-down m3", "no-fault-tolerance m3"]);
    let two = || cluster(|all| all[1..].iter_mut().for_each(|one| stop(one, MemberState::Down)));
    let lost = Evidence { linearizable_read: Err(QueryError::other("timeout")), ..two() };
    assert_eq!(findings_of(lost), ["quorum-lost m2,m3", "member-down m2", "member-down m3"]);
    // The read succeeded, so the members are only unreachable from this client.
    assert_eq!(findings_of(two()), ["member-down m2", "member-down m3"]);
}

#[test]
fn removal_is_not_advised_for_a_member_that_its_peers_reach() {
    let unreachable_from = |first: usize| {
        cluster(|all| {
            let metrics_text =
                [2, 3].map(|id| format!("etcd_network_active_peers{{Remote=\"{id}\"}} 1\n"));
            all[0].metrics = Some(ScrapedMetrics::parse(&metrics_text.concat()));
            all[first..].iter_mut().for_each(|one| stop(one, MemberState::Down));
        })
    };
    assert!(!evaluate(unreachable_from(2)).findings[0].advice.contains("member remove"));
    assert_eq!(findings_of(unreachable_from(1)), NONE);
}

#[test]
fn a_single_local_member_and_a_new_learner_need_no_action() {
    let single = cluster(|members| {
        members.truncate(1);
        members[0].peer_urls = vec!["http://localhost:2380".to_owned()];
    });
    let joining = |change: fn(&mut SampledMember)| {
        cluster(|members| {
            members[0].metrics =
                Some(ScrapedMetrics::parse("etcdd_learner_seconds{member=\"4\"} 9"));
            members.push(SampledMember { is_learner: true, ..member(4) });
            change(&mut members[3]);
        })
    };
    let unstarted = joining(|learner| stop(learner, MemberState::Unstarted));
    for evidence in [single, unstarted, joining(|learner| status(learner).applied = 1)] {
        let report = evaluate(evidence);
        assert!(!report.findings.is_empty() && !report.needs_action(), "{report:?}");
    }
}

#[test]
fn a_forecast_needs_action_only_after_a_long_interval() {
    let grown_in = |ms: i64| {
        let before = ClusterSample { time_ms: NOW_MS - ms, ..healthy().first_sample };
        let grown = cluster(|members| status(&mut members[0]).used_bytes = 200_000_000);
        evaluate(Evidence { first_sample: before, ..grown })
    };
    assert!(!grown_in(2_000).needs_action());
    let finding = grown_in(600_000).findings.remove(0);
    assert_eq!(finding.command, "etcdd ... --quota-backend-bytes=4000000000");
    assert!(finding.advice.contains("compaction --physical 3600 ; etcdctl defrag --cluster"));
    assert!(grown_in(600_000).needs_action());
}

#[test]
fn missing_evidence_is_reported_as_unchecked() {
    let evidence = Evidence {
        auth_enabled: Err(QueryError::other("denied")),
        joinable_etcd_version: Err(QueryError::other("denied")),
        prefixes: Err(QueryError::other("denied")),
        client_rates: Err(QueryError::other("denied")),
        hashes: vec![(MemberId(1), Err(QueryError::other("denied")))],
        ..cluster(|members| stop(&mut members[2], MemberState::Unknown))
    };
    let report = evaluate(evidence);
    assert_eq!((report.findings.len(), report.unchecked.len()), (0, 6));
}

#[test]
fn an_unstarted_voter_counts_against_the_quorum() {
    let evidence = cluster(|members| {
        members.push(member(4));
        stop(&mut members[3], MemberState::Unstarted);
    });
    assert_eq!(
        findings_of(evidence),
        ["member-unstarted m4", "no-fault-tolerance m4", "even-voters"]
    );
}

#[test]
fn a_member_is_behind_or_isolated_only_if_both_samples_show_it() {
    let behind = || cluster(|members| status(&mut members[1]).applied = 4_000);
    assert_eq!(findings_of(behind()), ["member-behind m2"]);
    assert_eq!(findings_of(Evidence { latest: healthy().latest, ..behind() }), NONE);
    let isolated = || cluster(|members| status(&mut members[1]).leader = None);
    assert_eq!(findings_of(isolated()), ["member-isolated m2", "no-fault-tolerance"]);
    assert_eq!(findings_of(Evidence { latest: healthy().latest, ..isolated() }), NONE);
}

#[test]
fn learner_age_comes_from_the_etcdd_metric_or_from_uptime() {
    let with_learner = |metrics_text: &str| {
        let metrics = Some(ScrapedMetrics::parse(metrics_text));
        findings_of(cluster(|members| {
            members.push(SampledMember { is_learner: true, metrics, ..member(4) })
        }))
    };
    assert_eq!(with_learner("etcdd_learner_seconds{member=\"4\"} 60"), NONE);
    assert_eq!(with_learner("etcdd_learner_seconds{member=\"4\"} 3600"), ["learner-for-long m4"]);
    assert_eq!(with_learner("process_start_time_seconds 1"), ["learner-for-long m4"]);
}

#[test]
fn read_replicas_may_stay_learners_and_do_not_count_in_hash_majorities() {
    let with_replicas = || {
        let metrics_text = "process_start_time_seconds 1\n\
                    etcdd_setting{name=\"learner-serves\",value=\"true\"} 1";
        let metrics = Some(ScrapedMetrics::parse(metrics_text));
        let replica =
            |id| SampledMember { is_learner: true, metrics: metrics.clone(), ..member(id) };
        cluster(|members| members.extend([4, 5].map(replica)))
    };
    assert_eq!(findings_of(with_replicas()), NONE);
    let mut evidence = with_replicas();
    let wrong = KvHash { compacted: 0, revision: 4_000, hash: 8 };
    evidence.hashes.pop();
    evidence.hashes.extend([3, 4, 5].map(|id| (MemberId(id), Ok(wrong))));
    assert_eq!(findings_of(evidence), ["hashes-differ m3,m4,m5"]);
}

/// Builds evidence for `size` members that use a journal, modified by `change`. Their fsync
/// latencies would count as slow in a Raft cluster.
fn journal_cluster(size: u64, change: impl FnOnce(&mut Vec<SampledMember>)) -> Evidence {
    let syncs = histogram("etcd_disk_wal_fsync_duration_seconds", 0, 10);
    let metrics_text = format!("{syncs}etcdd_journal_healthy 1\netcdd_disk_free_bytes 9e9");
    let metrics = Some(ScrapedMetrics::parse(&metrics_text));
    cluster(|members| {
        *members =
            (1..=size).map(|id| SampledMember { metrics: metrics.clone(), ..member(id) }).collect();
        change(members);
    })
}

fn journal_fault_metrics(kind: &str) -> ScrapedMetrics {
    ScrapedMetrics::parse(&format!(
        "etcdd_journal_healthy 0\netcdd_journal_fault{{kind=\"{kind}\"}} 1"
    ))
}

#[test]
fn journal_clusters_skip_the_quorum_and_fsync_checks() {
    for size in 1..=4 {
        let report = evaluate(journal_cluster(size, |_| {}));
        assert!(report.findings.is_empty() && report.unchecked.is_empty(), "{report:?}");
        assert!(report.facts[0].starts_with("m1 leads; a journal"), "{report:?}");
    }
    let alone = |all: &mut Vec<SampledMember>| {
        stop(&mut all[1], MemberState::Down);
        stop(&mut all[2], MemberState::Unstarted);
    };
    assert_eq!(findings_of(journal_cluster(3, alone)), ["member-down m2"]);
    assert_eq!(evaluate(journal_cluster(3, alone)).findings[0].severity, Severity::Warning);
}

#[test]
fn a_journal_fault_is_critical_if_writes_fail() {
    let leaderless = |metrics_text: ScrapedMetrics| {
        let evidence = journal_cluster(2, |members| {
            members.iter_mut().for_each(|member| status(member).leader = None);
            members[1].metrics = Some(metrics_text);
            status(&mut members[1]).errors = vec!["the journal fails: why".to_owned()];
        });
        Evidence { linearizable_read: Err(QueryError::other("timeout")), ..evidence }
    };
    for (kind, suffix) in [("unreachable", "reached"), ("full", "full"), ("read_only", "read-only")]
    {
        assert_eq!(findings_of(leaderless(journal_fault_metrics(kind))), ["journal-fault m2"]);
        let finding = evaluate(leaderless(journal_fault_metrics(kind))).findings.remove(0);
        assert!(finding.summary.ends_with(suffix) && finding.severity == Severity::Critical);
        assert_eq!(finding.evidence, ["m2: the journal fails: why"]);
    }
    assert_eq!(findings_of(leaderless(ScrapedMetrics::default())), ["no-leader"]);
    let severity = |at: usize| {
        evaluate(journal_cluster(2, |all| all[at].metrics = Some(journal_fault_metrics("full"))))
            .findings[0]
            .severity
    };
    assert_eq!([0, 1].map(severity), [Severity::Critical, Severity::Warning]);
}

#[test]
fn without_a_login_metrics_distinguish_journal_faults_from_quorum_loss() {
    let id = |metrics_text| {
        report_without_members(&[("m1:2379".to_owned(), metrics_text)], "timeout").findings[0].id
    };
    let pages = [
        ScrapedMetrics::default(),
        ScrapedMetrics::parse("etcdd_journal_healthy 1"),
        journal_fault_metrics("full"),
    ];
    assert_eq!(pages.map(id), [Check::QuorumLost, Check::NoLeader, Check::JournalFault]);
}

#[test]
fn members_with_the_same_name_are_labeled_with_their_ids() {
    let evidence = journal_cluster(3, |members| {
        members[2].name = "m2".to_owned();
        stop(&mut members[2], MemberState::Down);
    });
    assert_eq!(findings_of(evidence), ["member-down m2/3"]);
}

#[test]
fn leader_changes_are_counted_per_hour() {
    assert_eq!(findings_of(with_metrics("etcdd_recent_leader_changes 3")), NONE);
    assert_eq!(findings_of(with_metrics("etcdd_recent_leader_changes 4")), ["leader-changes m2"]);
    let etcd = |start_s: i64| {
        let changes = "etcd_server_leader_changes_seen_total 5";
        findings_of(with_metrics(&format!("{changes}\nprocess_start_time_seconds {start_s}")))
    };
    assert_eq!(etcd(NOW_MS / 1_000 - 60), ["leader-changes m2"]);
    assert_eq!(etcd(1), NONE);
}

#[test]
fn syncs_and_round_trips_are_compared_with_the_heartbeat() {
    let syncs = |fast, slow| histogram("etcd_disk_wal_fsync_duration_seconds", fast, slow);
    assert_eq!(findings_of(with_metrics(&syncs(100, 10))), ["slow-syncs m2"]);
    assert_eq!(findings_of(with_metrics(&syncs(0, 9))), NONE);
    assert_eq!(findings_of(with_metrics(&syncs(100_000, 10))), NONE);
    let before = with_metrics(&syncs(100_000, 0)).first_sample;
    assert_eq!(
        findings_of(Evidence { first_sample: before, ..with_metrics(&syncs(100_000, 10)) }),
        ["slow-syncs m2"]
    );
    let trips = |fast, slow| histogram("etcd_network_peer_round_trip_time_seconds", fast, slow);
    assert_eq!(findings_of(with_metrics(&trips(1, 3))), ["slow-round-trips m2,m3"]);
    assert_eq!(findings_of(with_metrics(&trips(9, 3))), NONE);
    assert_eq!(findings_of(with_metrics(&trips(0, 2))), NONE);
    let to_a_lost_peer = cluster(|members| {
        members[1].metrics = Some(ScrapedMetrics::parse(&trips(1, 3)));
        stop(&mut members[2], MemberState::Down);
    });
    assert_eq!(findings_of(to_a_lost_peer), ["member-down m3", "no-fault-tolerance m3"]);
    let timer = "etcdd_setting{name=\"heartbeat-interval\",value=\"500\"} 1";
    assert_eq!(findings_of(with_metrics(&format!("{}{}{timer}", syncs(0, 10), trips(0, 3)))), NONE);
}

#[test]
fn clock_skew_is_reported_only_beyond_the_measurement_error() {
    assert_eq!(
        findings_of(cluster(|members| members[0].clock_offset_ms = Some(1_400..=2_400))),
        NONE
    );
    let ahead = cluster(|members| members[2].clock_offset_ms = Some(1_600..=2_600));
    assert_eq!(findings_of(ahead), ["clock-skew m3,m1"]);
}

#[test]
fn the_minority_is_named_if_versions_settings_or_hashes_differ() {
    let old = cluster(|members| status(&mut members[0]).version = "3.6.4".to_owned());
    assert_eq!(findings_of(old), ["versions-differ m1"]);
    let with_retention = |values: [&str; 3]| {
        let flags =
            values.map(|value| parse_flags(&["etcd", "--auto-compaction-retention", value]));
        findings_of(Evidence { flags: (1..=3).map(MemberId).zip(flags).collect(), ..healthy() })
    };
    assert_eq!(with_retention(["1", "60m", "1h0m0s"]), NONE);
    assert_eq!(with_retention(["1", "2", "1h"]), ["settings-differ m2"]);
    let with_hash = |compacted| {
        let mut evidence = healthy();
        evidence.hashes[2].1 = Ok(KvHash { compacted, revision: 4_000, hash: 8 });
        evidence
    };
    assert_eq!(findings_of(with_hash(0)), ["hashes-differ m3"]);
    assert_eq!(evaluate(with_hash(0)).findings[0].command, "etcdctl member repair 3");
    assert_eq!(findings_of(with_hash(9)), NONE);
}

#[test]
fn an_alarm_that_all_members_report_is_one_finding() {
    let alarm = |id, kind: &str| Alarm { member: MemberId(id), kind: kind.to_owned() };
    let alarms = vec![alarm(1, "NOSPACE"), alarm(2, "CORRUPT")];
    let evidence =
        cluster(|all| all.iter_mut().for_each(|one| status(one).alarms = alarms.clone()));
    assert_eq!(findings_of(evidence), ["alarm-corrupt m2", "alarm-nospace m1"]);
}

#[test]
fn low_or_quickly_shrinking_space_is_reported() {
    let with_usage = |bytes| cluster(|members| status(&mut members[0]).used_bytes = bytes);
    assert_eq!(findings_of(with_usage(1_600_000_000)), ["quota-filling m1"]);
    assert_eq!(findings_of(with_metrics("etcdd_disk_free_bytes 9e8")), ["disk-filling m2"]);
    let grown =
        |bytes| findings_of(Evidence { first_sample: healthy().first_sample, ..with_usage(bytes) });
    assert_eq!(grown(1_100_000), NONE);
    assert_eq!(grown(2_000_000), ["quota-filling m1"]);
    assert_eq!(grown(9_000_000), ["quota-filling m1", "disk-filling m1"]);
}

#[test]
fn a_long_history_is_accepted_if_a_member_or_a_client_compacts() {
    let history = |rest: &str| {
        findings_of(cluster(|members| {
            let metrics_text = format!("etcd_debugging_mvcc_compact_revision {rest}");
            members[0].metrics = Some(ScrapedMetrics::parse(&metrics_text));
            status(&mut members[0]).revision = 500_000;
        }))
    };
    assert_eq!(history("-1"), ["history-uncompacted"]);
    assert_eq!(history("300000"), NONE);
    assert_eq!(
        history("0\netcdd_setting{name=\"auto-compaction-retention\",value=\"1h\"} 1"),
        NONE
    );
}

#[test]
fn large_prefixes_and_busy_clients_need_no_action() {
    let size = PrefixSize { prefix: "/a/".to_owned(), keys: 9, bytes: 1 << 30, is_estimated: true };
    let clients = |rate: f64| Ok(vec![("app".to_owned(), rate), (String::new(), 900.0)]);
    let report =
        evaluate(Evidence { prefixes: Ok(vec![size]), client_rates: clients(1e3), ..healthy() });
    let ids: Vec<Check> = report.findings.iter().map(|finding| finding.id).collect();
    assert_eq!(ids, [Check::LargePrefix, Check::DominantClient]);
    assert!(!report.needs_action());
    assert_eq!(findings_of(Evidence { client_rates: clients(950.0), ..healthy() }), NONE);
}

#[test]
fn a_certificate_is_critical_when_it_has_expired() {
    let severity = |days: i64| {
        let expiries =
            Ok(vec![("ca".to_owned(), 2 * NOW_MS), (String::new(), NOW_MS + days * DAY_MS)]);
        let place = "https://m1:2379".to_owned();
        let certificates = vec![CertificateSource {
            is_ca_file: false,
            location: place,
            member: Some(MemberId(1)),
            expiries,
        }];
        evaluate(Evidence { certificates, ..healthy() }).findings.first().map(|one| one.severity)
    };
    assert_eq!(
        [31, 29, -1].map(severity),
        [None, Some(Severity::Warning), Some(Severity::Critical)]
    );
}

#[test]
fn disabled_auth_plaintext_peers_and_mixed_clusters_are_reported() {
    let open = || Evidence { auth_enabled: Ok(false), ..healthy() };
    assert!(evaluate(open()).needs_action());
    let flags = (1..=3).map(|id| (MemberId(id), parse_flags(&["--client-cert-auth", "--name=m"])));
    let report = evaluate(Evidence { flags: flags.collect(), ..open() });
    assert!(report.findings[0].id == Check::AuthDisabled && !report.needs_action());
    let plain = cluster(|members| members[1].peer_urls = vec!["http://m2:2380".to_owned()]);
    assert_eq!(findings_of(plain), ["peers-without-tls m2"]);
    let migrating = Evidence { joinable_etcd_version: Ok(Some("3.6".to_owned())), ..healthy() };
    assert_eq!(findings_of(migrating), ["migration-unfinished"]);
}

#[test]
fn a_backup_must_exist_and_be_recent() {
    let check = |newest| {
        let backups = Some(BackupTargetInfo::new("/backups".to_owned(), newest));
        let options = DoctorOptions { backups, ..DoctorOptions::default() };
        build_report(healthy(), &options).findings.first().map(|finding| finding.id)
    };
    let on_day = |day: u64| Ok(SystemTime::UNIX_EPOCH + Duration::from_hours(24 * day));
    assert_eq!(check(on_day(999)), None);
    assert_eq!(check(on_day(998)), Some(Check::BackupOld));
    assert_eq!(check(Err(QueryError::other("it is empty"))), Some(Check::BackupMissing));
}

#[test]
fn rejected_requests_need_action_only_while_ongoing() {
    let refusing =
        |count: u32| with_metrics(&format!("etcdd_memory_refusals_total{{purpose=\"a\"}} {count}"));
    assert_eq!(findings_of(refusing(0)), NONE);
    assert_eq!(findings_of(refusing(1)), ["requests-refused m2"]);
    assert!(!evaluate(refusing(1)).needs_action());
    assert!(
        evaluate(Evidence { first_sample: refusing(1).first_sample, ..refusing(2) }).needs_action()
    );
}

#[test]
fn out_of_service_members_unfinished_upgrades_and_slow_journals_are_reported() {
    let notice = vec![format!("{}: why", proto::OUT_OF_SERVICE)];
    let evidence = cluster(|members| status(&mut members[1]).errors = notice);
    assert_eq!(findings_of(evidence), ["member-out-of-service m2"]);
    let upgrading = Evidence { pending_features: Ok(vec!["quotas".to_owned()]), ..healthy() };
    assert_eq!(findings_of(upgrading), ["upgrade-unfinished"]);
    let with_leader_metrics = |metrics_text: &str| {
        let metrics_text = format!("etcdd_journal_healthy 1\n{metrics_text}");
        journal_cluster(1, |members| {
            members[0].metrics = Some(ScrapedMetrics::parse(&metrics_text))
        })
    };
    assert_eq!(
        findings_of(with_leader_metrics("etcdd_journal_held_transactions 9000")),
        ["journal-slow m1"]
    );
    let name = "etcdd_journal_append_duration_seconds";
    let appended =
        |count, sum| with_leader_metrics(&format!("{}{name}_sum {sum}", histogram(name, count, 0)));
    assert_eq!(
        findings_of(Evidence { first_sample: appended(1, 0).first_sample, ..appended(3, 4) }),
        ["journal-slow m1"]
    );
    assert_eq!(
        findings_of(Evidence { first_sample: appended(1, 0).first_sample, ..appended(99, 4) }),
        NONE
    );
}

#[test]
fn thresholds_are_set_by_name() {
    let mut thresholds = Thresholds::default();
    thresholds.set("disk-free", "2GB").unwrap();
    assert_eq!(thresholds.disk_free_bytes, 2_000_000_000);
    assert!(thresholds.set("horizon", "5").is_err() && thresholds.set("other", "5").is_err());
}

#[test]
fn times_are_rounded_and_keys_are_quoted_for_a_shell() {
    assert_eq!([1.0, 119.0, 7_200.0].map(format_seconds), ["1 second", "119 seconds", "2 hours"]);
    assert_eq!(["/a/", "a'; b\\n"].map(shell_quote), ["/a/", "$'a\\'; b\\n'"]);
}

#[test]
fn disarming_nospace_alone_is_advised_only_with_enough_free_quota() {
    let command = |used_bytes| {
        let mut evidence = cluster(|members| {
            stop(&mut members[2], MemberState::Down);
            for member in &mut members[..2] {
                status(member).used_bytes = used_bytes;
                status(member).alarms.push(Alarm { member: MemberId(1), kind: "NOSPACE".into() });
            }
        });
        evidence.live_bytes = Some(1_000);
        let findings = evaluate(evidence).findings;
        findings.into_iter().find(|it| it.id == Check::AlarmNospace).unwrap().command
    };
    assert!(command(2_000_000_000).starts_with("etcdctl compaction --physical 4000 ; etcdctl"));
    assert_eq!(command(1_000), "etcdctl alarm disarm");
}

#[test]
fn force_new_cluster_is_reported_unless_it_applies_only_once() {
    let with = |value: &str| {
        with_metrics(&format!("etcdd_setting{{name=\"force-new-cluster\",value=\"{value}\"}} 1"))
    };
    assert_eq!(findings_of(with("true")), ["force-flag-set m2"]);
    assert_eq!(findings_of(with("once")), NONE);
}

#[test]
fn during_a_split_brain_no_other_finding_advises_a_change() {
    let mut evidence = cluster(|members| stop(&mut members[1], MemberState::Down));
    evidence.hashes[2].1 = Ok(KvHash { compacted: 0, revision: 4_000, hash: 8 });
    evidence.timelines.insert(MemberId(1), Err(QueryError::other("denied")));
    let findings = evaluate(evidence).findings;
    assert_eq!(findings[0].id, Check::SplitBrain);
    assert!(findings.iter().any(|it| it.id == Check::HashesDiffer), "{findings:?}");
    assert!(findings[1..].iter().all(|it| it.command == "etcdctl doctor"), "{findings:?}");
}
