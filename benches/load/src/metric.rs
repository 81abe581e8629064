//! Measured numbers: their names, which direction is better, and their targets.

use crate::histogram::Histogram;

/// A measured number: what it is, its value, and its goal.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Metric(pub(crate) &'static str, pub(crate) f64, pub(crate) Goal);

/// Which direction of a figure is better, and its target if it has one.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Goal {
    /// The tested server's figure is at least this many times the reference's.
    Higher(f64),
    /// The reference's figure is at least this many times the tested server's.
    Lower(f64),
    /// The tested server's figure does not exceed this number.
    AtMost(f64),
    /// The tested server's figure does not reach this number.
    Below(f64),
    /// The tested server's figure does not reach the reference's, if there is one.
    BelowReference,
    /// Lower is better, and there is no target.
    Cost,
    /// Higher is better, and there is no target.
    Rate,
    /// The figure does not say which server is better.
    Neutral,
}

impl Goal {
    /// How many times a value is better than the reference's, if the two can be compared.
    pub(crate) fn ratio(self, reference: Option<f64>, value: Option<f64>) -> Option<f64> {
        match self {
            Self::Neutral => None,
            Self::Higher(_) | Self::Rate => Some(value? / reference?),
            _ => Some(reference? / value?),
        }
    }

    /// Whether a value meets the target, if one applies.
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

/// The figures of `versus`. The files of `matrix` store only their names. CPU time, memory and disk
/// space are those of all members. Anonymous memory is resident and not mapped from files.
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
    /// One of the [`VERSUS_METRICS`] figures. `None` if none has this name.
    pub(crate) fn by_name(name: &str, value: f64) -> Option<Self> {
        let (name, goal) = VERSUS_METRICS.into_iter().find(|(known, _)| *known == name)?;
        Some(Self(name, value, goal))
    }

    /// The median, the p99 and the longest of some latencies.
    pub(crate) fn latencies(all: &Histogram) -> [Self; 3] {
        [("p50 ms", 0.5), ("p99 ms", 0.99), ("longest ms", 1.0)]
            .map(|(name, quantile)| Self(name, all.quantile_ms(quantile), Goal::Cost))
    }
}
