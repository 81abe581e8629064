use std::collections::BTreeSet;

use super::*;
use crate::figure::Figure;

/// A cell with this throughput and latency of puts.
fn cell(combination: Combination, per_second: f64, p99_ms: f64) -> Cell {
    let figure = |name, value| ("put, 1 client".to_owned(), Figure::usual(name, value).unwrap());
    let figures = vec![figure("per second", per_second), figure("p99 ms", p99_ms)];
    Cell { combination, members: 1, conditions: String::new(), figures, failures: Vec::new() }
}

fn other() -> Combination {
    combinations()[1]
}

#[test]
fn every_cell_has_a_file_of_its_own() {
    for extent in [Extent::Look, Extent::LookAndManyKeys, Extent::Whole, Extent::Durable] {
        let matrix = Matrix::new(extent, &[]);
        let names: BTreeSet<String> = matrix
            .cells
            .iter()
            .map(|(parts, members, plan)| cell::name(*parts, *members, plan))
            .collect();
        assert_eq!(names.len(), matrix.cells.len());
        assert!(names.iter().all(|name| !name.contains(['/', ' '])));
    }
}

#[test]
fn the_short_matrix_is_estimated_at_under_half_an_hour() {
    let look = Matrix::new(Extent::Look, &[]).estimate();
    assert!(look < Duration::from_secs(30 * 60));
    assert!(Matrix::new(Extent::LookAndManyKeys, &[]).estimate() > look);
    assert!(Matrix::new(Extent::Whole, &[]).estimate() > Duration::from_secs(60 * 60));
    assert!(Matrix::new(Extent::Look, &["usual"]).estimate() < look);
}

#[test]
fn every_durable_combination_has_a_row_relative_to_the_first() {
    let matrix = Matrix::new(Extent::Durable, &[]);
    assert_eq!(matrix.cells.len(), 3 * 5 * 2);
    assert!(matrix.estimate() < Duration::from_secs(15 * 60));
    let mut cells = [cell(matrix.cells[0].0, 1.0, 4.0), cell(matrix.cells[29].0, 1.0, 6.0)];
    for cell in &mut cells {
        cell.figures[1].1.0 = "p50 ms";
    }
    let cells = cells.map(|cell| Cell::read(&cell.write()).expect("a written cell can be read"));
    let text = output::by_combination(&cells);
    assert!(text.contains("| `wal` | `lsm` | `grpc` | – | – | – | 1.00 | – |"), "{text}");
    assert!(text.contains("| `sled` | `sled` | `quic` | – | – | – | 1.50 | – |"), "{text}");
}

#[test]
fn cells_are_picked_by_words_of_their_names() {
    let many = Matrix::new(Extent::LookAndManyKeys, &["10000000 keys"]);
    let engines = combinations().into_iter().filter(|parts| parts.is_about_its_engine());
    assert_eq!(many.cells.len(), engines.count());
    assert!(many.cells.iter().all(|(.., plan)| plan.keys_max == KEYS_OF_ENGINES));
    let pair = Matrix::new(Extent::Look, &["rocksdb log, rocksdb engine"]);
    assert_eq!(pair.cells.len(), 2);
}

#[test]
fn members_without_durable_data_are_not_restarted() {
    let matrix = Matrix::new(Extent::Whole, &["memory"]);
    assert!(!matrix.cells.is_empty());
    for (_, _, plan) in &matrix.cells {
        assert!(!plan.has(Trial::Restart));
    }
}

#[test]
fn a_cell_is_read_as_it_was_written() {
    let mut cell = cell(other(), 1_234.5, 6.75);
    cell.failures.push("a reason".to_owned());
    let read = Cell::read(&cell.write()).expect("a written cell can be read");
    assert_eq!((read.combination, read.members), (cell.combination, cell.members));
    assert_eq!(read.figures, cell.figures);
    assert_eq!(read.failures, cell.failures);
}

#[test]
fn malformed_cells_are_rejected() {
    for text in ["", "{}", "[]", "{\"combination\":\"wood\",\"members\":1,\"samples\":[]}"] {
        assert!(Cell::read(text).is_err(), "{text}");
    }
    let text = cell(other(), 1.0, 1.0).write().replace("per second", "per minute");
    assert!(Cell::read(&text).is_err());
}

#[test]
fn numbers_stand_beside_those_of_the_usual_combination() {
    let cells = [cell(combinations()[0], 1_000.0, 4.0), cell(other(), 500.0, 2.0)];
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
