//! Serializes profiles, as pprof's gzipped protobuf message or as text.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::Hash;
use std::io::Write;
use std::time::{Duration, SystemTime};

use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message;

use crate::stack::{SourceLocation, Stack, clear_symbol_cache, resolve_address};

/// A set of call stacks with measured values. Serializing it reads the binary's debug information,
/// which can take seconds.
#[derive(Debug)]
pub struct Profile {
    /// The name and unit of each value in a sample.
    pub(crate) columns: &'static [(&'static str, &'static str)],
    /// The index of the column that pprof displays by default.
    pub(crate) default_column: usize,
    /// The sampling period, in the unit of the default column.
    pub(crate) period: i64,
    pub(crate) duration: Duration,
    /// Returns whether a function is hidden. Hidden frames are trimmed from the innermost end of
    /// each stack.
    pub(crate) is_hidden: fn(&str) -> bool,
    pub(crate) samples: Vec<(Stack, Vec<i64>)>,
    /// The thread name of each sample, if known. It appears as the outermost frame.
    pub(crate) threads: Vec<String>,
}

impl Profile {
    /// Encodes the profile in the format that `go tool pprof` reads.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let (samples, sources) = self.symbolize();
        let mut strings = Interner::default();
        // pprof's string table is indexed from 0, whereas the interner starts at 1. The table's
        // first entry must be empty.
        let mut string = |text: &str| strings.intern(text.to_owned()) - 1;
        string("");
        let columns = self.columns.iter();
        let columns: Vec<PprofValueType> = columns
            .map(|(name, unit)| PprofValueType { name: string(name), unit: string(unit) })
            .collect();
        let binary = std::env::args_os().next().unwrap_or_default();
        let binary = string(&binary.to_string_lossy());
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let mut file = PprofProfile {
            samples,
            mappings: vec![PprofMapping { id: 1, file: binary, has_functions: true }],
            start_ns: now.saturating_sub(self.duration).as_nanos() as u64,
            duration_ns: self.duration.as_nanos() as u64,
            period_column: Some(columns[self.default_column]),
            period: self.period,
            default_column: columns[self.default_column].name,
            columns,
            ..PprofProfile::default()
        };
        for (id, source) in (1..).zip(&sources) {
            let name = string(&source.function);
            file.functions.push(PprofFunction { id, name, file: string(&source.file) });
            let lines = vec![PprofLine { function: id, line: source.line }];
            file.locations.push(PprofLocation { id, mapping: 1, lines });
        }
        file.strings = strings.values;
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        let written = gzip.write_all(&file.encode_to_vec());
        written.and_then(|()| gzip.finish()).expect("writing to a vector does not fail")
    }

    /// Formats the profile as text, with one paragraph per stack, largest first.
    #[must_use]
    pub fn text(&self) -> String {
        let (mut samples, sources) = self.symbolize();
        samples.sort_by_key(|sample| Reverse(sample.values[self.default_column]));
        let mut text = String::new();
        for PprofSample { locations, values } in samples {
            for ((name, _), value) in self.columns.iter().zip(values) {
                text += &format!("{name}={value} ");
            }
            for id in locations {
                let SourceLocation { function, file, line } = &sources[id as usize - 1];
                text += &format!("\n#\t{function}\t{file}:{line}");
            }
            text += "\n\n";
        }
        text
    }

    /// Resolves addresses to source locations. Returns the samples, and the locations that their
    /// 1-based IDs refer to.
    fn symbolize(&self) -> (Vec<PprofSample>, Vec<SourceLocation>) {
        let mut interner = Interner::<SourceLocation>::default();
        let mut cache = HashMap::<usize, Vec<u64>>::new();
        let mut samples = Vec::new();
        for (position, (stack, values)) in self.samples.iter().enumerate() {
            let mut locations = Vec::new();
            for address in stack.addresses() {
                let find = || {
                    resolve_address(address)
                        .into_iter()
                        .map(|source| interner.intern(source))
                        .collect()
                };
                locations.extend_from_slice(cache.entry(address).or_insert_with(find));
            }
            if let Some(thread) = self.threads.get(position) {
                let function = format!("thread {}", thread.escape_debug());
                locations.push(
                    interner.intern(SourceLocation { function, ..SourceLocation::default() }),
                );
            }
            let is_hidden =
                |id: &u64| (self.is_hidden)(&interner.values[*id as usize - 1].function);
            let locations = locations.into_iter().skip_while(is_hidden).collect();
            samples.push(PprofSample { locations, values: values.clone() });
        }
        clear_symbol_cache();
        (samples, interner.values)
    }
}

/// Assigns IDs to distinct values, starting at 1.
#[derive(Default)]
struct Interner<T> {
    values: Vec<T>,
    ids: HashMap<T, u64>,
}

impl<T: Clone + Eq + Hash> Interner<T> {
    fn intern(&mut self, value: T) -> u64 {
        *self.ids.entry(value).or_insert_with_key(|value| {
            self.values.push(value.clone());
            self.values.len() as u64
        })
    }
}

/// The subset of `perftools.profiles.Profile` that this crate writes. Names, units and files are
/// indexes into `strings`.
#[derive(Message)]
struct PprofProfile {
    #[prost(message, repeated, tag = "1")]
    columns: Vec<PprofValueType>,
    #[prost(message, repeated, tag = "2")]
    samples: Vec<PprofSample>,
    #[prost(message, repeated, tag = "3")]
    mappings: Vec<PprofMapping>,
    #[prost(message, repeated, tag = "4")]
    locations: Vec<PprofLocation>,
    #[prost(message, repeated, tag = "5")]
    functions: Vec<PprofFunction>,
    #[prost(string, repeated, tag = "6")]
    strings: Vec<String>,
    #[prost(uint64, tag = "9")]
    start_ns: u64,
    #[prost(uint64, tag = "10")]
    duration_ns: u64,
    #[prost(message, optional, tag = "11")]
    period_column: Option<PprofValueType>,
    #[prost(int64, tag = "12")]
    period: i64,
    #[prost(uint64, tag = "14")]
    default_column: u64,
}

#[derive(Clone, Copy, Message)]
struct PprofValueType {
    #[prost(uint64, tag = "1")]
    name: u64,
    #[prost(uint64, tag = "2")]
    unit: u64,
}

#[derive(Message)]
struct PprofSample {
    #[prost(uint64, repeated, tag = "1")]
    locations: Vec<u64>,
    #[prost(int64, repeated, tag = "2")]
    values: Vec<i64>,
}

#[derive(Message)]
struct PprofMapping {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "5")]
    file: u64,
    #[prost(bool, tag = "7")]
    has_functions: bool,
}

#[derive(Message)]
struct PprofLocation {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    mapping: u64,
    #[prost(message, repeated, tag = "4")]
    lines: Vec<PprofLine>,
}

#[derive(Message)]
struct PprofLine {
    #[prost(uint64, tag = "1")]
    function: u64,
    #[prost(uint32, tag = "2")]
    line: u32,
}

#[derive(Message)]
struct PprofFunction {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    name: u64,
    #[prost(uint64, tag = "4")]
    file: u64,
}
