//! The measures of a report: their names and units, which direction is better, and their targets.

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

/// The goal for a measure.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Target {
    /// At least this many times better than the reference.
    Better(f64),
    /// At most this value.
    AtMost(f64),
}

/// Each row applies to the loads whose names begin with its text.
const TARGETS: &[(&str, Measure, Target)] = {
    use Measure::{
        CpuPerThousand, DiskMib, LongestToCalm, P50Ms, P99Ms, P99ToCalm, PerSecond, ResidentMib,
        ResidentToFew, Seconds, SecondsToFew,
    };
    use Target::{AtMost, Better};
    &[
        // 15 MB.
        ("idle", ResidentMib, AtMost(14.3)),
        ("put, 1000 clients", CpuPerThousand, Better(3.0)),
        ("transaction, 1000 clients", CpuPerThousand, Better(3.0)),
        ("linearizable get, 1000 clients", CpuPerThousand, Better(3.0)),
        ("put, 1000 clients", PerSecond, Better(3.0)),
        ("transaction, 1000 clients", PerSecond, Better(3.0)),
        ("linearizable get, 1000 clients", PerSecond, Better(3.0)),
        ("put, 1 client", P50Ms, Better(1.0 / 0.6)),
        ("page of 500", PerSecond, Better(8.0)),
        ("whole range", PerSecond, Better(6.0)),
        ("1000 watchers of 600 puts a second", P99Ms, Better(4.0)),
        ("keep-alives of 10000 leases", PerSecond, Better(1.5)),
        ("1000 puts a second during compaction", P99ToCalm, AtMost(1.5)),
        ("1000 puts a second during Defragment", LongestToCalm, AtMost(1.0)),
        ("1000000 keys", ResidentMib, Better(1.0 / 0.3)),
        ("1000000 keys", DiskMib, Better(2.0)),
        ("restart with 1000000 keys", Seconds, Better(1.0 / 0.12)),
        // Memory and restart must not grow with the number of keys. The rest is a tolerance,
        // because timing and elections vary.
        ("1000000 keys", ResidentToFew, AtMost(1.25)),
        ("restart with 1000000 keys", SecondsToFew, AtMost(1.25)),
    ]
};

/// The target for a measure of a load, if there is one.
pub(crate) fn target(load: &str, measure: Measure) -> Option<Target> {
    let found = TARGETS.iter().find(|(prefix, of, ..)| *of == measure && begins(load, prefix));
    found.map(|&(.., target)| target)
}

/// Whether `name` begins with `words`, and the last of them is a whole word.
fn begins(name: &str, words: &str) -> bool {
    name.strip_prefix(words).is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', ',']))
}

impl Target {
    pub(crate) fn is_met(self, value: Option<f64>, better: Option<f64>) -> Option<bool> {
        match self {
            Self::Better(wanted) => better.map(|better| better >= wanted),
            Self::AtMost(wanted) => value.map(|value| value <= wanted),
        }
    }

    pub(crate) fn text(self) -> String {
        match self {
            Self::Better(wanted) => format!("≥ {wanted:.2}×"),
            Self::AtMost(wanted) => format!("≤ {wanted}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Measure, Target, target};

    #[test]
    fn targets_are_found_by_whole_words() {
        let cpu = |load| target(load, Measure::CpuPerThousand);
        assert_eq!(cpu("put, 1000 clients"), Some(Target::Better(3.0)));
        assert_eq!(cpu("put, 10000 clients"), None);
        assert_eq!(cpu("put of 1 KiB, 1000 clients"), None);
        let page = target("page of 500 of 100000 keys, 4 clients", Measure::PerSecond);
        assert_eq!(page, Some(Target::Better(8.0)));
        assert_eq!(target("page of 5000 keys", Measure::PerSecond), None);
    }

    #[test]
    fn measures_are_found_by_name() {
        for measure in Measure::ALL {
            assert_eq!(Measure::named(measure.name()), Some(measure));
        }
        assert_eq!(Measure::named("per minute"), None);
    }

    #[test]
    fn a_target_needs_a_number_to_be_met() {
        assert_eq!(Target::Better(2.0).is_met(Some(1.0), Some(2.1)), Some(true));
        assert_eq!(Target::Better(2.0).is_met(Some(1.0), None), None);
        assert_eq!(Target::AtMost(2.0).is_met(Some(2.5), Some(9.0)), Some(false));
    }
}
