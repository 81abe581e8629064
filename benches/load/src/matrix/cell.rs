//! One cell of the component matrix: the results for one combination of components at one cluster
//! size, and the JSON file that stores them.

use serde_json::{Value, json};

use super::combination::{Combination, combinations, durable_combinations};
use crate::contender::Contender;
use crate::metric::Metric;
use crate::plan::Plan;
use crate::report::{MetricRow, Report, plural};
use crate::setting::Setting;
use crate::versus::compare;

/// The results for one combination of components at one cluster size.
#[derive(Clone, Debug)]
pub(super) struct MatrixCell {
    pub(super) combination: Combination,
    pub(super) members: usize,
    pub(super) conditions: String,
    /// Each metric, with the name of its workload.
    pub(super) metrics: Vec<(String, Metric)>,
    pub(super) failures: Vec<String>,
}

/// Returns the name of a cell and of its file. It includes the key count, because some cells of a
/// combination differ only in that.
pub(super) fn name(combination: Combination, members: usize, plan: &Plan) -> String {
    let far = if plan.settings == [Setting::BadLink] { ", far apart" } else { "" };
    let name = combination.name();
    let members = plural(members, "member");
    dashed(&format!("{name}, {members}, {} keys{far}", plan.keys_max))
}

/// Replaces commas and spaces with dashes, for use in a file name.
pub(super) fn dashed(name: &str) -> String {
    name.replace(", ", "-").replace(' ', "-")
}

impl MatrixCell {
    /// Measures a cell. The plan must have exactly one cluster size.
    pub(super) fn measure(contender: &Contender, combination: Combination, plan: &Plan) -> Self {
        let contender =
            Contender { name: combination.name(), flags: combination.flags(), ..contender.clone() };
        let Report { conditions, lines, mut failures, .. } =
            compare(&[contender], plan, None).report;
        let members = plan.members[0];
        if lines.is_empty() && failures.is_empty() {
            failures.push(format!("{}: nothing was measured", name(combination, members, plan)));
        }
        let metric = |line: &MetricRow| {
            Some((line.case.load.clone(), Metric(line.name, line.median(0)?, line.goal)))
        };
        let metrics = lines.iter().filter_map(metric).collect();
        Self { combination, members, conditions, metrics, failures }
    }

    /// Serializes the cell for its file.
    pub(super) fn to_json(&self) -> String {
        let sample = |(load, Metric(name, value, _)): &(String, Metric)| json!([load, name, value]);
        let value = json!({
            "combination": self.combination.name(),
            "members": self.members,
            "conditions": self.conditions,
            "failures": self.failures,
            "samples": self.metrics.iter().map(sample).collect::<Vec<_>>(),
        });
        format!("{value:#}\n")
    }

    /// Parses a cell's file. The error describes what is malformed.
    pub(super) fn from_json(text: &str) -> Result<Self, String> {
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
        let mut metrics = Vec::new();
        for (load, name, value) in samples {
            let unknown = || format!("the cell has the unknown figure {name:?}");
            metrics.push((load, Metric::by_name(&name, value).ok_or_else(unknown)?));
        }
        Ok(Self { combination, members, conditions, metrics, failures })
    }
}
