//! `du` and `tree`: the keys and bytes below each prefix.

use go::format_size;
use tools::inspect::{Accuracy, Cell, Content, Entry, Size, UsageOptions, escape, usage};

use super::{DEPTH_MAX, SEPARATOR, limit, number, prefix, read, separator, view};
use crate::call::Call;
use crate::commands::report::Report;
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

pub(crate) fn du(call: &Call) -> Result<(), Failure> {
    run(call, "du", |report, root| {
        report.heading(&format!("{:>9} {:>10}  NAME", "SIZE", "KEYS"))?;
        list(root, report)
    })
}

pub(crate) fn tree(call: &Call) -> Result<(), Failure> {
    run(call, "tree", |report, root| draw(root, report, 0, ["", ""]))
}

fn run(
    call: &Call,
    command: &str,
    print: fn(&mut Report<7>, &Entry) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let prefix = prefix(call, command)?;
    let mut options = UsageOptions::default();
    options.separator = separator(call)?;
    options.depth = number(call, "depth", 0..=DEPTH_MAX)?;
    options.limit = limit(call, "limit")?;
    options.is_exact = call.flags.bool("exact");
    let mut report = Report::new(call, COLUMNS)?;
    let view = view(call, &prefix, 0, None)?;
    let root = read(call, usage(&view, prefix, options))?;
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

/// Prints the entries of a prefix from small to large, and then the prefix.
fn list(entry: &Entry, report: &mut Report<7>) -> Result<(), Failure> {
    let mut entries: Vec<_> = entry.entries().iter().collect();
    entries.sort_by_key(|entry| (entry.size.known().unwrap_or(u64::MAX), entry.size.keys));
    entries.into_iter().try_for_each(|entry| list(entry, report))?;
    let (size, label) = (entry.size, label(entry, report, 0));
    report.row(&format!("{:>9} {:>10}  {label}", size_text(size), size.keys), cells(entry))
}

/// Prints a prefix and then its entries. The first `known` bytes of the name are omitted.
/// `branch` precedes the first line, and `indent` all others.
fn draw(
    entry: &Entry,
    report: &mut Report<7>,
    known: usize,
    [branch, indent]: [&str; 2],
) -> Result<(), Failure> {
    let keys = match (&entry.content, entry.size.keys) {
        (Content::Key(_), _) => String::new(),
        (_, 1) => "1 key, ".to_owned(),
        (_, keys) => format!("{keys} keys, "),
    };
    let label = label(entry, report, known);
    report.row(&format!("{branch}{label}  [{keys}{}]", size_text(entry.size)), cells(entry))?;
    for (at, child) in entry.entries().iter().enumerate() {
        let is_last = at + 1 == entry.entries().len();
        let lines = if is_last { ["└── ", "    "] } else { ["├── ", "│   "] };
        let [branch, indent] = lines.map(|line| format!("{indent}{line}"));
        draw(child, report, entry.name.len(), [&branch, &indent])?;
    }
    Ok(())
}

fn label(entry: &Entry, report: &Report<7>, known: usize) -> String {
    let name = report.key(&entry.name[known..]);
    match &entry.content {
        Content::Key(Some(object)) => format!("{name}  ({})", escape(object.as_bytes())),
        Content::Key(None) if name.is_empty() => "(this key)".to_owned(),
        Content::Prefix(_) if name.is_empty() => "(all keys)".to_owned(),
        Content::Key(None) | Content::Prefix(_) => name,
        Content::Rest => format!("{name}(beyond --limit)"),
    }
}

fn cells(entry: &Entry) -> [Cell<'_>; 7] {
    let (kind, object) = match &entry.content {
        Content::Key(object) => ("key", object.as_deref()),
        Content::Prefix(_) => ("prefix", None),
        Content::Rest => ("rest", None),
    };
    [
        Cell::Bytes(&entry.name),
        Cell::Text(kind),
        Cell::Number(entry.depth),
        Cell::Number(entry.size.keys),
        entry.size.known().map_or(Cell::Absent, Cell::Number),
        Cell::Bool(entry.size.accuracy == Accuracy::Estimated),
        object.map_or(Cell::Absent, Cell::Text),
    ]
}

fn size_text(size: Size) -> String {
    match size.accuracy {
        Accuracy::Exact => format_size(size.bytes),
        Accuracy::Estimated => format!("~{}", format_size(size.bytes)),
        Accuracy::Unknown => "?".to_owned(),
    }
}
