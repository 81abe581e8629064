//! The `du` and `tree` commands, which show the number of keys and bytes under each prefix.

use go::format_size;
use tools::inspect::{
    Accuracy, Cell, UsageEntry, UsageEntryKind, UsageOptions, UsageSize, escape, usage,
};

use super::{DEPTH_MAX, SEPARATOR, int_flag, limit, open_view, prefix, read, separator};
use crate::call::CommandCall;
use crate::commands::report::RowPrinter;
use crate::failure::CliFailure;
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

pub(crate) fn du(call: &CommandCall) -> Result<(), CliFailure> {
    run(call, "du", |printer, root| {
        printer.heading(&format!("{:>9} {:>10}  NAME", "SIZE", "KEYS"))?;
        print_du(root, printer)
    })
}

pub(crate) fn tree(call: &CommandCall) -> Result<(), CliFailure> {
    run(call, "tree", |printer, root| print_tree(root, printer, 0, ["", ""]))
}

fn run(
    call: &CommandCall,
    command: &str,
    print: fn(&mut RowPrinter<7>, &UsageEntry) -> Result<(), CliFailure>,
) -> Result<(), CliFailure> {
    let prefix = prefix(call, command)?;
    let mut options = UsageOptions::default();
    options.separator = separator(call)?;
    options.depth = int_flag(call, "depth", 0..=DEPTH_MAX)?;
    options.limit = limit(call, "limit")?;
    options.is_exact = call.flags.bool("exact");
    let mut printer = RowPrinter::new(call, COLUMNS)?;
    let view = open_view(call, &prefix, 0, None)?;
    let root = read(call, usage(&view, prefix, options))?;
    print(&mut printer, &root)?;
    printer.finish()?;
    match root.size.accuracy {
        Accuracy::Exact => {}
        Accuracy::Estimated => eprintln!("Some sizes are estimated (~); --exact reads all values"),
        Accuracy::Unknown => {
            eprintln!("This server cannot estimate large prefixes (?); --exact reads all values");
        }
    }
    Ok(())
}

/// Prints the children of `entry` in order of increasing size, and then `entry` itself.
fn print_du(entry: &UsageEntry, printer: &mut RowPrinter<7>) -> Result<(), CliFailure> {
    let mut entries: Vec<_> = entry.entries().iter().collect();
    entries.sort_by_key(|entry| (entry.size.known_bytes().unwrap_or(u64::MAX), entry.size.keys));
    entries.into_iter().try_for_each(|entry| print_du(entry, printer))?;
    let size = entry.size;
    let label = label(entry, printer, 0);
    printer.row(&format!("{:>9} {:>10}  {label}", size_text(size), size.keys), cells(entry))
}

/// Prints `entry` and then its children as a tree, omitting the first `parent_len` bytes of the
/// name. `branch` is the tree drawing before the entry's own line, and `indent` the one before its
/// children.
fn print_tree(
    entry: &UsageEntry,
    printer: &mut RowPrinter<7>,
    parent_len: usize,
    [branch, indent]: [&str; 2],
) -> Result<(), CliFailure> {
    let keys = match (&entry.kind, entry.size.keys) {
        (UsageEntryKind::Key(_), _) => String::new(),
        (_, 1) => "1 key, ".to_owned(),
        (_, keys) => format!("{keys} keys, "),
    };
    let label = label(entry, printer, parent_len);
    printer.row(&format!("{branch}{label}  [{keys}{}]", size_text(entry.size)), cells(entry))?;
    for (index, child) in entry.entries().iter().enumerate() {
        let is_last = index + 1 == entry.entries().len();
        let lines = if is_last { ["└── ", "    "] } else { ["├── ", "│   "] };
        let [branch, indent] = lines.map(|line| format!("{indent}{line}"));
        print_tree(child, printer, entry.name.len(), [&branch, &indent])?;
    }
    Ok(())
}

fn label(entry: &UsageEntry, printer: &RowPrinter<7>, parent_len: usize) -> String {
    let name = printer.format_key(&entry.name[parent_len..]);
    match &entry.kind {
        UsageEntryKind::Key(Some(object)) => format!("{name}  ({})", escape(object.as_bytes())),
        UsageEntryKind::Key(None) if name.is_empty() => "(this key)".to_owned(),
        UsageEntryKind::Prefix(_) if name.is_empty() => "(all keys)".to_owned(),
        UsageEntryKind::Key(None) | UsageEntryKind::Prefix(_) => name,
        UsageEntryKind::Remainder => format!("{name}(beyond --limit)"),
    }
}

fn cells(entry: &UsageEntry) -> [Cell<'_>; 7] {
    let (kind, object) = match &entry.kind {
        UsageEntryKind::Key(object) => ("key", object.as_deref()),
        UsageEntryKind::Prefix(_) => ("prefix", None),
        UsageEntryKind::Remainder => ("rest", None),
    };
    [
        Cell::Bytes(&entry.name),
        Cell::Text(kind),
        Cell::Number(entry.depth),
        Cell::Number(entry.size.keys),
        entry.size.known_bytes().map_or(Cell::Absent, Cell::Number),
        Cell::Bool(entry.size.accuracy == Accuracy::Estimated),
        object.map_or(Cell::Absent, Cell::Text),
    ]
}

fn size_text(size: UsageSize) -> String {
    match size.accuracy {
        Accuracy::Exact => format_size(size.bytes),
        Accuracy::Estimated => format!("~{}", format_size(size.bytes)),
        Accuracy::Unknown => "?".to_owned(),
    }
}
