//! The measurements of one combination with a certain number of members, and their file format.

use serde_json::{Value, json};

use super::parts::{Combination, combinations, durable_combinations};
use crate::figure::Figure;
use crate::plan::Plan;
use crate::report::{Line, Report, plural};
use crate::setting::Setting;
use crate::side::Side;
use crate::versus::compare;

/// The measurements of one combination with a certain number of members.
#[derive(Clone, Debug)]
pub(super) struct Cell {
    pub(super) combination: Combination,
    pub(super) members: usize,
    pub(super) conditions: String,
    /// Each figure, with the name of its load.
    pub(super) figures: Vec<(String, Figure)>,
    pub(super) failures: Vec<String>,
}

/// The name of the cell, and of its file. It contains the number of keys, because a combination has
/// several cells that differ in it.
pub(super) fn name(combination: Combination, members: usize, plan: &Plan) -> String {
    let far = if plan.settings == [Setting::BadLink] { ", far apart" } else { "" };
    let (name, members) = (combination.name(), plural(members, "member"));
    dashed(&format!("{name}, {members}, {} keys{far}", plan.keys_max))
}

/// A name with dashes instead of commas and spaces, for the name of a file.
pub(super) fn dashed(name: &str) -> String {
    name.replace(", ", "-").replace(' ', "-")
}

impl Cell {
    /// Runs a plan that has one size of cluster.
    pub(super) fn measure(side: &Side, combination: Combination, plan: &Plan) -> Self {
        let side = Side { name: combination.name(), flags: combination.flags(), ..side.clone() };
        let Report { conditions, lines, mut failures, .. } = compare(&[side], plan, None).report;
        let members = plan.members[0];
        if lines.is_empty() && failures.is_empty() {
            failures.push(format!("{}: nothing was measured", name(combination, members, plan)));
        }
        let figure = |line: &Line| {
            Some((line.case.load.clone(), Figure(line.name, line.median(0)?, line.goal)))
        };
        let figures = lines.iter().filter_map(figure).collect();
        Self { combination, members, conditions, figures, failures }
    }

    /// The content of the cell's file.
    pub(super) fn write(&self) -> String {
        let sample = |(load, Figure(name, value, _)): &(String, Figure)| json!([load, name, value]);
        let value = json!({
            "combination": self.combination.name(),
            "members": self.members,
            "conditions": self.conditions,
            "failures": self.failures,
            "samples": self.figures.iter().map(sample).collect::<Vec<_>>(),
        });
        format!("{value:#}\n")
    }

    /// Reads the content of a cell's file. The error describes what is malformed.
    pub(super) fn read(text: &str) -> Result<Self, String> {
        let value: Value = serde_json::from_str(text).map_err(|error| error.to_string())?;
        let name = value["combination"].as_str().ok_or("the cell has no combination")?;
        let combination = combinations()
            .into_iter()
            .chain(durable_combinations())
            .find(|combination| combination.name() == name)
            .ok_or_else(|| format!("the cell has the unknown combination {name:?}"))?;
        let fields = json!(["members", "conditions", "failures", "samples"].map(|key| &value[key]));
        let (members, conditions, failures, samples): (_, _, _, Vec<(_, String, _)>) =
            serde_json::from_value(fields).map_err(|error| format!("malformed cell: {error}"))?;
        let mut figures = Vec::new();
        for (load, name, value) in samples {
            let unknown = || format!("the cell has the unknown figure {name:?}");
            figures.push((load, Figure::usual(&name, value).ok_or_else(unknown)?));
        }
        Ok(Self { combination, members, conditions, figures, failures })
    }
}
