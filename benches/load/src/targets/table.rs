//! The figures of two servers, with their ratios and targets, as Markdown.

use super::rows::Row;
use crate::report::{median, readable};

/// Which direction of a figure is better, and its target if it has one.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Goal {
    /// The tested server's figure is at least this many times the reference's.
    Higher(f64),
    /// The reference's figure is at least this many times the tested server's.
    Lower(f64),
    /// The tested server's figure does not exceed this number.
    AtMost(f64),
    /// Lower is better, and there is no target.
    Cost,
}

/// A measured number: what it is, its value, and its goal.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Figure(pub(super) &'static str, pub(super) f64, pub(super) Goal);

/// The figures that are not printed yet.
#[derive(Debug, Default)]
pub(super) struct Table {
    lines: Vec<Line>,
}

#[derive(Debug)]
struct Line {
    row: Row,
    name: &'static str,
    goal: Goal,
    /// The values of all rounds, of the reference and of the tested server.
    values: [Vec<f64>; 2],
}

pub(super) fn heading(reference: &str, tested: &str) -> String {
    let rule = "---|".repeat(7);
    format!("| row | figure | {reference} | {tested} | ratio | target | met |\n|{rule}\n")
}

impl Table {
    /// Adds the figures of a round. The server 0 is the reference.
    pub(super) fn note(&mut self, row: Row, server: usize, figures: Vec<Figure>) {
        for Figure(name, value, goal) in figures {
            let known = self.lines.iter().position(|line| line.row == row && line.name == name);
            let at = known.unwrap_or(self.lines.len());
            if known.is_none() {
                self.lines.push(Line { row, name, goal, values: Default::default() });
            }
            self.lines[at].values[server].push(value);
        }
    }

    /// Removes the lines of a row, and returns them with the medians of their rounds.
    pub(super) fn take(&mut self, row: Row) -> String {
        self.lines.extract_if(.., |line| line.row == row).map(Line::markdown).collect()
    }
}

impl Line {
    fn markdown(self) -> String {
        let [reference, tested] = self.values.map(median);
        let ratio = reference.zip(tested).map(|(reference, tested)| match self.goal {
            Goal::Higher(_) => tested / reference,
            Goal::Lower(_) | Goal::AtMost(_) | Goal::Cost => reference / tested,
        });
        let (target, is_met) = match self.goal {
            Goal::Higher(least) | Goal::Lower(least) => {
                (format!("ratio ≥ {least}"), Some(ratio.is_some_and(|ratio| ratio >= least)))
            }
            Goal::AtMost(most) => (format!("≤ {most}"), tested.map(|tested| tested <= most)),
            Goal::Cost => (String::new(), None),
        };
        let met = is_met.map_or("", |is_met| if is_met { "yes" } else { "NO" });
        let ratio = ratio.map(|ratio| format!("{ratio:.2}")).unwrap_or_default();
        let (reference, tested) = (readable(reference), readable(tested));
        let (row, name) = (self.row.name(), self.name);
        format!("| {row} | {name} | {reference} | {tested} | {ratio} | {target} | {met} |\n")
    }
}

#[cfg(test)]
mod tests {
    use super::{Figure, Goal, Row, Table};

    fn line(goal: Goal, reference: &[f64], tested: &[f64]) -> String {
        let mut table = Table::default();
        for (server, values) in [reference, tested].into_iter().enumerate() {
            for &value in values {
                table.note(Row::Gets, server, vec![Figure("a", value, goal)]);
            }
        }
        assert_eq!(table.take(Row::Txn), "");
        let line = table.take(Row::Gets);
        assert_eq!(table.take(Row::Gets), "", "a row is printed once");
        line
    }

    #[test]
    fn the_ratio_of_the_medians_is_above_one_if_the_tested_server_is_better() {
        let higher = line(Goal::Higher(3.0), &[10.0], &[90.0, 30.0, 1.0]);
        assert!(higher.ends_with("| 3.00 | ratio ≥ 3 | yes |\n"), "{higher}");
        let lower = line(Goal::Lower(1.5), &[10.0], &[8.0]);
        assert!(lower.ends_with("| 1.25 | ratio ≥ 1.5 | NO |\n"), "{lower}");
    }

    #[test]
    fn an_absolute_target_ignores_the_reference_and_a_ratio_needs_it() {
        assert!(line(Goal::AtMost(5.0), &[100.0], &[6.0]).ends_with("| ≤ 5 | NO |\n"));
        assert!(line(Goal::AtMost(5.0), &[], &[5.0]).ends_with("| ≤ 5 | yes |\n"));
        assert!(line(Goal::Lower(1.0), &[], &[5.0]).ends_with("| NO |\n"));
    }
}
