//! The measurements of one combination with a certain number of members, and their file format.

use serde_json::{Value, json};

use super::parts::{Combination, combinations, durable_combinations};
use crate::measure::Measure;
use crate::plan::Plan;
use crate::report::{Report, Sample, plural};

/// The measurements of one combination with a certain number of members.
#[derive(Clone, Debug)]
pub struct Cell {
    /// The parts of the members.
    pub combination: Combination,
    /// The number of members.
    pub members: usize,
    /// The measurements and failures.
    pub report: Report,
}

/// The name of the cell, and of its file. It contains the number of keys, because a combination has
/// several cells that differ in it.
pub(super) fn name(combination: Combination, members: usize, plan: &Plan) -> String {
    let far = if plan.weather.is_some() { ", far apart" } else { "" };
    let (name, members) = (combination.name(), plural(members, "member"));
    dashed(&format!("{name}, {members}, {} keys{far}", plan.keys_max))
}

/// A name with dashes instead of commas and spaces, for the name of a file.
pub(super) fn dashed(name: &str) -> String {
    name.replace(", ", "-").replace(' ', "-")
}

impl Cell {
    pub(super) fn of(
        combination: Combination,
        members: usize,
        plan: &Plan,
        report: Report,
    ) -> Self {
        let mut this = Self { combination, members, report };
        if this.report.samples.is_empty() && this.report.failures.is_empty() {
            let name = name(combination, members, plan);
            this.report.failures.push(format!("{name}: nothing was measured"));
        }
        this
    }

    /// The content of the cell's file.
    pub(super) fn write(&self) -> String {
        let sample = |sample: &Sample| json!([sample.load, sample.measure.name(), sample.value]);
        let value = json!({
            "combination": self.combination.name(),
            "members": self.members,
            "conditions": self.report.conditions,
            "failures": self.report.failures,
            "samples": self.report.samples.iter().map(sample).collect::<Vec<_>>(),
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
        let members = value["members"].as_u64().ok_or("the cell has no number of members")?;
        let members = members as usize;
        let texts = |value: &Value| -> Vec<String> {
            let texts = value.as_array().into_iter().flatten().filter_map(Value::as_str);
            texts.map(str::to_owned).collect()
        };
        let samples = value["samples"].as_array().ok_or("the cell has no samples")?;
        let samples: Result<Vec<Sample>, String> = samples
            .iter()
            .map(|sample| {
                let wrong = || format!("the cell has the malformed sample {sample}");
                let measure = sample[1].as_str().and_then(Measure::named).ok_or_else(wrong)?;
                let load = sample[0].as_str().ok_or_else(wrong)?.to_owned();
                let value = sample[2].as_f64().ok_or_else(wrong)?;
                Ok(Sample { members, load, measure, server: 0, value })
            })
            .collect();
        let report = Report {
            servers: vec![name.to_owned()],
            conditions: value["conditions"].as_str().unwrap_or_default().to_owned(),
            samples: samples?,
            failures: texts(&value["failures"]),
            ..Report::default()
        };
        Ok(Self { combination, members, report })
    }

    /// The median of a measure of a load.
    pub(super) fn number(&self, load: &str, measure: Measure) -> Option<f64> {
        self.report.median(0, self.members, load, measure)
    }
}
