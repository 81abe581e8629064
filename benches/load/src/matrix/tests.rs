use std::collections::BTreeSet;

use super::*;
use crate::metric::Metric;

/// Builds a cell with this put throughput and latency.
fn cell(combination: Combination, per_second: f64, p99_ms: f64) -> MatrixCell {
    let metric = |name, value| ("put, 1 client".to_owned(), Metric::by_name(name, value).unwrap());
    let metrics = vec![metric("per second", per_second), metric("p99 ms", p99_ms)];
    MatrixCell { combination, members: 1, conditions: String::new(), metrics, failures: Vec::new() }
}

fn non_default() -> Combination {
    combinations()[1]
}

#[test]
fn every_cell_has_a_file_of_its_own() {
    for size in [RunSize::Quick, RunSize::QuickWithManyKeys, RunSize::Full, RunSize::Durable] {
        let matrix = Matrix::new(size, &[]);
        let names: BTreeSet<String> = matrix
            .cells
            .iter()
            .map(|(combination, members, plan)| cell::name(*combination, *members, plan))
            .collect();
        assert_eq!(names.len(), matrix.cells.len());
        assert!(names.iter().all(|name| !name.contains(['/', ' '])));
    }
}

#[test]
fn the_short_matrix_is_estimated_at_under_half_an_hour() {
    let quick = Matrix::new(RunSize::Quick, &[]).estimate();
    assert!(quick < Duration::from_secs(30 * 60));
    assert!(Matrix::new(RunSize::QuickWithManyKeys, &[]).estimate() > quick);
    assert!(Matrix::new(RunSize::Full, &[]).estimate() > Duration::from_secs(60 * 60));
    assert!(Matrix::new(RunSize::Quick, &["usual"]).estimate() < quick);
}

#[test]
fn every_durable_combination_has_a_row_relative_to_the_first() {
    let matrix = Matrix::new(RunSize::Durable, &[]);
    assert_eq!(matrix.cells.len(), 3 * 5 * 2);
    assert!(matrix.estimate() < Duration::from_secs(15 * 60));
    let mut cells = [cell(matrix.cells[0].0, 1.0, 4.0), cell(matrix.cells[29].0, 1.0, 6.0)];
    for cell in &mut cells {
        cell.metrics[1].1.0 = "p50 ms";
    }
    let cells = cells
        .map(|cell| MatrixCell::from_json(&cell.to_json()).expect("a written cell can be read"));
    let text = output::by_combination(&cells);
    assert!(text.contains("| `wal` | `lsm` | `grpc` | – | – | – | 1.00 | – |"), "{text}");
    assert!(text.contains("| `sled` | `sled` | `quic` | – | – | – | 1.50 | – |"), "{text}");
}

#[test]
fn cells_are_filtered_by_words_in_their_names() {
    let many = Matrix::new(RunSize::QuickWithManyKeys, &["10000000 keys"]);
    let engines =
        combinations().into_iter().filter(|combination| combination.differs_only_in_engine());
    assert_eq!(many.cells.len(), engines.count());
    assert!(many.cells.iter().all(|(.., plan)| plan.keys_max == MANY_KEYS));
    let pair = Matrix::new(RunSize::Quick, &["rocksdb log, rocksdb engine"]);
    assert_eq!(pair.cells.len(), 2);
}

#[test]
fn members_without_durable_data_are_not_restarted() {
    let matrix = Matrix::new(RunSize::Full, &["memory"]);
    assert!(!matrix.cells.is_empty());
    for (_, _, plan) in &matrix.cells {
        assert!(!plan.has(Trial::Restart));
    }
}

#[test]
fn a_cell_round_trips_through_json() {
    let mut cell = cell(non_default(), 1_234.5, 6.75);
    cell.failures.push("a reason".to_owned());
    let read = MatrixCell::from_json(&cell.to_json()).expect("a written cell can be read");
    assert_eq!((read.combination, read.members), (cell.combination, cell.members));
    assert_eq!(read.metrics, cell.metrics);
    assert_eq!(read.failures, cell.failures);
}

#[test]
fn malformed_cells_are_rejected() {
    for text in ["", "{}", "[]", "{\"combination\":\"wood\",\"members\":1,\"samples\":[]}"] {
        assert!(MatrixCell::from_json(text).is_err(), "{text}");
    }
    let text = cell(non_default(), 1.0, 1.0).to_json().replace("per second", "per minute");
    assert!(MatrixCell::from_json(&text).is_err());
}

#[test]
fn results_are_compared_with_the_default_combination() {
    let cells = [cell(combinations()[0], 1_000.0, 4.0), cell(non_default(), 500.0, 2.0)];
    let text = output::markdown(&cells, "On a test.");
    assert!(text.contains("| put, 1 client | per second | 1000 | 500 = 0.50× |"), "{text}");
    assert!(text.contains("| put, 1 client | p99 ms | 4 | 2 = 2.00× |"), "{text}");
    let page = output::html(&cells, "On a <test>.");
    assert!(
        page.contains("On a &lt;test>.") && page.contains("class=\"b2\">500 = 0.50×"),
        "{page}"
    );
    assert_eq!(page.matches("<svg").count(), 2);
}
