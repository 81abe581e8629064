//! The figures of two servers and of the floor, with their ratios and targets, as Markdown.

use crate::report::{median, readable};

/// The number of the floor among the servers.
pub(super) const FLOOR: usize = 2;

/// Which direction of a figure is better, and its target if it has one.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Goal {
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
pub(crate) struct Figure(pub(crate) &'static str, pub(crate) f64, pub(crate) Goal);

/// The figures that are not printed yet.
#[derive(Debug)]
pub(crate) struct Table {
    has_floor: bool,
    lines: Vec<Line>,
}

#[derive(Debug)]
struct Line {
    row: &'static str,
    name: &'static str,
    goal: Goal,
    /// The values of all rounds, of the reference, the tested server and the floor.
    values: [Vec<f64>; 3],
}

impl Table {
    pub(crate) fn new(has_floor: bool) -> Self {
        Self { has_floor, lines: Vec::new() }
    }

    pub(crate) fn heading(&self, reference: &str, tested: &str) -> String {
        let (floor, columns) =
            if self.has_floor { (" floor | floor's ratio |", 9) } else { ("", 7) };
        let rule = "---|".repeat(columns);
        format!(
            "| row | figure | {reference} | {tested} | ratio |{floor} target | met |\n|{rule}\n"
        )
    }

    /// Adds the figures of a round. The server 0 is the reference. A figure that only this server
    /// has follows the figure before it.
    pub(crate) fn note(&mut self, row: &'static str, server: usize, figures: Vec<Figure>) {
        let mut next = self.lines.len();
        for Figure(name, value, goal) in figures {
            let known = self.lines.iter().position(|line| line.row == row && line.name == name);
            let at = known.unwrap_or(next);
            if known.is_none() {
                self.lines.insert(at, Line { row, name, goal, values: Default::default() });
            }
            self.lines[at].values[server].push(value);
            next = at + 1;
        }
    }

    /// Removes the lines of a row, and returns them with the medians of their rounds.
    pub(crate) fn take(&mut self, row: &str) -> String {
        let sides = 1 + usize::from(self.has_floor);
        self.lines.extract_if(.., |line| line.row == row).map(|line| line.markdown(sides)).collect()
    }
}

impl Goal {
    /// How many times a value is better than the reference's.
    fn ratio(self, reference: Option<f64>, value: Option<f64>) -> Option<f64> {
        reference.zip(value).map(|(reference, value)| match self {
            Self::Higher(_) => value / reference,
            Self::Lower(_) | Self::AtMost(_) | Self::Cost => reference / value,
        })
    }

    fn is_met(self, reference: Option<f64>, value: Option<f64>) -> Option<bool> {
        match self {
            Self::Higher(least) | Self::Lower(least) => {
                Some(self.ratio(reference, value).is_some_and(|ratio| ratio >= least))
            }
            Self::AtMost(most) => value.map(|value| value <= most),
            Self::Cost => None,
        }
    }
}

impl Line {
    /// The line with the figures of so many sides besides the reference.
    fn markdown(self, sides: usize) -> String {
        let Self { row, name, goal, values } = self;
        let [reference, tested, floor] = values.map(median);
        let cells = |value: Option<f64>| {
            let ratio = goal.ratio(reference, value).map(|ratio| format!("{ratio:.2}"));
            format!("{} | {}", readable(value), ratio.unwrap_or_default())
        };
        let cells = [tested, floor].map(cells)[..sides].join(" | ");
        let target = match goal {
            Goal::Higher(least) | Goal::Lower(least) => format!("ratio ≥ {least}"),
            Goal::AtMost(most) => format!("≤ {most}"),
            Goal::Cost => String::new(),
        };
        // A missing figure says nothing about the floor.
        let floor_misses =
            reference.is_some() && floor.is_some() && goal.is_met(reference, floor) == Some(false);
        let met = match (goal.is_met(reference, tested), floor_misses) {
            (None, _) => "",
            (Some(true), false) => "yes",
            (Some(true), true) => "yes, but not by the floor",
            (Some(false), false) => "NO",
            (Some(false), true) => "NO, nor by the floor",
        };
        let reference = readable(reference);
        format!("| {row} | {name} | {reference} | {cells} | {target} | {met} |\n")
    }
}

#[cfg(test)]
mod tests {
    use super::{FLOOR, Figure, Goal, Table};

    fn line(goal: Goal, reference: &[f64], tested: &[f64]) -> String {
        let mut table = Table::new(false);
        for (server, values) in [reference, tested].into_iter().enumerate() {
            for &value in values {
                table.note("gets", server, vec![Figure("a", value, goal)]);
            }
        }
        assert_eq!(table.take("txn"), "");
        let line = table.take("gets");
        assert_eq!(table.take("gets"), "", "a row is printed once");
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
    fn a_line_has_the_floor_and_says_when_it_misses_the_target() {
        let ends = [
            (20.0, Some(40.0), "| 2.00 | 40.0 | 4.00 | ratio ≥ 3 | NO |\n"),
            (20.0, Some(25.0), "| 25.0 | 2.50 | ratio ≥ 3 | NO, nor by the floor |\n"),
            (30.0, Some(25.0), "| yes, but not by the floor |\n"),
            (20.0, None, "| 2.00 | – |  | ratio ≥ 3 | NO |\n"),
        ];
        for (tested, floor, end) in ends {
            let mut table = Table::new(true);
            for (server, value) in [(0, Some(10.0)), (1, Some(tested)), (FLOOR, floor)] {
                let figure = value.map(|value| Figure("a", value, Goal::Higher(3.0)));
                table.note("gets", server, figure.into_iter().collect());
            }
            let line = table.take("gets");
            assert!(line.ends_with(end), "{line}");
            let (heading, columns) = (table.heading("a", "b"), line.matches('|').count());
            assert!(heading.lines().all(|heading| heading.matches('|').count() == columns));
        }
    }

    #[test]
    fn a_figure_that_only_one_server_has_keeps_its_place() {
        let mut table = Table::new(false);
        for (server, names) in [&["a", "c"][..], &["a", "b", "c"]].into_iter().enumerate() {
            let figures = names.iter().map(|name| Figure(name, 1.0, Goal::Cost));
            table.note("gets", server, figures.collect());
        }
        let lines = table.take("gets");
        let names: Vec<_> = lines.lines().filter_map(|line| line.split(" | ").nth(1)).collect();
        assert_eq!(names, ["a", "b", "c"]);
    }

    #[test]
    fn an_absolute_target_ignores_the_reference_and_a_ratio_needs_it() {
        assert!(line(Goal::AtMost(5.0), &[100.0], &[6.0]).ends_with("| ≤ 5 | NO |\n"));
        assert!(line(Goal::AtMost(5.0), &[], &[5.0]).ends_with("| ≤ 5 | yes |\n"));
        assert!(line(Goal::Lower(1.0), &[], &[5.0]).ends_with("| NO |\n"));
    }
}
