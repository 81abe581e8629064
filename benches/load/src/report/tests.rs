use super::*;

/// Builds a report with one metric, from each server's values per round.
fn report(goal: Goal, rounds: &[&[f64]]) -> Report {
    let names = ["old", "new", "floor"].map(str::to_owned);
    let mut report = Report::new(names[..rounds.len()].to_vec(), "here");
    for (server, values) in rounds.iter().enumerate() {
        let metrics: Vec<_> = values.iter().map(|value| Metric("x", *value, goal)).collect();
        report.add(server, &LoadCase::new("put", Some(3)), &metrics);
    }
    report
}

fn assert_cells(report: &Report, cells: &str) {
    let table = report.table();
    assert!(table.ends_with(&format!("| put, 3 members | x | {cells} |\n")), "{table}");
    let columns = cells.matches('|').count() + 4;
    assert!(table.lines().all(|line| line.matches('|').count() == columns), "{table}");
}

#[test]
fn a_cell_has_the_median_the_range_and_a_ratio_for_each_reference() {
    assert_cells(&report(Goal::Rate, &[&[10.0], &[90.0, 30.0, 1.0]]), "10 | 30 (1–90) = 3.00×");
    assert_cells(&report(Goal::Cost, &[&[4.0], &[3.0], &[2.0]]), "4 | 3 | 2 = 2.00×, 1.50×");
    assert_cells(&report(Goal::Neutral, &[&[3.0], &[1.2]]), "3 | 1.20");
    assert_cells(&report(Goal::Rate, &[&[150.0]]), "150");
    let json = report(Goal::Cost, &[&[3.0], &[1.5]]).json();
    assert_eq!(json["rows"][0]["servers"]["old"]["candidate_better"], 2.0);
    assert_eq!(json["rows"][0]["servers"]["new"]["rounds"][0], 1.5);
}

#[test]
fn an_absolute_target_ignores_the_reference_and_a_ratio_needs_it() {
    for (goal, reference, cells) in [
        (Goal::Higher(4.0), &[2.0][..], "2 | 8 = 4.00× | ratio ≥ 4 | yes"),
        (Goal::Lower(1.5), &[10.0], "10 | 8 = 1.25× | ratio ≥ 1.5 | NO"),
        (Goal::Lower(1.0), &[], "– | 8 | ratio ≥ 1 | NO"),
        (Goal::AtMost(7.0), &[16.0], "16 | 8 = 2.00× | ≤ 7 | NO"),
        (Goal::AtMost(8.0), &[], "– | 8 | ≤ 8 | yes"),
        (Goal::BelowReference, &[8.0], "8 | 8 = 1.00× | < reference | NO"),
    ] {
        let report = report(goal, &[reference, &[8.0]]);
        assert_cells(&report, cells);
        assert_eq!(report.meets_targets(), cells.ends_with("yes"));
    }
    assert!(report(Goal::BelowReference, &[&[8.0]]).meets_targets());
}

#[test]
fn a_row_says_when_the_floor_server_misses_the_target() {
    for (tested, floor, cells) in [
        (2.0, &[4.0][..], "1 | 2 = 2.00× | 4 = 4.00× | ratio ≥ 3 | NO"),
        (2.0, &[2.0], "1 | 2 = 2.00× | 2 = 2.00× | ratio ≥ 3 | NO, nor by the floor"),
        (3.0, &[2.0], "1 | 3 = 3.00× | 2 = 2.00× | ratio ≥ 3 | yes, but not by the floor"),
        (2.0, &[], "1 | 2 = 2.00× | – | ratio ≥ 3 | NO"),
    ] {
        let report = report(Goal::Higher(3.0), &[&[1.0], &[tested], floor]);
        assert_cells(&Report { tested: 1, ..report }, cells);
    }
}

#[test]
fn metrics_of_one_case_stay_together_and_in_order() {
    let mut report = report(Goal::Cost, &[&[], &[]]);
    for (server, load, names) in [(0, "x", "a c"), (0, "y", "e"), (1, "x", "a b c"), (1, "x", "d")]
    {
        let metrics: Vec<_> = names.split(' ').map(|name| Metric(name, 1.0, Goal::Cost)).collect();
        report.add(server, &LoadCase::new(load, None), &metrics);
    }
    assert_eq!(report.lines.iter().map(|line| line.name).collect::<String>(), "abcde");
}

#[test]
fn durations_are_formatted_as_minutes_and_seconds() {
    assert_eq!(format_clock(Duration::from_secs(1_505)), "25:05");
}

#[test]
fn the_median_handles_odd_even_and_empty_input() {
    assert_eq!(median(vec![]), None);
    assert_eq!(median(vec![3.0, 1.0, 2.0]), Some(2.0));
    assert_eq!(median(vec![4.0, 1.0, 2.0, 3.0]), Some(2.5));
}

#[test]
fn values_are_formatted_with_three_significant_digits() {
    let texts = [None, Some(0.012_34), Some(1.234), Some(12.34), Some(1_234.5)].map(format_value);
    assert_eq!(texts, ["–", "0.0123", "1.23", "12.3", "1234"]);
}
