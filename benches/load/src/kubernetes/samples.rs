//! The time series that the Kubernetes workload records, and the CSV file to which they are
//! written.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::time::Duration;

/// Names of the series that the summary reads. Times are in milliseconds.
pub(super) mod series {
    pub(crate) const UPDATE_P99: &str = "update_p99_ms";
    pub(crate) const LIST_P99: &str = "list_p99_ms";
    pub(crate) const WATCH_P99: &str = "watch_p99_ms";
    pub(crate) const DATA_BYTES: &str = "data_bytes";
    pub(crate) const ENGINE_BYTES: &str = "engine_bytes";
    pub(crate) const DB_BYTES: &str = "db_bytes";
    pub(crate) const DB_IN_USE_BYTES: &str = "db_in_use_bytes";
    pub(crate) const RESIDENT_BYTES: &str = "resident_bytes";
    pub(crate) const ANONYMOUS_BYTES: &str = "anonymous_bytes";
    pub(crate) const DESCRIPTORS: &str = "descriptors";
    pub(crate) const CPU_SECONDS: &str = "cpu_seconds";
    pub(crate) const RESTART: &str = "restart";
}

/// One value of a time series.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Sample {
    /// The time since the measurement started.
    pub(super) at: Duration,
    /// The position of the sampled cluster among the compared ones.
    pub(super) system: usize,
    /// The position of the member, or `None` if the value applies to the whole cluster.
    pub(super) member: Option<usize>,
    pub(super) series: String,
    pub(super) value: f64,
}

/// All samples, stored both in memory and in a CSV file.
#[derive(Debug)]
pub(super) struct Samples {
    pub(super) all: Vec<Sample>,
    systems: Vec<String>,
    file: BufWriter<File>,
}

impl Samples {
    pub(super) fn create(path: &Path, systems: Vec<String>) -> io::Result<Self> {
        let mut file = BufWriter::new(File::create(path)?);
        writeln!(file, "seconds,system,member,series,value")?;
        Ok(Self { all: Vec::new(), systems, file })
    }

    pub(super) fn add(&mut self, sample: Sample) -> io::Result<()> {
        let Sample { at, system, member, series, value } = &sample;
        let member = member.map_or_else(String::new, |member| format!("m{member}"));
        // A series name can include an error message, which may contain commas and quotes.
        let series = series.replace('"', "'");
        let seconds = at.as_secs_f64();
        let system = &self.systems[*system];
        writeln!(self.file, "{seconds:.1},{system},{member},\"{series}\",{value}")?;
        self.all.push(sample);
        Ok(())
    }

    /// Writes the buffered samples to the file.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Returns the values of one cluster's series within a time range.
pub(super) fn values<'a>(
    samples: &'a [Sample],
    system: usize,
    series: &'a str,
    within: std::ops::Range<Duration>,
) -> impl Iterator<Item = f64> + 'a {
    let fits = move |sample: &&Sample| {
        sample.system == system && sample.series == series && within.contains(&sample.at)
    };
    samples.iter().filter(fits).map(|sample| sample.value)
}

/// Returns the mean of the values, or `None` if there are none.
pub(super) fn mean(values: impl Iterator<Item = f64>) -> Option<f64> {
    let (count, sum) = values.fold((0_u32, 0.0), |(count, sum), value| (count + 1, sum + value));
    (count > 0).then(|| sum / f64::from(count))
}
