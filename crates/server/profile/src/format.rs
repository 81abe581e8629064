//! Writes profiles: as the compressed protobuf message that pprof reads, and as text.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::Hash;
use std::io::Write;
use std::time::{Duration, SystemTime};

use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message;

use crate::stack::{SourceLocation, Stack, forget_places, places};

/// Stacks with measured values. Writing it reads the program's file, which can take seconds.
#[derive(Debug)]
pub struct Profile {
    /// The name and the unit of each value of a sample.
    pub(crate) columns: &'static [(&'static str, &'static str)],
    pub(crate) default_column: usize,
    /// The distance between samples, in the unit of the default column.
    pub(crate) period: i64,
    pub(crate) duration: Duration,
    /// Whether a function with this name is left out at the inner end of a stack.
    pub(crate) is_hidden: fn(&str) -> bool,
    pub(crate) samples: Vec<(Stack, Vec<i64>)>,
    /// The thread of each sample, if known. It is shown as the outermost function.
    pub(crate) threads: Vec<String>,
}

impl Profile {
    /// The file that `go tool pprof` reads.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let (samples, places) = self.resolve();
        let mut strings = Numbered::default();
        // The format counts strings from 0, and the first one must be empty.
        let mut string = |text: &str| strings.number(text.to_owned()) - 1;
        string("");
        let columns = self.columns.iter();
        let columns: Vec<Column> =
            columns.map(|(name, unit)| Column { name: string(name), unit: string(unit) }).collect();
        let program = std::env::args_os().next().unwrap_or_default();
        let program = string(&program.to_string_lossy());
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let mut file = File {
            samples,
            mappings: vec![Mapping { id: 1, file: program, has_functions: true }],
            began_ns: now.saturating_sub(self.duration).as_nanos() as u64,
            duration_ns: self.duration.as_nanos() as u64,
            period_column: Some(columns[self.default_column]),
            period: self.period,
            default_column: columns[self.default_column].name,
            columns,
            ..File::default()
        };
        for (id, place) in (1..).zip(&places) {
            let name = string(&place.function);
            file.functions.push(Function { id, name, file: string(&place.file) });
            let lines = vec![Line { function: id, line: place.line }];
            file.locations.push(Location { id, mapping: 1, lines });
        }
        file.strings = strings.values;
        let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
        let written = packed.write_all(&file.encode_to_vec());
        written.and_then(|()| packed.finish()).expect("writing to a vector does not fail")
    }

    /// A paragraph for each stack, the largest first.
    #[must_use]
    pub fn text(&self) -> String {
        let (mut samples, places) = self.resolve();
        samples.sort_by_key(|sample| Reverse(sample.values[self.default_column]));
        let mut text = String::new();
        for Sample { locations, values } in samples {
            for ((name, _), value) in self.columns.iter().zip(values) {
                text += &format!("{name}={value} ");
            }
            for number in locations {
                let SourceLocation { function, file, line } = &places[number as usize - 1];
                text += &format!("\n#\t{function}\t{file}:{line}");
            }
            text += "\n\n";
        }
        text
    }

    /// The samples, and the places whose numbers they contain.
    fn resolve(&self) -> (Vec<Sample>, Vec<SourceLocation>) {
        let mut all = Numbered::<SourceLocation>::default();
        let mut known = HashMap::<usize, Vec<u64>>::new();
        let mut samples = Vec::new();
        for (position, (stack, values)) in self.samples.iter().enumerate() {
            let mut locations = Vec::new();
            for address in stack.addresses() {
                let find = || places(address).into_iter().map(|place| all.number(place)).collect();
                locations.extend_from_slice(known.entry(address).or_insert_with(find));
            }
            if let Some(thread) = self.threads.get(position) {
                let function = format!("thread {}", thread.escape_debug());
                locations
                    .push(all.number(SourceLocation { function, ..SourceLocation::default() }));
            }
            let is_hidden =
                |number: &u64| (self.is_hidden)(&all.values[*number as usize - 1].function);
            let locations = locations.into_iter().skip_while(is_hidden).collect();
            samples.push(Sample { locations, values: values.clone() });
        }
        forget_places();
        (samples, all.values)
    }
}

/// Different values, numbered from 1.
#[derive(Default)]
struct Numbered<T> {
    values: Vec<T>,
    numbers: HashMap<T, u64>,
}

impl<T: Clone + Eq + Hash> Numbered<T> {
    fn number(&mut self, value: T) -> u64 {
        *self.numbers.entry(value).or_insert_with_key(|value| {
            self.values.push(value.clone());
            self.values.len() as u64
        })
    }
}

/// The fields of `perftools.profiles.Profile` that are used. Names, units and files are positions
/// in `strings`.
#[derive(Message)]
struct File {
    #[prost(message, repeated, tag = "1")]
    columns: Vec<Column>,
    #[prost(message, repeated, tag = "2")]
    samples: Vec<Sample>,
    #[prost(message, repeated, tag = "3")]
    mappings: Vec<Mapping>,
    #[prost(message, repeated, tag = "4")]
    locations: Vec<Location>,
    #[prost(message, repeated, tag = "5")]
    functions: Vec<Function>,
    #[prost(string, repeated, tag = "6")]
    strings: Vec<String>,
    #[prost(uint64, tag = "9")]
    began_ns: u64,
    #[prost(uint64, tag = "10")]
    duration_ns: u64,
    #[prost(message, optional, tag = "11")]
    period_column: Option<Column>,
    #[prost(int64, tag = "12")]
    period: i64,
    #[prost(uint64, tag = "14")]
    default_column: u64,
}

#[derive(Clone, Copy, Message)]
struct Column {
    #[prost(uint64, tag = "1")]
    name: u64,
    #[prost(uint64, tag = "2")]
    unit: u64,
}

#[derive(Message)]
struct Sample {
    #[prost(uint64, repeated, tag = "1")]
    locations: Vec<u64>,
    #[prost(int64, repeated, tag = "2")]
    values: Vec<i64>,
}

#[derive(Message)]
struct Mapping {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "5")]
    file: u64,
    #[prost(bool, tag = "7")]
    has_functions: bool,
}

#[derive(Message)]
struct Location {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    mapping: u64,
    #[prost(message, repeated, tag = "4")]
    lines: Vec<Line>,
}

#[derive(Message)]
struct Line {
    #[prost(uint64, tag = "1")]
    function: u64,
    #[prost(uint32, tag = "2")]
    line: u32,
}

#[derive(Message)]
struct Function {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    name: u64,
    #[prost(uint64, tag = "4")]
    file: u64,
}
