use std::time::Duration;

use super::{FailoverCell, dots, json, plot};
use crate::failover::fault::Fault;
use crate::failover::history::{ClientImpact, LatencyPoint};
use crate::failover::round::RoundResult;
use crate::report::Report;
use crate::runner::Runner;

/// Builds a cell for the server under test, with one round for each pause.
fn cell(fault: Fault, pauses_ms: &[u64]) -> FailoverCell {
    let round = |&ms: &u64| {
        let pause = Duration::from_millis(ms);
        let before = LatencyPoint { ended: -0.2, ms: 1.0, has_failed: false };
        let after = LatencyPoint { ended: pause.as_secs_f64(), ms: ms as f64, has_failed: false };
        RoundResult {
            survivors: ClientImpact { pause, ..ClientImpact::default() },
            new_leader: Some(pause),
            latencies: vec![before, after],
            ..RoundResult::default()
        }
    };
    let rounds = pauses_ms.iter().map(round).collect();
    let failures = Vec::new();
    FailoverCell { server: 1, is_candidate: true, members: 3, fault, overlap: 1, rounds, failures }
}

fn report(cells: &[FailoverCell]) -> Report {
    let mut runner = Runner::new(Report::new(vec!["etcd".into(), "etcdd".into()], "here"));
    for cell in cells {
        runner.server = cell.server;
        cell.report(&mut runner);
    }
    runner.report
}

fn cells_of_both_servers() -> Vec<FailoverCell> {
    let mut reference = FailoverCell {
        server: 0,
        is_candidate: false,
        overlap: 3,
        ..cell(Fault::Kill, &[7_000, 7_000])
    };
    for round in &mut reference.rounds {
        round.survivors.errors.insert("timed out".to_owned(), 2);
        round.victim.errors.insert("lost".to_owned(), 1);
        round.latencies[1].has_failed = true;
    }
    vec![reference, cell(Fault::Kill, &[40, 300, 60])]
}

#[test]
fn a_target_limits_the_median_and_the_longest_pause() {
    let meets = |fault, pauses: &[u64]| cell(fault, pauses).meets_target();
    assert_eq!(meets(Fault::Kill, &[100, 140, 340]), Some(true));
    assert_eq!(meets(Fault::Kill, &[100, 160, 340]), Some(false));
    assert_eq!(meets(Fault::Kill, &[100, 140, 360]), Some(false));
    assert_eq!(meets(Fault::Cut, &[1_200, 1_400, 3_000]), Some(true));
    assert_eq!(meets(Fault::Stall, &[600, 700, 2_100]), Some(false));
    assert_eq!(meets(Fault::Term, &[]), Some(false));
    assert_eq!(meets(Fault::FollowerStall, &[5]), None);
}

#[test]
fn only_errors_at_surviving_members_miss_a_target() {
    let mut cell = cell(Fault::Kill, &[50]);
    cell.rounds[0].victim.errors.insert("lost".to_owned(), 1);
    assert_eq!(cell.meets_target(), Some(true));
    cell.rounds[0].survivors.errors.insert("timed out".to_owned(), 1);
    assert_eq!(cell.meets_target(), Some(false));
}

#[test]
fn wrong_versions_and_failed_rounds_are_reported() {
    assert!(report(&cells_of_both_servers()).failures.is_empty());
    let mut cells = [(); 3].map(|()| cell(Fault::Kill, &[50]));
    cells[0].rounds[0].violations.push("wrong version".to_owned());
    cells[1].rounds[0].is_unrecovered = true;
    cells[2].failures.push("no start".to_owned());
    for (cell, text) in cells.into_iter().zip(["wrong version", "no recovery", "no start"]) {
        let report = report(&[cell]);
        assert!(!report.meets_targets());
        assert!(report.failures[0].starts_with(&format!("kill, etcdd: {text}")), "{report:?}");
    }
}

#[test]
fn tables_and_json_contain_pauses_errors_and_targets() {
    let markdown = report(&cells_of_both_servers()).markdown();
    for expected in [
        "| kill | pause, s | 7 | 0.0600 (0.0400–0.3000) = 116.67× | ≤ 0.15 | yes |\n",
        "| kill | longest pause, s | 7 | 0.3000 = 23.33× | ≤ 0.35 | yes |\n",
        "| kill | new leader, s | 7 | 0.0600 ",
        "| kill | errors | 4 | 0 | ≤ 0 | yes |\n",
        "| kill | rounds | 2 | 3 |",
        "| kill | rounds at once | 3 | 1 |",
        "| kill | successes at the hit member | 0 | 0 |",
        "kill, etcd: 4 × timed out\n",
        "kill, etcd: at the hit member, 2 × lost\n",
    ] {
        assert!(markdown.contains(expected), "{expected} is not in {markdown}");
    }
    let json = json(&report(&[]), &cells_of_both_servers());
    assert_eq!(json["cells"][0]["rounds"][1]["survivors"]["errors"]["timed out"], 2);
    assert_eq!(json["cells"][1]["meets_target"], true);
}

#[test]
fn the_plot_has_a_panel_for_each_fault_and_merges_equal_dots() {
    assert_eq!(plot(&report(&[]), &[]), None);
    let mut cells = cells_of_both_servers();
    cells.push(cell(Fault::Stall, &[700]));
    let plot = plot(&report(&[]), &cells).expect("there are requests");
    assert!(plot.contains("\nkill\n") && plot.contains("\nstall\n") && !plot.contains("freeze"));
    // Before the fault, there is one dot per server and panel. After it, there is one for each of
    // the tested server's four requests.
    assert_eq!(plot.matches("<circle").count(), 3 + 4, "{plot}");
    assert_eq!(dots(&cells, Fault::Kill).iter().filter(|dot| dot.is_cross).count(), 1);
}
