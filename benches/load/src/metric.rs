//! The metrics that benchmarks report: each has a name, a value, and a goal that says which
//! direction is better and whether there is a target.

use crate::histogram::Histogram;

/// A measured value: its name in the report, the value, and its goal.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Metric(pub(crate) &'static str, pub(crate) f64, pub(crate) Goal);

/// Whether higher or lower values of a metric are better, and the target if there is one.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Goal {
    /// The tested server's value must be at least this many times the reference server's.
    Higher(f64),
    /// The reference server's value must be at least this many times the tested server's.
    Lower(f64),
    /// The tested server's value must not exceed this limit.
    AtMost(f64),
    /// The tested server's value must be strictly below this limit.
    Below(f64),
    /// The tested server's value must be strictly below the reference server's, if there is a
    /// reference.
    BelowReference,
    /// Lower is better, and there is no target.
    Cost,
    /// Higher is better, and there is no target.
    Rate,
    /// The metric is informational, and does not say which server is better.
    Neutral,
}

impl Goal {
    /// Returns how many times better `value` is than `reference`, or `None` if they cannot be
    /// compared.
    pub(crate) fn ratio(self, reference: Option<f64>, value: Option<f64>) -> Option<f64> {
        match self {
            Self::Neutral => None,
            Self::Higher(_) | Self::Rate => Some(value? / reference?),
            _ => Some(reference? / value?),
        }
    }

    /// Returns whether `value` meets the target, or `None` if no target applies.
    pub(crate) fn is_met(self, reference: Option<f64>, value: Option<f64>) -> Option<bool> {
        match self {
            Self::Higher(least) | Self::Lower(least) => {
                Some(self.ratio(reference, value).is_some_and(|ratio| ratio >= least))
            }
            Self::AtMost(most) => Some(value? <= most),
            Self::Below(limit) => Some(value? < limit),
            Self::BelowReference => Some(value? < reference?),
            Self::Cost | Self::Rate | Self::Neutral => None,
        }
    }

    pub(crate) fn target(self) -> Option<String> {
        match self {
            Self::Higher(least) | Self::Lower(least) => Some(format!("ratio ≥ {least}")),
            Self::AtMost(most) => Some(format!("≤ {most}")),
            Self::Below(limit) => Some(format!("< {limit}")),
            Self::BelowReference => Some("< reference".to_owned()),
            Self::Cost | Self::Rate | Self::Neutral => None,
        }
    }
}

/// The metrics of the `versus` benchmark. The result files of `matrix` store only metric names, and
/// the goals are looked up here.
///
/// CPU time, memory and disk space are totals over all members. Anonymous memory is resident memory
/// that is not mapped from files.
const VERSUS_METRICS: [(&str, Goal); 16] = [
    ("per second", Goal::Rate),
    ("p50 ms", Goal::Cost),
    ("p99 ms", Goal::Cost),
    ("p99.9 ms", Goal::Cost),
    ("longest ms", Goal::Cost),
    ("CPU s per 1,000", Goal::Cost),
    ("KiB written each", Goal::Cost),
    ("seconds", Goal::Cost),
    ("resident MiB", Goal::Cost),
    ("of it anonymous", Goal::Cost),
    ("disk MiB", Goal::Cost),
    ("p99 ÷ calm p99", Goal::Neutral),
    ("longest ÷ calm longest", Goal::Neutral),
    ("seconds ÷ those with few keys", Goal::Neutral),
    ("resident ÷ that with few keys", Goal::Neutral),
    ("generator's CPU µs each", Goal::Neutral),
];

impl Metric {
    /// Creates one of the [`VERSUS_METRICS`]. Returns `None` if the name is unknown.
    pub(crate) fn by_name(name: &str, value: f64) -> Option<Self> {
        let (name, goal) = VERSUS_METRICS.into_iter().find(|(known, _)| *known == name)?;
        Some(Self(name, value, goal))
    }

    /// Returns the median, the p99 and the maximum of a latency histogram.
    pub(crate) fn latencies(all: &Histogram) -> [Self; 3] {
        [("p50 ms", 0.5), ("p99 ms", 0.99), ("longest ms", 1.0)]
            .map(|(name, quantile)| Self(name, all.quantile_ms(quantile), Goal::Cost))
    }
}
