//! `du` and `tree`: the keys and bytes below each prefix.
//!
//! The walk reads the first key of a prefix, has the server measure the prefix, and continues
//! behind it. So its cost depends on the number of entries that it shows.

use bytes::Bytes;
use client::{Get, prefix_end};
use go::format_size;

use super::cursor::{View, rest, size};
use super::report::{Cell, Report, escape};
use super::{DEPTH_MAX, SEPARATOR, is_unimplemented, kubernetes, limit, number, prefix, separator};
use crate::call::Call;
use crate::failure::Failure;
use crate::flags::{Flag, FlagType};

pub(crate) static DU_FLAGS: [Flag; 4] =
    [DEPTH.default("1"), EXACT, LIMIT.default("1000"), SEPARATOR];
pub(crate) static TREE_FLAGS: [Flag; 4] =
    [DEPTH.default("3"), EXACT, LIMIT.default("50"), SEPARATOR];

const DEPTH: Flag = Flag::new("depth", FlagType::Int, "number of levels to show below [prefix]");
const EXACT: Flag =
    Flag::new("exact", FlagType::Bool, "read all values instead of estimating bytes");
const LIMIT: Flag =
    Flag::new("limit", FlagType::Int, "entries to show in each prefix; 0 means all");

const COLUMNS: [&str; 7] = ["name", "type", "depth", "keys", "bytes", "estimated", "object"];

/// From etcd, prefixes up to this many keys are read. etcdd is exact up to the same number.
const SMALL_KEYS_MAX: u64 = 1_000;

pub(crate) fn du(call: &Call) -> Result<(), Failure> {
    run(call, "du", |report, root| {
        report.heading(&format!("{:>9} {:>10}  NAME", "SIZE", "KEYS"))?;
        root.list(report)
    })
}

pub(crate) fn tree(call: &Call) -> Result<(), Failure> {
    run(call, "tree", |report, root| root.draw(report, 0, ["", ""]))
}

fn run(
    call: &Call,
    command: &str,
    print: fn(&mut Report<7>, &Entry) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (prefix, separator) = (prefix(call, command)?, separator(call)?);
    let (depth_max, limit) = (number(call, "depth", 0..=DEPTH_MAX)?, limit(call, "limit")?);
    let method = if call.flags.bool("exact") { Method::ReadAll } else { Method::Ask };
    let mut report = Report::new(call, COLUMNS)?;
    let view = View::open(call, call.client()?, &prefix, 0)?;
    let root = Walk { view: &view, separator, depth_max, limit, method }.prefix(prefix, 0)?;
    print(&mut report, &root)?;
    report.finish()?;
    match root.size.accuracy {
        Accuracy::Exact => {}
        Accuracy::Estimated => eprintln!("Some sizes are estimated (~); --exact reads all values"),
        Accuracy::Unknown => {
            eprintln!("This server cannot estimate large prefixes (?); --exact reads all values");
        }
    }
    Ok(())
}

struct Walk<'a> {
    view: &'a View<'a>,
    separator: u8,
    depth_max: u64,
    limit: usize,
    method: Method,
}

/// How the bytes of a prefix are measured.
#[derive(Clone, Copy, PartialEq)]
enum Method {
    Ask,
    ReadAll,
    /// For servers that can only count.
    ReadSmall,
}

struct Entry {
    name: Bytes,
    depth: u64,
    size: Size,
    content: Content,
}

enum Content {
    /// With the description of a Kubernetes object.
    Key(Option<String>),
    Prefix(Vec<Entry>),
    /// All entries of a prefix beyond the limit.
    Rest,
}

#[derive(Clone, Copy, Default)]
struct Size {
    keys: u64,
    bytes: u64,
    accuracy: Accuracy,
}

/// The accuracy of a number of bytes. A sum has the worst accuracy of its terms.
#[derive(Clone, Copy, Default, Eq, Ord, PartialEq, PartialOrd)]
enum Accuracy {
    #[default]
    Exact,
    Estimated,
    Unknown,
}

impl Walk<'_> {
    fn prefix(&mut self, name: Bytes, depth: u64) -> Result<Entry, Failure> {
        let (size, entries) = if depth == self.depth_max {
            (self.measure(&name, &name)?, Vec::new())
        } else {
            let entries = self.entries(&name, depth + 1)?;
            (entries.iter().map(|entry| entry.size).fold(Size::default(), Size::plus), entries)
        };
        Ok(Entry { name, depth, size, content: Content::Prefix(entries) })
    }

    fn entries(&mut self, prefix: &Bytes, depth: u64) -> Result<Vec<Entry>, Failure> {
        let (mut cursor, mut entries) = (self.view.cursor(prefix), Vec::new());
        while let Some(record) = cursor.next()? {
            // A copy, because the key would keep its whole page in memory.
            let key = Bytes::copy_from_slice(&record.key);
            if entries.len() == self.limit {
                let size = self.measure(prefix, &key)?;
                entries.push(Entry { name: prefix.clone(), depth, size, content: Content::Rest });
                break;
            }
            // A leading separator ends no level, so the first level of `/a/b` is `/a/`.
            if let Some(end) = (prefix.len() + 1..key.len()).find(|at| key[*at] == self.separator) {
                cursor.seek(prefix_end(&key[..=end]));
                entries.push(self.prefix(key.slice(..=end), depth)?);
            } else {
                let content = Content::Key(kubernetes::describe(&record.value));
                entries.push(Entry { name: key, depth, size: Size::one(size(&record)), content });
            }
        }
        Ok(entries)
    }

    /// Measures the keys with a prefix, from `start` on.
    fn measure(&mut self, prefix: &Bytes, start: &Bytes) -> Result<Size, Failure> {
        let View { call, client, revision } = self.view;
        if self.method == Method::Ask {
            match call.wait(client.usage(rest(prefix, start), *revision))? {
                Ok(usage) => {
                    let accuracy =
                        if usage.estimated { Accuracy::Estimated } else { Accuracy::Exact };
                    return Ok(Size { keys: usage.keys, bytes: usage.bytes, accuracy });
                }
                Err(error) if is_unimplemented(&error) => self.method = Method::ReadSmall,
                Err(error) => return Err(error.into()),
            }
        }
        if self.method == Method::ReadSmall {
            let counted = self.view.get(Get::new(rest(prefix, start)).count_only())?;
            let keys = counted.count.unsigned_abs();
            if keys > SMALL_KEYS_MAX {
                return Ok(Size { keys, bytes: 0, accuracy: Accuracy::Unknown });
            }
        }
        let (mut cursor, mut sum) = (self.view.cursor(prefix), Size::default());
        cursor.seek(start.clone());
        while let Some(record) = cursor.next()? {
            sum = sum.plus(Size::one(size(&record)));
        }
        Ok(sum)
    }
}

impl Entry {
    /// Prints the entries of a prefix from small to large, and then the prefix.
    fn list(&self, report: &mut Report<7>) -> Result<(), Failure> {
        let mut entries: Vec<_> = self.entries().iter().collect();
        entries.sort_by_key(|entry| (entry.size.known().unwrap_or(u64::MAX), entry.size.keys));
        entries.into_iter().try_for_each(|entry| entry.list(report))?;
        let (size, label) = (self.size, self.label(report, 0));
        report.row(&format!("{:>9} {:>10}  {label}", size.text(), size.keys), self.cells())
    }

    /// Prints a prefix and then its entries. The first `known` bytes of the name are omitted.
    /// `branch` precedes the first line, and `indent` all others.
    fn draw(
        &self,
        report: &mut Report<7>,
        known: usize,
        [branch, indent]: [&str; 2],
    ) -> Result<(), Failure> {
        let keys = match (&self.content, self.size.keys) {
            (Content::Key(_), _) => String::new(),
            (_, 1) => "1 key, ".to_owned(),
            (_, keys) => format!("{keys} keys, "),
        };
        let label = self.label(report, known);
        report.row(&format!("{branch}{label}  [{keys}{}]", self.size.text()), self.cells())?;
        for (at, entry) in self.entries().iter().enumerate() {
            let is_last = at + 1 == self.entries().len();
            let lines = if is_last { ["└── ", "    "] } else { ["├── ", "│   "] };
            let [branch, indent] = lines.map(|line| format!("{indent}{line}"));
            entry.draw(report, self.name.len(), [&branch, &indent])?;
        }
        Ok(())
    }

    fn entries(&self) -> &[Self] {
        match &self.content {
            Content::Prefix(entries) => entries,
            Content::Key(_) | Content::Rest => &[],
        }
    }

    fn label(&self, report: &Report<7>, known: usize) -> String {
        let name = report.key(&self.name[known..]);
        match &self.content {
            Content::Key(Some(object)) => format!("{name}  ({})", escape(object.as_bytes())),
            Content::Key(None) if name.is_empty() => "(this key)".to_owned(),
            Content::Prefix(_) if name.is_empty() => "(all keys)".to_owned(),
            Content::Key(None) | Content::Prefix(_) => name,
            Content::Rest => format!("{name}(beyond --limit)"),
        }
    }

    fn cells(&self) -> [Cell<'_>; 7] {
        let (kind, object) = match &self.content {
            Content::Key(object) => ("key", object.as_deref()),
            Content::Prefix(_) => ("prefix", None),
            Content::Rest => ("rest", None),
        };
        [
            Cell::Bytes(&self.name),
            Cell::Text(kind),
            Cell::Number(self.depth),
            Cell::Number(self.size.keys),
            self.size.known().map_or(Cell::Absent, Cell::Number),
            Cell::Bool(self.size.accuracy == Accuracy::Estimated),
            object.map_or(Cell::Absent, Cell::Text),
        ]
    }
}

impl Size {
    fn one(bytes: usize) -> Self {
        Self { keys: 1, bytes: bytes as u64, accuracy: Accuracy::Exact }
    }

    fn plus(self, other: Self) -> Self {
        let accuracy = self.accuracy.max(other.accuracy);
        Self { keys: self.keys + other.keys, bytes: self.bytes + other.bytes, accuracy }
    }

    fn known(self) -> Option<u64> {
        (self.accuracy != Accuracy::Unknown).then_some(self.bytes)
    }

    fn text(self) -> String {
        match self.accuracy {
            Accuracy::Exact => format_size(self.bytes),
            Accuracy::Estimated => format!("~{}", format_size(self.bytes)),
            Accuracy::Unknown => "?".to_owned(),
        }
    }
}
