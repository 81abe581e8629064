//! The measures of a report: their names and units, and which direction is better.

/// A quantity with its unit.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Measure {
    /// Responses per second.
    PerSecond,
    /// Median latency in milliseconds.
    P50Ms,
    /// 99th percentile of the latency in milliseconds.
    P99Ms,
    /// 99.9th percentile of the latency in milliseconds.
    P999Ms,
    /// Longest latency in milliseconds.
    LongestMs,
    /// CPU seconds of all members per thousand responses.
    CpuPerThousand,
    /// KiB written to the members' disk per response.
    WrittenKib,
    /// Duration in seconds.
    Seconds,
    /// 99th percentile of the latency, divided by that without maintenance.
    P99ToCalm,
    /// Longest latency, divided by that without maintenance.
    LongestToCalm,
    /// Duration, divided by that with few keys.
    SecondsToFew,
    /// Resident memory of all members in MiB.
    ResidentMib,
    /// The part of the resident memory that is not mapped from files, in MiB.
    AnonymousMib,
    /// Disk space of all members in MiB.
    DiskMib,
    /// Resident memory, divided by that with few keys.
    ResidentToFew,
    /// CPU microseconds of the generator per response. The servers could have used this time.
    OwnCpuUs,
    /// CPU seconds of all members in the whole run.
    CpuSeconds,
    /// Open file descriptors.
    Descriptors,
    /// Requests that failed.
    Errors,
}

impl Measure {
    const ALL: [Self; 19] = [
        Self::PerSecond,
        Self::P50Ms,
        Self::P99Ms,
        Self::P999Ms,
        Self::LongestMs,
        Self::CpuPerThousand,
        Self::WrittenKib,
        Self::Seconds,
        Self::P99ToCalm,
        Self::LongestToCalm,
        Self::SecondsToFew,
        Self::ResidentMib,
        Self::AnonymousMib,
        Self::DiskMib,
        Self::ResidentToFew,
        Self::OwnCpuUs,
        Self::CpuSeconds,
        Self::Descriptors,
        Self::Errors,
    ];

    /// The measure with this [name](Self::name).
    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|measure| measure.name() == name)
    }

    /// The name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::PerSecond => "per second",
            Self::P50Ms => "p50 ms",
            Self::P99Ms => "p99 ms",
            Self::P999Ms => "p99.9 ms",
            Self::LongestMs => "longest ms",
            Self::CpuPerThousand => "CPU s per 1,000",
            Self::WrittenKib => "KiB written each",
            Self::Seconds => "seconds",
            Self::P99ToCalm => "p99 ÷ calm p99",
            Self::LongestToCalm => "longest ÷ calm longest",
            Self::SecondsToFew => "seconds ÷ those with few keys",
            Self::ResidentMib => "resident MiB",
            Self::AnonymousMib => "of it anonymous",
            Self::DiskMib => "disk MiB",
            Self::ResidentToFew => "resident ÷ that with few keys",
            Self::OwnCpuUs => "generator's CPU µs each",
            Self::CpuSeconds => "CPU s",
            Self::Descriptors => "file descriptors",
            Self::Errors => "errors",
        }
    }

    pub(crate) fn more_is_better(self) -> bool {
        self == Self::PerSecond
    }

    /// Whether two servers can be compared by this measure. Ratios between two measurements of the
    /// same server, and the generator's own CPU time, say nothing about which server is better.
    pub(crate) fn is_comparable(self) -> bool {
        let by_itself = [
            Self::LongestToCalm,
            Self::OwnCpuUs,
            Self::P99ToCalm,
            Self::ResidentToFew,
            Self::SecondsToFew,
        ];
        !by_itself.contains(&self)
    }

    /// How many times better `number` is than `reference`. `None` if the two cannot be compared.
    pub(crate) fn gain(self, number: f64, reference: f64) -> Option<f64> {
        let (better, worse) =
            if self.more_is_better() { (number, reference) } else { (reference, number) };
        (self.is_comparable() && worse > 0.0).then(|| better / worse)
    }

    /// Whether this measure describes the servers, not the generator.
    pub(crate) fn is_of_servers(self) -> bool {
        self != Self::OwnCpuUs
    }
}

#[cfg(test)]
mod tests {
    use super::Measure;

    #[test]
    fn measures_are_found_by_name() {
        for measure in Measure::ALL {
            assert_eq!(Measure::named(measure.name()), Some(measure));
        }
        assert_eq!(Measure::named("per minute"), None);
    }
}
